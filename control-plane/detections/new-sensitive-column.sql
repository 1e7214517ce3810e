-- title: New sensitive column
-- severity: low
-- interval: 1m
-- key: database, table_name
-- on: control_event
-- history: 35d

-- The edges found sensitive data in a column that was not listed as sensitive, also not earlier in the last five weeks. A database's first
-- report is not compared with anything. A copy that has inherited its tags is not reported.
WITH events AS (
    -- An event has the columns that have changed. Several control plane nodes can record it.
    SELECT payload::jsonb AS report, min(time) AS time, min(lake_index) AS lake_index, payload::jsonb ->> 'database' AS database
    FROM control_events
    WHERE kind = 'classification_detected' AND lake_index BETWEEN :history_record AND :last_record
    GROUP BY event_seq, payload
), latest AS (
    SELECT DISTINCT database FROM events WHERE lake_index >= :first_record
), entries AS (
    SELECT e.database, e.time, e.lake_index, jsonb_array_elements(e.report -> 'columns') AS entry
    FROM events e JOIN latest l ON l.database = e.database
), sensitive AS (
    SELECT database, entry -> 'column' ->> 'schema' AS schema_name, entry -> 'column' ->> 'relation' AS relation_name,
        entry -> 'column' ->> 'column' AS column_name, max(entry ->> 'tag') AS tag, min(time) AS time, min(lake_index) AS lake_index
    FROM entries
    WHERE entry ->> 'tag' <> 'unclassified'
    GROUP BY 1, 2, 3, 4
), additions AS (
    SELECT database, jsonb_array_elements_text(report -> 'newly_sensitive') AS name FROM events WHERE lake_index >= :first_record
), copies AS (
    -- A report names its database with or without the environment.
    SELECT database || ' ' || flow_target AS name FROM flows WHERE kind = 'copy' AND lake_index >= :history_record
    UNION
    SELECT environment || '/' || database || ' ' || flow_target FROM flows WHERE kind = 'copy' AND lake_index >= :history_record
)
SELECT max(time) AS time, max(lake_index) AS lake_index, database, schema_name || '.' || relation_name AS table_name, count(*) AS occurrences,
    relation_name || ' in ' || database || ' has new sensitive data: ' || string_agg(column_name || ' (' || tag || ')', ', ' ORDER BY column_name) AS summary
FROM sensitive
WHERE lake_index >= :first_record
  AND database || ' ' || schema_name || '.' || relation_name || '.' || column_name IN (SELECT database || ' ' || name FROM additions)
  AND database || ' ' || schema_name || '.' || relation_name || '.' || column_name NOT IN (SELECT name FROM copies)
GROUP BY database, schema_name, relation_name
ORDER BY 1, 3, 4
LIMIT 1000
