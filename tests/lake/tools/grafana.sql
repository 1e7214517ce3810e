-- A replay of Grafana's PostgreSQL data source, of which there is no package: statements of the form that its query builder sends
-- (as the tests of datafusion-postgres 0.19 record it, without a version), and panels with their macros expanded.
--- the driver's ping | runs
;
--- the health check | same
SELECT 1
--- the version | same
SELECT current_setting('server_version_num')::int/100 >= 1000 AS version
--- is it TimescaleDB | same
SELECT extversion FROM pg_extension WHERE extname = 'timescaledb'
--- the tables | ordered
SELECT CASE WHEN quote_ident(table_schema) IN (SELECT CASE WHEN trim(s[i]) = '"$user"' THEN user ELSE trim(s[i]) END
  FROM generate_series(array_lower(string_to_array(current_setting('search_path'), ','), 1),
    array_upper(string_to_array(current_setting('search_path'), ','), 1)) AS i, string_to_array(current_setting('search_path'), ',') s)
  THEN quote_ident(table_name) ELSE quote_ident(table_schema) || '.' || quote_ident(table_name) END AS "table"
FROM information_schema.tables WHERE quote_ident(table_schema) NOT IN ('information_schema', 'pg_catalog', '_timescaledb_cache')
ORDER BY CASE WHEN quote_ident(table_schema) IN (SELECT CASE WHEN trim(s[i]) = '"$user"' THEN user ELSE trim(s[i]) END
  FROM generate_series(array_lower(string_to_array(current_setting('search_path'), ','), 1),
    array_upper(string_to_array(current_setting('search_path'), ','), 1)) AS i, string_to_array(current_setting('search_path'), ',') s) THEN 0 ELSE 1 END, 1
--- the columns of statements | same
SELECT quote_ident(column_name) AS "column", data_type AS "type" FROM information_schema.columns
WHERE CASE WHEN array_length(parse_ident('statements'), 1) = 2
  THEN quote_ident(table_schema) = (parse_ident('statements'))[1] AND quote_ident(table_name) = (parse_ident('statements'))[2]
  ELSE quote_ident(table_name) = 'statements' AND quote_ident(table_schema) IN (SELECT CASE WHEN trim(s[i]) = '"$user"' THEN user ELSE trim(s[i]) END
  FROM generate_series(array_lower(string_to_array(current_setting('search_path'), ','), 1),
    array_upper(string_to_array(current_setting('search_path'), ','), 1)) AS i, string_to_array(current_setting('search_path'), ',') s) END
--- the columns of public.sessions | same
SELECT quote_ident(column_name) AS "column", data_type AS "type" FROM information_schema.columns
WHERE CASE WHEN array_length(parse_ident('public.sessions'), 1) = 2
  THEN quote_ident(table_schema) = (parse_ident('public.sessions'))[1] AND quote_ident(table_name) = (parse_ident('public.sessions'))[2]
  ELSE quote_ident(table_name) = 'public.sessions' AND quote_ident(table_schema) IN (SELECT CASE WHEN trim(s[i]) = '"$user"' THEN user ELSE trim(s[i]) END
  FROM generate_series(array_lower(string_to_array(current_setting('search_path'), ','), 1),
    array_upper(string_to_array(current_setting('search_path'), ','), 1)) AS i, string_to_array(current_setting('search_path'), ',') s) END
--- $__timeFilter | ordered
SELECT "time", actor_user, rows FROM statements WHERE "time" BETWEEN '2020-01-02T03:04:05.678Z' AND '2200-01-01T00:00:00Z' ORDER BY lake_index LIMIT 50
--- $__timeGroupAlias | ordered
SELECT floor(extract(epoch from "time")/300)*300 AS "time", decision AS metric, count(*) FROM statements
WHERE "time" BETWEEN '2020-01-02T03:04:05.678Z' AND '2200-01-01T00:00:00Z' GROUP BY 1, 2 ORDER BY 1, 2
--- $__timeGroup of less than a second | ordered
SELECT floor(extract(epoch from "time")/0.5)*0.5 AS "time", avg(duration_us) FROM statements GROUP BY 1 ORDER BY 1
--- $__timeEpoch, $__timeFrom and $__timeTo | same
SELECT floor(extract(epoch from "time")) AS "time", rows FROM statements WHERE ended_at >= '2020-01-02T03:04:05Z' AND ended_at <= '2200-01-01T00:00:00Z'
--- $__unixEpochGroup | ordered
SELECT floor((seq)/5)*5 AS "time", sum(rows) FROM statements WHERE seq >= 0 AND seq <= 1900000000 GROUP BY 1 ORDER BY 1
--- a variable's values | ordered
SELECT DISTINCT actor_user AS __text, actor_user AS __value FROM statements WHERE decision IN ('allow','deny') ORDER BY 1
--- a percentile | same
SELECT percentile_cont(0.95) WITHIN GROUP (ORDER BY duration_us) AS p95, count(*) FILTER (WHERE decision = 'deny') FROM statements
