-- Aggregates and windows.
@pairs = (VALUES (1, 1, 2.5), (2, 2, 1.0), (3, 2, NULL), (4, NULL, 4.0), (5, 7, 9.25), (6, 10, 3.0)) v(i, x, y)
SELECT count(x) FROM @pairs
SELECT count(y) FROM @pairs
SELECT sum(x) FROM @pairs
SELECT sum(y) FROM @pairs
SELECT avg(x) FROM @pairs
SELECT avg(y) FROM @pairs
SELECT min(x) FROM @pairs
SELECT min(y) FROM @pairs
SELECT max(x) FROM @pairs
SELECT max(y) FROM @pairs
SELECT stddev(x) FROM @pairs
SELECT stddev(y) FROM @pairs
SELECT stddev_pop(x) FROM @pairs
SELECT stddev_pop(y) FROM @pairs
SELECT stddev_samp(x) FROM @pairs
SELECT stddev_samp(y) FROM @pairs
SELECT variance(x) FROM @pairs
SELECT variance(y) FROM @pairs
SELECT var_pop(x) FROM @pairs
SELECT var_pop(y) FROM @pairs
SELECT var_samp(x) FROM @pairs
SELECT var_samp(y) FROM @pairs
SELECT bit_and(x) FROM @pairs
SELECT bit_or(x) FROM @pairs
SELECT bit_xor(x) FROM @pairs
SELECT bool_and(x > 1) FROM @pairs
SELECT bool_or(x > 1) FROM @pairs
SELECT every(x > 1) FROM @pairs
SELECT corr(y, x) FROM @pairs
SELECT covar_pop(y, x) FROM @pairs
SELECT covar_samp(y, x) FROM @pairs
SELECT regr_avgx(y, x) FROM @pairs
SELECT regr_avgy(y, x) FROM @pairs
SELECT regr_count(y, x) FROM @pairs
SELECT regr_intercept(y, x) FROM @pairs
SELECT regr_r2(y, x) FROM @pairs
SELECT regr_slope(y, x) FROM @pairs
SELECT regr_sxx(y, x) FROM @pairs
SELECT regr_sxy(y, x) FROM @pairs
SELECT regr_syy(y, x) FROM @pairs
SELECT count(DISTINCT x) FROM @pairs
SELECT sum(DISTINCT x) FROM @pairs
SELECT avg(DISTINCT x) FROM @pairs
SELECT count(DISTINCT (x, y)) FROM @pairs
SELECT sum(x) FILTER (WHERE y > 2) FROM @pairs
SELECT sum(x) / count(*) FROM @pairs
! SELECT round(avg(x), 2) FROM @pairs
SELECT array_agg(x ORDER BY i DESC) FROM @pairs
SELECT array_agg(DISTINCT x) FROM @pairs
SELECT array_agg(DISTINCT x ORDER BY x DESC) FROM @pairs
SELECT string_agg(x::text, ',' ORDER BY i) FROM @pairs
SELECT string_agg(DISTINCT x::text, ',') FROM @pairs
SELECT string_agg(x::text, NULL ORDER BY i) FROM @pairs
? SELECT string_agg(x::text, i::text ORDER BY i) FROM @pairs
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY x) FROM @pairs
SELECT percentile_cont(0.95) WITHIN GROUP (ORDER BY x) FROM @pairs
SELECT percentile_cont(2) WITHIN GROUP (ORDER BY x) FROM @pairs
SELECT percentile_cont(ARRAY[0.25, 0.75]) WITHIN GROUP (ORDER BY x) FROM @pairs
SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY x) FROM @pairs
SELECT percentile_disc(0.95) WITHIN GROUP (ORDER BY x) FROM @pairs
SELECT percentile_disc(2) WITHIN GROUP (ORDER BY x) FROM @pairs
SELECT percentile_disc(ARRAY[0.25, 0.75]) WITHIN GROUP (ORDER BY x) FROM @pairs
SELECT percentile_cont(0.333) WITHIN GROUP (ORDER BY y DESC) FROM @pairs
SELECT mode() WITHIN GROUP (ORDER BY x) FROM @pairs
? SELECT rank(2) WITHIN GROUP (ORDER BY x) FROM @pairs

