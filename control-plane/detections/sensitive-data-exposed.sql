-- title: Sensitive data copied into an unmasked column
-- severity: high
-- interval: 30s
-- key: subject, environment, database, targets
-- history: 3d

-- A service in observe mode filled an existing column from a sensitive one. Without observe mode, the statement would have been held.
WITH exposures AS (
    SELECT time, lake_index, actor_user, on_behalf_of, environment, database, session_id, relations_written
    FROM statements
    WHERE lake_index BETWEEN :first_record AND :last_record AND effect = 'forwarded' AND rules LIKE '%observe.exposure%'
), filled AS (
    -- A session records each flow only once, so the flow may belong to an earlier statement.
    SELECT DISTINCT e.lake_index, f.flow_target || ' (' || f.tags || ')' AS target
    FROM exposures e JOIN flows f ON f.session_id = e.session_id
    WHERE f.lake_index >= :history_record
      AND strpos(',' || e.relations_written || ',', ',' || regexp_replace(f.flow_target, '[.][^.]*$', '') || ',') > 0
), described AS (
    SELECT e.*, coalesce(t.targets, 'a column of ' || e.relations_written) AS targets
    FROM exposures e
    LEFT JOIN (SELECT lake_index, string_agg(target, ', ' ORDER BY target) AS targets FROM filled GROUP BY lake_index) t USING (lake_index)
)
SELECT max(time) AS time, max(lake_index) AS lake_index, actor_user AS subject, on_behalf_of, environment, database,
    max(session_id) AS session_id, targets, count(*) AS occurrences,
    actor_user || ' copied sensitive data into ' || targets || ' in ' || database || ', where it may be unmasked' AS summary
FROM described
GROUP BY actor_user, on_behalf_of, environment, database, targets
