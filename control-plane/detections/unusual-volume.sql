-- title: Unusual volume
-- severity: medium
-- interval: 5m
-- key: subject, environment
-- on: outcome
-- history: 16d

-- In one hour, a principal received five times as many rows as in its busiest hour of the 14 days before, and more than 50,000. A service
-- is compared once it has been active in 24 hours.
WITH reads AS (
    SELECT time, date_trunc('hour', time) AS hour, lake_index, outcome_index, actor_user, actor_kind, on_behalf_of, environment, database,
        -- `rows` also counts changed rows. A returned row has at least five bytes.
        session_id, least(rows, bytes / 5) AS rows
    FROM statements
    WHERE lake_index >= :history_record AND rows > 0 AND effect = 'forwarded' AND outcome_index <= :last_record
), latest AS (
    SELECT actor_user, environment, hour, max(actor_kind) AS actor_kind, max(on_behalf_of) AS on_behalf_of, max(database) AS database,
        max(time) AS time, (array_agg(lake_index ORDER BY rows DESC))[1] AS lake_index, max(session_id) AS session_id, sum(rows) AS new_rows
    FROM reads
    WHERE outcome_index BETWEEN :first_record AND :last_record
    GROUP BY actor_user, environment, hour
), hours AS (
    SELECT actor_user, environment, hour, sum(rows) AS rows
    FROM reads
    WHERE time >= (SELECT min(hour) FROM latest) - INTERVAL '14 days'
    GROUP BY actor_user, environment, hour
), compared AS (
    SELECT *, greatest(5 * coalesce(max(rows) OVER earlier, 0), 50000) AS threshold, count(*) OVER earlier AS earlier_hours
    FROM hours
    WINDOW earlier AS (PARTITION BY actor_user, environment ORDER BY hour ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
)
SELECT time, lake_index, actor_user AS subject, on_behalf_of, environment, database, session_id,
    actor_user || ' received ' || to_char(rows, 'FM999,999,999,999,999') || ' rows in one hour, far more than usual' AS summary
FROM latest JOIN compared USING (actor_user, environment, hour)
-- Only the run in which the hour passes the threshold reports it.
WHERE rows > threshold AND rows - new_rows <= threshold AND (actor_kind <> 'service' OR earlier_hours >= 24)