-- Of no row, and of one.
SELECT count(x) FROM @pairs WHERE i < 1
SELECT sum(x) FROM @pairs WHERE i < 1
SELECT avg(x) FROM @pairs WHERE i < 1
SELECT max(x) FROM @pairs WHERE i < 1
SELECT array_agg(x) FROM @pairs WHERE i < 1
SELECT bit_or(x) FROM @pairs WHERE i < 1
SELECT string_agg('a', ',') FROM @pairs WHERE i < 1
SELECT bool_and(x > 0) FROM @pairs WHERE i < 1
SELECT regr_count(y, x) FROM @pairs WHERE i < 1
SELECT stddev(x) FROM @pairs WHERE i = 1
SELECT var_pop(x) FROM @pairs WHERE i = 1
SELECT corr(y, x) FROM @pairs WHERE i = 1
SELECT covar_samp(y, x) FROM @pairs WHERE i = 1
SELECT regr_slope(y, x) FROM @pairs WHERE i = 1
SELECT regr_r2(y, x) FROM @pairs WHERE i = 1
SELECT i, rank() OVER (ORDER BY x) FROM @pairs
SELECT i, dense_rank() OVER (ORDER BY x) FROM @pairs
SELECT i, percent_rank() OVER (ORDER BY x) FROM @pairs
SELECT i, cume_dist() OVER (ORDER BY x) FROM @pairs
SELECT i, sum(x) OVER (ORDER BY x) FROM @pairs
SELECT i, count(*) OVER (ORDER BY x) FROM @pairs
SELECT i, avg(y) OVER (ORDER BY x) FROM @pairs
SELECT i, last_value(x) OVER (ORDER BY x) FROM @pairs
SELECT i, row_number() OVER (ORDER BY i) FROM @pairs
SELECT i, ntile(4) OVER (ORDER BY i) FROM @pairs
SELECT i, ntile(0) OVER (ORDER BY i) FROM @pairs
SELECT i, lag(x) OVER (ORDER BY i) FROM @pairs
SELECT i, lead(x, 2) OVER (ORDER BY i) FROM @pairs
SELECT i, lag(x, 1, 0) OVER (ORDER BY i) FROM @pairs
SELECT i, lag(x, -1) OVER (ORDER BY i) FROM @pairs
SELECT i, lag(x, 1, i) OVER (ORDER BY i) FROM @pairs
SELECT i, first_value(y) OVER (ORDER BY i) FROM @pairs
SELECT i, nth_value(x, 2) OVER (ORDER BY i) FROM @pairs
SELECT i, nth_value(x, 0) OVER (ORDER BY i) FROM @pairs
SELECT i, array_agg(x) OVER (ORDER BY i) FROM @pairs
SELECT i, string_agg(x::text, ',') OVER (ORDER BY i) FROM @pairs
? SELECT i, lag(x, i % 2) OVER (ORDER BY i) FROM @pairs
? SELECT i, nth_value(x, -1) OVER (ORDER BY i) FROM @pairs
? SELECT i, lag(x, NULL) OVER (ORDER BY i) FROM @pairs
? SELECT i, lag(x, 1, 0.5) OVER (ORDER BY i) FROM @pairs
SELECT i, sum(x) OVER (ORDER BY i ROWS 1 PRECEDING) FROM @pairs
SELECT i, sum(x) OVER (ORDER BY i ROWS BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING) FROM @pairs
SELECT i, sum(i) OVER (ORDER BY x RANGE BETWEEN 1 PRECEDING AND 3 FOLLOWING) FROM @pairs
SELECT i, sum(i) OVER (ORDER BY x DESC) FROM @pairs
SELECT i, sum(i) OVER (ORDER BY x GROUPS 1 PRECEDING) FROM @pairs
? SELECT i, sum(i) OVER (ORDER BY i ROWS UNBOUNDED PRECEDING EXCLUDE CURRENT ROW) FROM @pairs
SELECT i, count(*) FILTER (WHERE x > 1) OVER (PARTITION BY i % 2) FROM @pairs
SELECT i, x * 100.0 / sum(x) OVER () FROM @pairs
SELECT decision, sqlstate, count(*) FROM statements GROUP BY 1, 2
SELECT decision, sqlstate, count(*) FROM statements GROUP BY ROLLUP (decision, sqlstate)
SELECT decision, sqlstate, count(*) FROM statements GROUP BY CUBE (decision, sqlstate)
SELECT decision, sqlstate, count(*) FROM statements GROUP BY GROUPING SETS ((decision), (sqlstate), ())
SELECT decision, sqlstate, count(*) FROM statements GROUP BY ROLLUP (1, 2)
SELECT decision, sqlstate, count(*) FROM statements GROUP BY decision, ROLLUP (sqlstate)
SELECT grouping(decision, effect), count(*) FROM statements GROUP BY ROLLUP (decision, effect)
SELECT count(*) FROM statements WHERE false GROUP BY ROLLUP (decision)
SELECT count(*) FROM statements WHERE false GROUP BY ()
SELECT count(*) FROM statements WHERE false GROUP BY decision
SELECT 1 FROM statements HAVING count(*) > 0
SELECT upper(decision) AS d, count(*) FROM statements GROUP BY d HAVING count(*) > 1 ORDER BY count(*) DESC, d
SELECT min(time) FROM statements
SELECT min(statement_text) FROM statements
SELECT max(time) FROM statements
SELECT max(statement_text) FROM statements
SELECT actor_user, avg(duration_us) FROM statements GROUP BY 1
SELECT actor_user, sum(count(*)) OVER () FROM statements GROUP BY 1
SELECT actor_user, percentile_cont(0.95) WITHIN GROUP (ORDER BY duration_us) FROM statements GROUP BY 1
SELECT actor_user, string_agg(DISTINCT decision, ',' ORDER BY decision) FROM statements GROUP BY 1
SELECT seq, count(*) OVER (ORDER BY time RANGE interval '10 ms' PRECEDING) FROM statements
SELECT seq, time - lag(time) OVER w, rank() OVER w FROM statements WINDOW w AS (PARTITION BY actor_user ORDER BY seq)
