-- title: Repeated refusals
-- severity: medium
-- interval: 30s
-- key: subject, environment
-- on: outcome

-- Policy refused 20 statements of one principal within 10 minutes. A misspelled name does not count.
WITH refusals AS (
    SELECT time, lake_index, outcome_index, actor_user, on_behalf_of, environment, database, session_id
    FROM statements
    WHERE lake_index >= :history_record AND decision = 'deny' AND sqlstate = '42501' AND outcome_index <= :last_record
), counted AS (
    SELECT *, lag(time, 19) OVER own AS twentieth_latest, lag(time, 20) OVER own AS one_before
    FROM refusals
    WHERE time >= (SELECT min(time) FROM refusals WHERE outcome_index >= :first_record) - INTERVAL '10 minutes'
    WINDOW own AS (PARTITION BY actor_user, environment ORDER BY time, lake_index)
)
SELECT max(time) AS time, max(lake_index) AS lake_index, actor_user AS subject, on_behalf_of, environment, max(database) AS database,
    max(session_id) AS session_id,
    -- The refusal that reaches the limit also stands for the 19 before it.
    sum(CASE WHEN one_before >= time - INTERVAL '10 minutes' THEN 1 ELSE 20 END) AS occurrences,
    actor_user || ' was refused at least 20 times within 10 minutes' AS summary
FROM counted
WHERE outcome_index BETWEEN :first_record AND :last_record AND twentieth_latest >= time - INTERVAL '10 minutes'
GROUP BY actor_user, on_behalf_of, environment
