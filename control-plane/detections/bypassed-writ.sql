-- title: Connection that bypassed Writ
-- severity: high
-- interval: 1m
-- key: environment, database
-- on: server_sessions

-- A server counted more new sessions than all edges together have opened. The edges read their counts at different
-- times, so each reading gives a lower and an upper bound on the direct connections. Only a certain difference is reported.
WITH readings AS (
    SELECT *, split_part(source, '#', 1) || ' ' || process_since::text AS process
    FROM server_sessions
    WHERE lake_index BETWEEN :history_record AND :last_record
      AND time > (SELECT min(time) FROM server_sessions WHERE lake_index BETWEEN :first_record AND :last_record) - INTERVAL '1 hour'
), steps AS (
    SELECT *, opened_count - coalesce(lag(opened_count) OVER own, 0) AS certain_step,
        coalesce(lead(opened_max) OVER own - opened_max, 0) AS possible_step,
        CASE WHEN lag(opened_max) OVER own IS NULL THEN opened_max ELSE 0 END AS first_max
    FROM readings
    WINDOW own AS (PARTITION BY server, process ORDER BY time, lake_index)
), bounds AS (
    -- At least the connections of each process's latest reading were opened, and at most those of its next one.
    SELECT *, server_count - sum(certain_step) OVER so_far AS most,
        server_count - sum(first_max) OVER (PARTITION BY server) - sum(possible_step) OVER so_far + possible_step AS least
    FROM steps
    WINDOW so_far AS (PARTITION BY server ORDER BY time, lake_index ROWS UNBOUNDED PRECEDING)
), compared AS (
    SELECT *, least - greatest(min(most) OVER earlier, max(least) OVER earlier) AS direct
    FROM bounds
    WHERE server_count IS NOT NULL
    WINDOW earlier AS (PARTITION BY server, counted_since ORDER BY time, lake_index ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
), processes AS (
    -- A reading can be judged once every running process has reported after it.
    SELECT server, max(time) AS last_at, max(time) FILTER (WHERE lake_index < :first_record) AS last_known_at,
        max(time) FILTER (WHERE is_last) AS ended_at, max(time) FILTER (WHERE is_last AND lake_index < :first_record) AS known_ended_at
    FROM readings
    GROUP BY server, process
), judged AS (
    SELECT server, min(last_at) FILTER (WHERE ended_at IS DISTINCT FROM last_at) AS until,
        min(last_known_at) FILTER (WHERE known_ended_at IS DISTINCT FROM last_known_at) AS since
    FROM processes
    GROUP BY server
)
SELECT time, lake_index, environment, database, direct::bigint AS occurrences,
    'Somebody connected to ' || database || ' directly, and not through Writ' AS summary
FROM compared JOIN judged USING (server)
WHERE direct > 0 AND coalesce(time >= since, lake_index >= :first_record) AND coalesce(time < until, true)
