-- title: Sensitive data copied to a new table
-- severity: high
-- interval: 1m
-- key: subject, environment, database, table_name
-- on: outcome
-- history: 3d

-- A statement created a table, or inserted into one whose name is less than a day old. It read sensitive columns unmasked, itself or
-- through a temporary table. A copy that stays in a temporary table is not reported, and neither is approved work or that of a schema's declared owner.
WITH recent_facts AS (
    -- Every edge writes its facts again each day.
    SELECT facts, max(payload) AS content FROM records WHERE kind = 'facts' AND lake_index >= :history_record GROUP BY facts
), succeeded AS (
    -- A query string can fail after it has committed a part.
    SELECT s.*, f.content::jsonb AS content
    FROM statements s JOIN recent_facts f ON f.facts = s.facts
    WHERE s.lake_index >= :history_record
      AND s.statement_kinds ~ 'create|alter|insert|merge|update' AND s.effect = 'forwarded' AND (s.sqlstate IS NULL OR f.content::jsonb ->> 'statements' <> '1')
), latest AS (
    SELECT time, lake_index, statement_id, actor_user, on_behalf_of, environment, database, session_id, relations_written, command_tag
    FROM succeeded
    WHERE outcome_index BETWEEN :first_record AND :last_record AND statement_kinds ~ 'create|insert|merge'
      AND ',' || rules || ',' NOT LIKE '%,schema-owner,%' AND coalesce(approval_id, '') = ''
), defined AS (
    SELECT statement_id, time, environment, database, jsonb_array_elements_text(content -> 'defines') AS name
    FROM succeeded
    WHERE statement_kinds LIKE '%create%' AND content ->> 'defined_kinds' ~ '"(table|materialized view|matview)"'
      AND content ->> 'defined_schemas' <> '["pg_temp"]'
), created AS (
    SELECT *, lower(regexp_replace(name, '^[^.]*\.', '')) AS table_name FROM defined
), altered AS (
    SELECT statement_id, time, environment, database, relations_read, relations_written, jsonb_array_elements_text(content -> 'defines') AS name
    FROM succeeded
    WHERE statement_kinds LIKE '%alter%' AND relations_written LIKE '%,%'
), new_names AS (
    SELECT statement_id, time, environment, database, name, table_name FROM created
    UNION ALL
    -- A rename writes a name that it does not read.
    SELECT statement_id, time, environment, database, name, lower(name)
    FROM altered
    WHERE strpos(relations_written || ',', '.' || name || ',') > 0 AND strpos(relations_read || ',', '.' || name || ',') = 0
), targets AS (
    -- The record does not say which of the tables that one query string creates has received the data.
    SELECT statement_id, string_agg(name, ' or ' ORDER BY name) AS name, string_agg(table_name, ' or ' ORDER BY name) AS table_name, '' AS own_name
    FROM created
    GROUP BY statement_id
    UNION ALL
    SELECT l.statement_id, c.name, c.table_name, c.table_name
    FROM latest l JOIN new_names c ON c.environment = l.environment AND c.database = l.database
    WHERE c.statement_id <> l.statement_id AND c.time BETWEEN l.time - INTERVAL '1 day' AND l.time
      AND strpos(lower(l.relations_written) || ',', '.' || c.table_name || ',') > 0
), staged AS (
    -- A write to a temporary table lists no written relation.
    SELECT a.session_id, a.lake_index, a.relation_name, a.column_name, a.schema_name || '.' || a.relation_name || '.' || a.column_name AS name
    FROM access a
    WHERE a.lake_index >= :history_record AND a.operation = 'read' AND NOT a.masked AND a.tag NOT LIKE 'system.%'
      AND a.statement_id IN (SELECT statement_id FROM succeeded WHERE relations_written = '' AND session_id IN (SELECT session_id FROM latest))
), sources AS (
    -- A session records each flow only once, so the flow may belong to an earlier statement.
    SELECT l.statement_id, t.relation_name, t.column_name
    FROM latest l
    JOIN staged t ON t.session_id = l.session_id
    JOIN flows f ON f.session_id = l.session_id AND f.flow_source = t.name
    WHERE f.lake_index >= :history_record AND t.lake_index < l.lake_index AND coalesce(l.command_tag, '') <> 'CREATE TABLE'
      AND strpos(',' || l.relations_written || ',', ',' || regexp_replace(f.flow_target, '[.][^.]*$', '') || ',') > 0
    UNION ALL
    SELECT statement_id, relation_name, column_name
    FROM access
    WHERE lake_index >= :history_record AND lake_index >= (SELECT min(lake_index) FROM latest) AND statement_id IN (SELECT statement_id FROM latest)
      AND operation = 'read' AND NOT masked AND tag NOT LIKE 'system.%'
)
SELECT l.time, l.lake_index, l.actor_user AS subject, l.on_behalf_of, l.environment, l.database, l.session_id, c.table_name,
    l.actor_user || ' copied sensitive data to the new table ' || c.name || ' in ' || l.database || ': '
        || string_agg(DISTINCT s.relation_name || '.' || s.column_name, ', ') AS summary
FROM latest l
JOIN sources s ON s.statement_id = l.statement_id
JOIN targets c ON c.statement_id = l.statement_id
-- An insert reads its own table for RETURNING.
WHERE lower(s.relation_name) <> c.own_name
GROUP BY l.time, l.lake_index, l.actor_user, l.on_behalf_of, l.environment, l.database, l.session_id, c.table_name, c.name
