-- Control plane events up to the end of the period, numbered in order (n). `id` is the account or approval concerned. Duplicates are removed:
-- several nodes may ship the same event, and a restored log ships its events again.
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
CREATE INDEX events_by_time ON events (time);

-- Gaps in the event numbers, which start at 1. The report must disclose them.
CREATE TABLE events_missing AS
SELECT event_seq, before
FROM (SELECT event_seq, lag(event_seq, 1, 0) OVER (ORDER BY event_seq) AS before FROM (SELECT DISTINCT event_seq FROM events))
WHERE event_seq <> before + 1;
