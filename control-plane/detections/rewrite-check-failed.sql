-- title: A rewrite failed its check
-- severity: high
-- interval: 30s
-- key: subject, environment

-- The SQL that Writ would have sent was not what it had decided, so it refused the statement. This is a bug in Writ.
SELECT max(time) AS time, max(lake_index) AS lake_index, actor_user AS subject, on_behalf_of, environment, database,
    max(session_id) AS session_id, count(*) AS occurrences,
    'Writ refused a statement of ' || actor_user || ' in ' || database || ', because its own rewrite was wrong' AS summary
FROM statements
WHERE lake_index BETWEEN :first_record AND :last_record AND rules = 'rewrite-check'
GROUP BY actor_user, on_behalf_of, environment, database
