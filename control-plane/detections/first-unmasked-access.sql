-- title: First unmasked access to a table
-- severity: low
-- interval: 1m
-- key: subject, environment, database, table_name
-- on: intent
-- history: 91d

-- A principal read a table's sensitive columns unmasked, and had not done so in the 90 days before.
WITH reads AS (
    SELECT time, lake_index, actor_user, on_behalf_of, environment, database, session_id, schema_name, relation_name
    FROM access
    WHERE lake_index >= :history_record AND operation = 'read' AND effect = 'forwarded' AND NOT masked AND tag NOT LIKE 'system.%'
), latest AS (
    SELECT min(time) AS time, min(lake_index) AS lake_index, actor_user, max(on_behalf_of) AS on_behalf_of, environment, database,
        max(session_id) AS session_id, schema_name, relation_name
    FROM reads
    WHERE lake_index BETWEEN :first_record AND :last_record
    GROUP BY actor_user, environment, database, schema_name, relation_name
)
SELECT time, lake_index, actor_user AS subject, on_behalf_of, environment, database, session_id,
    schema_name || '.' || relation_name AS table_name,
    actor_user || ' read ' || relation_name || ' in ' || database || ' unmasked for the first time' AS summary
FROM latest l
WHERE NOT EXISTS (
    SELECT FROM reads r
    WHERE r.lake_index < :first_record AND r.time > (SELECT min(time) FROM latest) - INTERVAL '90 days'
      AND r.actor_user = l.actor_user AND r.environment = l.environment AND r.database = l.database
      AND r.schema_name = l.schema_name AND r.relation_name = l.relation_name)
