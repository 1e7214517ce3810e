-- title: Sensitive data copied into an unmasked column
-- severity: high
-- interval: 30s
-- key: subject, environment, database, table_name

-- A service in observe mode filled an existing column from a sensitive one. Without observe mode, the statement would have been held.
SELECT max(time) AS time, max(lake_index) AS lake_index, actor_user AS subject, on_behalf_of, environment, database,
    max(session_id) AS session_id, relations_written AS table_name, count(*) AS occurrences,
    actor_user || ' copied sensitive data into a column of ' || relations_written || ' that lacks its tag, in ' || database AS summary
FROM statements
WHERE lake_index BETWEEN :first_record AND :last_record AND effect = 'forwarded' AND rules LIKE '%observe.exposure%'
GROUP BY actor_user, on_behalf_of, environment, database, relations_written
