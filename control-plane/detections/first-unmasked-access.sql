-- title: First unmasked access to a table
-- severity: low
-- interval: 1m
-- key: subject, environment, database
-- on: intent
-- history: 91d

-- A person or an agent read a table's sensitive columns unmasked, and had not done so in the 90 days before. Access that somebody
-- has declared or approved is not reported: that of a service, an approved statement, and temporary access. The control plane also
-- leaves out the members of a group with `sees`, because the lake does not know them.
WITH reads AS (
    SELECT time, lake_index, actor_user, on_behalf_of, environment, database, session_id, schema_name, relation_name
    FROM access
    WHERE lake_index >= :history_record AND operation = 'read' AND effect = 'forwarded' AND NOT masked AND tag NOT LIKE 'system.%'
      AND actor_kind <> 'service'
), grants AS (
    SELECT min(time) AS time, payload::jsonb ->> 'id' AS member,
        min(CASE WHEN kind = 'access_revoked' THEN time ELSE to_timestamp((payload::jsonb ->> 'until')::bigint / 1000000) END) AS until
    FROM control_events
    WHERE kind IN ('access_granted', 'access_revoked') AND lake_index >= :history_record
    GROUP BY payload::jsonb ->> 'id', payload::jsonb ->> 'request'
), latest AS (
    SELECT min(r.time) AS time, min(lake_index) AS lake_index, actor_user, max(on_behalf_of) AS on_behalf_of, environment, database,
        max(session_id) AS session_id, schema_name, relation_name
    FROM reads r
    LEFT JOIN grants g ON g.member IN (r.actor_user, r.on_behalf_of) AND r.time BETWEEN g.time - INTERVAL '1 minute' AND g.until
    WHERE lake_index BETWEEN :first_record AND :last_record AND g.member IS NULL
      AND lake_index NOT IN (SELECT lake_index FROM records WHERE lake_index BETWEEN :first_record AND :last_record AND approval_id <> '')
    GROUP BY actor_user, environment, database, schema_name, relation_name
)
SELECT time, lake_index, actor_user AS subject, on_behalf_of, environment, database, session_id,
    actor_user || ' read ' || relation_name || ' in ' || database || ' unmasked for the first time' AS summary
FROM latest l
WHERE NOT EXISTS (
    SELECT FROM reads r
    WHERE r.lake_index < :first_record AND r.time > (SELECT min(time) FROM latest) - INTERVAL '90 days'
      AND r.actor_user = l.actor_user AND r.environment = l.environment AND r.database = l.database
      AND r.schema_name = l.schema_name AND r.relation_name = l.relation_name)
