-- The control plane's events up to the period's end, each once, and numbered in their order (n). `id` is the account or approval that one is about.
-- Several nodes may ship one event, and a log that was replaced is there twice.
CREATE TABLE events (n INTEGER PRIMARY KEY, time, event_seq, kind, actor, payload, id);

INSERT INTO events
SELECT n, time, event_seq, kind, actor, payload, iif(kind = 'principal_added', said(payload, 'principal', 'id'), said(payload, 'id'))
FROM (
    SELECT *, row_number() OVER in_order AS n, lag(hash) OVER in_order AS hash_before
    FROM control_events, settings
    WHERE time < period_end
    WINDOW in_order AS (ORDER BY time, event_seq, lake_index)
)
WHERE hash IS NOT hash_before;

CREATE INDEX events_by_id ON events (id, n);

-- The control plane numbers its events from 1 on: a row for each that does not follow the one before it. A pack has to say that they are missing.
CREATE TABLE events_missing AS
SELECT event_seq, before
FROM (SELECT event_seq, lag(event_seq, 1, 0) OVER (ORDER BY event_seq) AS before FROM (SELECT DISTINCT event_seq FROM events))
WHERE event_seq <> before + 1;
