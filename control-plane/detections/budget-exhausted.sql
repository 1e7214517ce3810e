-- title: Budget exhausted
-- severity: high
-- interval: 30s
-- key: subject, environment
-- on: outcome

-- A budget of rows or bytes refused a statement, or ended it midway.
SELECT max(time) AS time, max(lake_index) AS lake_index, actor_user AS subject, on_behalf_of, environment, database,
    max(session_id) AS session_id, count(*) AS occurrences,
    actor_user || ' used up a budget in ' || database AS summary
FROM statements
WHERE outcome_index BETWEEN :first_record AND :last_record AND lake_index >= :history_record AND sqlstate = '54000'
  AND (rules LIKE '%budget.exhausted%' OR command_tag = 'budget.exhausted')
GROUP BY actor_user, on_behalf_of, environment, database
