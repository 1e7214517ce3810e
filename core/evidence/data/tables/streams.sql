-- One row per source, and per edge without records.
CREATE INDEX gaps_by_source ON gaps (source);
CREATE INDEX starts_by_source ON starts (source);

CREATE TABLE edges AS
WITH enrolled AS MATERIALIZED (
    SELECT said(payload, 'name') AS edge, max(n) AS n, time FROM events WHERE kind = 'node_enrolled' AND said(payload, 'kind') = 'edge' GROUP BY edge
), removed AS MATERIALIZED (
    SELECT said(payload, 'name') AS edge, n, time FROM events WHERE kind = 'node_removed'
), heard AS MATERIALIZED (
    -- An edge may have several streams: `edge-1#2`.
    SELECT substr(source, 1, instr(source || '#', '#') - 1) AS edge, max(latest) AS latest FROM sources GROUP BY edge
)
SELECT enrolled.edge, enrolled.time AS enrolled_at, max(removed.time) AS removed_at, latest
FROM enrolled LEFT JOIN heard USING (edge) LEFT JOIN removed ON removed.edge = enrolled.edge AND removed.n > enrolled.n
GROUP BY enrolled.edge;

-- The removals and replacements at which the lake may have lacked some of an edge's records.
CREATE TABLE edge_gaps AS
SELECT said(payload, 'name') AS edge, time FROM events WHERE kind IN ('node_enrolled', 'node_removed') AND said(payload, 'gap') <> '';

CREATE TABLE streams AS
WITH written AS MATERIALIZED (
    SELECT source, first_seq, last_seq, substr(source, 1, instr(source || '#', '#') - 1) AS edge, last_seq - first_seq + 1 AS records,
        -- A gap without a first sequence number has a count in its second field. An unknown count is treated as one.
        (SELECT coalesce(sum(iif(first_lost = 0, max(last_lost, 1), max(last_lost - first_lost, 0) + 1)), 0) FROM gaps
         WHERE source = s.source AND lake_index >= first_index) AS lost,
        (SELECT count(*) FROM starts WHERE source = s.source AND lake_index >= first_index AND NOT is_clean AND seq > 1) AS unclean_starts
    FROM sources s
)
SELECT * FROM (
    SELECT source, first_seq, last_seq, records, lost, unclean_starts,
        -- A removed edge cannot report anything later. The value is unknown for sources other than edges.
        CASE WHEN edges.edge IS NOT NULL THEN (removed_at IS NOT NULL OR latest >= period_end)
            AND NOT EXISTS (SELECT * FROM edge_gaps g WHERE g.edge = edges.edge AND g.time >= period_start AND g.time < period_end) END AS reaches_period_end
    FROM written LEFT JOIN edges USING (edge), settings
    UNION ALL
    SELECT edge, 1, 0, 0, 0, 0, removed_at IS NOT NULL
        AND NOT EXISTS (SELECT * FROM edge_gaps g WHERE g.edge = edges.edge AND g.time >= period_start AND g.time < period_end)
    FROM edges, settings
    WHERE latest IS NULL AND (removed_at IS NULL OR removed_at >= period_start)
)
ORDER BY records = 0, source;
