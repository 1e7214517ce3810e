-- title: New sensitive column
-- severity: low
-- interval: 1m
-- key: database, table_name
-- on: control_event

-- The edges found sensitive data in a column that their earlier reports did not list as sensitive. A database's first report is
-- not compared with anything. A copy that has inherited its tags is not reported.
WITH events AS (
    -- An event has the columns that have changed. Several control plane nodes can record it. A long report has several events.
    SELECT event_seq, payload, min(time) AS time, min(lake_index) AS lake_index, payload::jsonb ->> 'database' AS database,
        payload::jsonb ->> 'is_continuation' IS NULL AS starts_report
    FROM control_events
    WHERE kind = 'classification_detected'
    GROUP BY event_seq, payload
), reports AS (
    SELECT *, sum(CASE WHEN starts_report THEN 1 ELSE 0 END) OVER (PARTITION BY database ORDER BY event_seq) AS report
    FROM events
), latest AS (
    SELECT DISTINCT database FROM reports WHERE lake_index BETWEEN :first_record AND :last_record
), entries AS (
    SELECT r.database, r.report, r.time, r.lake_index, jsonb_array_elements(r.payload::jsonb -> 'columns') AS entry
    FROM reports r JOIN latest l ON l.database = r.database
    WHERE r.lake_index <= :last_record
), sensitive AS (
    SELECT database, entry -> 'column' ->> 'schema' AS schema_name, entry -> 'column' ->> 'relation' AS relation_name,
        entry -> 'column' ->> 'column' AS column_name, max(entry ->> 'tag') AS tag,
        min(report) AS report, min(time) AS time, min(lake_index) AS lake_index
    FROM entries
    WHERE entry ->> 'tag' <> 'unclassified'
    GROUP BY 1, 2, 3, 4
), copies AS (
    -- A report names its database with or without the environment.
    SELECT database || ' ' || flow_target AS name FROM flows WHERE kind = 'copy'
    UNION
    SELECT environment || '/' || database || ' ' || flow_target FROM flows WHERE kind = 'copy'
)
SELECT max(time) AS time, max(lake_index) AS lake_index, database, schema_name || '.' || relation_name AS table_name, count(*) AS occurrences,
    relation_name || ' in ' || database || ' has new sensitive data: ' || string_agg(column_name || ' (' || tag || ')', ', ' ORDER BY column_name) AS summary
FROM sensitive
WHERE lake_index >= :first_record AND report > 1
  AND database || ' ' || schema_name || '.' || relation_name || '.' || column_name NOT IN (SELECT name FROM copies)
GROUP BY database, schema_name, relation_name
ORDER BY 1, 3, 4
LIMIT 1000
