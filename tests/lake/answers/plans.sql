@a = (VALUES (1, 10), (1, 20), (2, NULL), (0, 5), (NULL, 7), (3, 30)) a(x, y)
@b = (VALUES (1, 10), (3, 5), (3, NULL), (NULL, 7), (4, 40)) b(x, z)
@c = (VALUES (1, 'p'), (4, 'q'), (5, NULL), (NULL, 'r')) c(x, w)
-- Windows that build on named ones.
SELECT seq, row_number() OVER (w ORDER BY seq) FROM statements WINDOW w AS (PARTITION BY session_id)
SELECT seq, count(*) OVER (w) FROM statements WINDOW w AS (PARTITION BY session_id)
SELECT seq, rank() OVER v FROM statements WINDOW w AS (PARTITION BY session_id), v AS (w ORDER BY seq)
SELECT x, sum(y) OVER (w ROWS UNBOUNDED PRECEDING) FROM @a WINDOW w AS (ORDER BY x, y)
SELECT seq FROM statements WINDOW w AS (ORDER BY seq DESC) ORDER BY rank() OVER w
-- Rows that are read twice are the same rows.
SELECT count(n) FROM (SELECT * FROM statements ORDER BY random() LIMIT 10) s, LATERAL (SELECT count(*) n FROM access a WHERE a.statement_id = s.statement_id) l
WITH s AS (SELECT * FROM statements ORDER BY random() LIMIT 10) SELECT count((SELECT count(*) FROM access a WHERE a.statement_id = s.statement_id)) FROM s
WITH s AS (SELECT seq FROM statements ORDER BY random() LIMIT 10) SELECT count(*) FROM s WHERE seq IN (SELECT seq FROM s)
SELECT count(*) FROM (SELECT gen_random_uuid() r FROM sessions) t, LATERAL (SELECT r::text q) u
SELECT count(*) FROM (SELECT g % 3 k, array_agg(g) l FROM generate_series(1, 60000) g GROUP BY 1) s, LATERAL (SELECT cardinality(l)) u
-- Subqueries in ON.
SELECT * FROM @a JOIN @b ON a.x = b.x AND (b.x = 1 OR b.x NOT IN (SELECT x FROM @c))
SELECT * FROM @a JOIN @b ON a.x = b.x AND (b.x, b.z) IN (SELECT x, z FROM @b)
SELECT * FROM @a JOIN @b ON a.x = b.x AND (b.x, b.z) NOT IN (SELECT x, y FROM @a)
SELECT s.seq, t.seq FROM sessions s JOIN statements t ON t.seq = (SELECT max(seq) FROM statements u WHERE u.session_id = s.session_id)
SELECT s.seq, t.seq FROM sessions s LEFT JOIN statements t ON t.session_id = s.session_id AND EXISTS (SELECT 1 FROM access a WHERE a.statement_id = t.statement_id)
SELECT s.seq, t.seq FROM sessions s LEFT JOIN statements t ON t.session_id = s.session_id AND s.session_id IN (SELECT session_id FROM access)
SELECT * FROM @a JOIN @b ON a.x = b.x AND b.z > ALL (SELECT x FROM @c WHERE x > 0)
-- The order of a subquery is that of what is gathered from it.
SELECT array_agg(seq) FROM (SELECT seq FROM sessions ORDER BY seq DESC) t
SELECT actor_user, string_agg(seq::text, ',') FROM (SELECT * FROM statements ORDER BY seq DESC) t GROUP BY 1
SELECT jsonb_agg(t) FROM (SELECT seq FROM sessions ORDER BY seq DESC) t
SELECT ARRAY(SELECT * FROM (SELECT seq FROM sessions ORDER BY seq DESC) t)
-- A join key that reads two tables, which a new join order separates.
SELECT a.x, b.x, c.x FROM @a JOIN (@b JOIN @c ON b.x = c.x) ON a.x = b.x + c.x - 1
SELECT x, b.x FROM @a JOIN (@b FULL JOIN @c USING (x)) USING (x) WHERE b.x >= c.x
-- A DISTINCT on a constant, whose input is partitioned by a column that equals it.
SELECT 2::int8, t8997.p FROM (SELECT coalesce(t8988.p, 1), t8989.p FROM (VALUES (NULL::int8, NULL::int8), (3::int8, NULL::int8)) t8988(p, q) FULL JOIN (SELECT "rows", seq % 3 FROM statements WHERE seq % 7 = 5) t8989(p, q) ON t8989.q = t8988.q AND t8989.q < t8988.p EXCEPT (SELECT DISTINCT 1::int8, t8990.q FROM (VALUES (1::int8, 0::int8), (0::int8, 0::int8), (0::int8, 0::int8), (3::int8, 3::int8), (NULL::int8, 0::int8)) t8990(p, q) JOIN LATERAL (SELECT t8991.p, t8991.p + t8991.p FROM (VALUES (1::int8, NULL::int8), (NULL::int8, 2::int8), (2::int8, NULL::int8), (NULL::int8, NULL::int8), (2::int8, 1::int8)) t8991(p, q) WHERE (t8991.p = t8990.p + t8990.q OR coalesce(t8991.p, 1) >= CASE WHEN t8990.q IS NULL THEN 2 ELSE t8990.p END)) t8992(p, q) ON t8992.p IS NOT DISTINCT FROM t8990.p AND t8992.q = 1 JOIN LATERAL (SELECT coalesce(t8993.p, 1), t8993.p FROM (VALUES (0::int8, 0::int8), (2::int8, 3::int8)) t8993(p, q) WHERE t8993.q < t8993.p) t8994(p, q) ON t8994.q IS NOT DISTINCT FROM t8992.p AND t8994.q = 1)) t8995(p, q) JOIN LATERAL (SELECT t8996.p, t8996.q FROM (VALUES (1::int8, NULL::int8), (NULL::int8, 1::int8), (1::int8, 1::int8), (0::int8, 1::int8), (3::int8, NULL::int8)) t8996(p, q) WHERE (t8996.q NOT IN (0, 2) AND t8996.p = 1)) t8997(p, q) ON t8997.q = t8995.q UNION ALL SELECT 1::int8, p FROM (SELECT "rows", seq % 3 FROM statements WHERE seq % 7 = 1) t8998(p, q)
-- USING and NATURAL.
SELECT a.x, b.x, c.x FROM @a FULL JOIN @b USING (x) FULL JOIN @c USING (x)
SELECT a.x FROM @a NATURAL RIGHT JOIN @b
SELECT to_json(b) FROM @a JOIN @b USING (x)
SELECT x / 2 FROM (SELECT 1 x) a JOIN (SELECT 1.0 x) b USING (x)
SELECT b.x FROM @a NATURAL LEFT JOIN @b
SELECT count(*) FROM sessions s JOIN statements t USING (session_id) JOIN access a USING (session_id) WHERE t.session_id > ''
SELECT * FROM @a LEFT JOIN @b USING (x) WHERE b.x IS NULL
-- A key is none after unnest.
SELECT count(*) FROM (SELECT x, unnest(ARRAY[2,1]) u FROM (SELECT x FROM @a GROUP BY x) g) t GROUP BY x, u
SELECT * FROM (SELECT actor_user, unnest(array_agg(seq ORDER BY seq)) u FROM statements GROUP BY 1) t ORDER BY actor_user, u DESC
-- Two lists for one value.
SELECT seq FROM statements WHERE sqlstate NOT IN ('a', 'b') OR sqlstate NOT IN ('c', 'd')
SELECT seq FROM statements WHERE sqlstate IN ('22012', '42601') AND sqlstate NOT IN ('42601', NULL)
SELECT seq, sqlstate IN ('22012', 'a') AND sqlstate IN ('b', 'c') FROM statements
-- A recursion rounds nothing.
? WITH RECURSIVE t(n) AS (SELECT 100::numeric UNION ALL SELECT n * 1.05 FROM t WHERE n < 120) SELECT * FROM t
? WITH RECURSIVE t(n) AS (SELECT 1::numeric UNION ALL SELECT n + 0.4 FROM t WHERE n < 2) SELECT * FROM t LIMIT 6
-- Missing rows, jsonb, arrays with NULL, long sums, days in a frame.
SELECT to_json(b) FROM @a LEFT JOIN @b ON a.x = b.x
SELECT j->'a' FROM (VALUES ('{"a":10}'::jsonb), ('{"a":9}')) t(j) ORDER BY j->'a'
SELECT '{"a":1.0}'::jsonb = '{"a":1}'
SELECT v < ARRAY[1,2] FROM (VALUES (ARRAY[1,NULL])) t(v)
? SELECT sum(v) FROM (VALUES (9e37), (9e37)) t(v)
SET TIME ZONE 'Europe/Berlin' ;; SELECT t, count(*) OVER (ORDER BY t RANGE interval '1 day' PRECEDING) FROM (VALUES ('2026-10-24 12:00'::timestamptz), ('2026-10-25 12:00')) v(t)
SELECT x, (SELECT regr_count(z, z) FROM @b WHERE b.x = a.x) FROM @a
-- LIMIT without ORDER BY, for each row.
SELECT seq FROM sessions s WHERE EXISTS (SELECT 1 FROM access a WHERE a.session_id = s.session_id LIMIT 1)
SELECT s.seq, (SELECT actor_user FROM statements t WHERE t.session_id = s.session_id LIMIT 1) FROM sessions s
SELECT x, (SELECT z FROM (SELECT z FROM @b WHERE b.x >= a.x ORDER BY z DESC NULLS LAST) t LIMIT 1) FROM @a
-- A subquery in VALUES.
SELECT * FROM (VALUES ('n', (SELECT count(*) FROM sessions))) t
-- A table that is called as a column.
SELECT seq, (SELECT max(seq) FROM sessions WHERE sessions.seq < statements.seq) FROM statements
SELECT seq FROM statements WHERE EXISTS (SELECT 1 FROM sessions WHERE sessions.session_id = statements.session_id)
SELECT e->>'a', e.value FROM jsonb_array_elements('[{"a":1}]') e
-- What FILTER or CASE guards.
SELECT actor_user, sum(bytes / rows) FILTER (WHERE rows > 0) FROM statements GROUP BY 1
? SELECT x, CASE WHEN x <> 0 THEN (SELECT max(z / a.x) FROM @b) END FROM @a
? SELECT * FROM (SELECT v::int n FROM (VALUES ('1'), ('x')) t(v) WHERE v ~ '^\d+$') u WHERE n > 0
-- An item that is called as a column.
SELECT * FROM (SELECT seq, time::date AS time FROM sessions ORDER BY sessions.time LIMIT 2) t
SELECT upper(decision) AS decision, count(*) FROM statements GROUP BY decision ORDER BY statements.decision
-- Keys of ORDER BY that are not selected.
SELECT seq FROM statements ORDER BY (SELECT count(*) FROM access a WHERE a.statement_id = statements.statement_id) DESC, seq LIMIT 3
? SELECT seq, unnest(string_to_array(rules, ',')) FROM statements ORDER BY time, 2
SELECT DISTINCT ON (x) x, (SELECT count(*) FROM @b WHERE b.x = a.x) FROM @a ORDER BY x
SELECT DISTINCT ON (x) x, y IN (SELECT z FROM @b) FROM @a ORDER BY x, y
-- ANY of an array that a subquery gives.
SELECT seq FROM sessions WHERE seq = ANY (ARRAY(SELECT seq FROM sessions))
-- A function on the right of a RIGHT JOIN.
SELECT d, count(s.seq) FROM statements s RIGHT JOIN generate_series(current_date - 2, current_date, interval '1 day') d ON s.time::date = d::date GROUP BY d
-- Steps of a subquery that reads the row around it.
SELECT * FROM @a, LATERAL (VALUES ('x', a.x), ('y', a.y)) t(k, v)
SELECT * FROM @a, LATERAL (SELECT z, row_number() OVER (ORDER BY z) FROM @b WHERE b.x = a.x) t
? SELECT * FROM @a, LATERAL (SELECT DISTINCT ON (b.x) z FROM @b WHERE b.x >= a.x ORDER BY b.x, z) t
? SELECT * FROM @a WHERE EXISTS (SELECT x FROM @b WHERE b.x = a.x EXCEPT SELECT x FROM @c)
-- Whole rows.
? SELECT count(s.*) FROM sessions s
SELECT json_build_object('s', s) FROM sessions s
SELECT k, v FROM statements s, jsonb_each_text(to_jsonb(s)) e(k, v)
-- Parameters in rarer places.
? SELECT lag(seq, $1) OVER (ORDER BY seq) FROM sessions \bind [["int4", "2"]]
? SELECT x, sum(y) OVER (ORDER BY x, y ROWS $1 PRECEDING) FROM @a \bind ["2"]
? SELECT seq FROM sessions UNION SELECT $1 \bind ["9"]
? SELECT * FROM @a WHERE $1 \bind ["t"]
-- Frames that move, and several arrays.
SELECT x, bool_or(y > 9) OVER (ORDER BY x, y ROWS 1 PRECEDING) FROM @a
? SELECT x, string_agg(y::text, ',') OVER (ORDER BY x, y ROWS 1 PRECEDING) FROM @a
SELECT * FROM unnest(ARRAY['a'], ARRAY[1])
-- Others.
? SELECT seq FROM statements WHERE statement_text ILIKE ANY (SELECT '%' || relation_name || '%' FROM access)
? SELECT coalesce(ended_at, 'infinity') > time FROM sessions
? SELECT s.seq FROM sessions s, sessions t WHERE (s.time, s.ended_at) OVERLAPS (t.time, t.ended_at)
? SELECT split_part(client_address, ':', 1)::inet << '127.0.0.0/8' FROM sessions
? SELECT time::time(0) FROM sessions
SELECT jsonb_pretty('{"a":[1]}')
WITH t(p) AS (SELECT time, seq FROM sessions) SELECT * FROM t
WITH t AS (SELECT 1 a) SELECT (WITH t AS (SELECT 2 a) SELECT a FROM t) FROM t
? SELECT x, (SELECT count(*) FROM @b WHERE b.z < max(a.y)) FROM @a GROUP BY x
? SELECT * FROM @a WHERE (x, y) = (SELECT x, z FROM @b WHERE x = 1)
? SELECT x FROM @a WHERE x IN ((SELECT 1), (SELECT 2))
? SELECT x FROM @a WHERE x = ANY (VALUES (1), (2))
SELECT DISTINCT x + 1 FROM @a ORDER BY a.x + 1
? SELECT x, y, count(*) FROM @a GROUP BY GROUPING SETS (x, ROLLUP (y))
-- A name twice.
SELECT * FROM (SELECT * FROM @a JOIN @b ON a.x = b.x) t
-- Names of WITH.
WITH sessions AS (SELECT seq FROM sessions ORDER BY random() LIMIT 5) SELECT count(*) FROM sessions a JOIN sessions b USING (seq)
WITH a AS (SELECT 1 x), b AS (SELECT x + 1 x FROM a) SELECT * FROM (WITH a AS (SELECT x * 10 x FROM b) SELECT * FROM a) t, a, b
WITH RECURSIVE t(n) AS (SELECT 100::numeric(30, 6) UNION ALL SELECT (n * 1.05)::numeric(30, 6) FROM t WHERE n < 120) SELECT * FROM t
SELECT j FROM (VALUES ('"b"'::jsonb), ('null'), ('-2.5'), ('true'), ('10'), ('"a"'), ('false'), ('0'), ('-30')) t(j) ORDER BY j
SELECT '["1.0", 10, 10.0, 0.50]'::jsonb = '["1.0", 10.00, 10, 0.5]', '"1.0"'::jsonb = '"1"', '10'::jsonb = '1'
SELECT to_json(t) FROM (SELECT max(x) FROM @a WHERE false) t
SET TIME ZONE 'Asia/Kolkata' ;; SELECT extract(hour FROM t), extract(dow FROM t), t AT TIME ZONE 'America/New_York', extract(dow FROM t AT TIME ZONE 'UTC') FROM (VALUES ('1969-12-27 23:30Z'::timestamptz), ('2026-11-01 05:59Z'), ('2026-11-01 06:00Z'), (NULL)) v(t)
SELECT * FROM statements s JOIN sessions e USING (session_id) WHERE e.session_id > ''
SELECT x, a.x, b.x, * FROM @a FULL JOIN @b USING (x) ORDER BY b.x, a.x, y, z
SELECT x, count(b.x), count(a.x) FROM @a RIGHT JOIN @b USING (x) GROUP BY x
SELECT * FROM (SELECT b.x, c.w FROM @a LEFT JOIN @b USING (x) LEFT JOIN @c USING (x)) t WHERE x > 1
SELECT * FROM @a LEFT JOIN @b USING (x) WHERE EXISTS (SELECT 1 FROM @c WHERE c.x = b.x)
SELECT * FROM @a LEFT JOIN @b USING (x) WHERE b.x IS NULL AND EXISTS (SELECT 1 FROM @b WHERE b.x = 4)
SELECT count(*) FROM (SELECT 1 FROM statements ORDER BY random() LIMIT 5) t
SELECT DISTINCT ON (1, 1) x + 1 FROM @a
-- Where names, order and NULL meet.
SELECT statements.* FROM statements
SELECT sessions.* FROM sessions JOIN statements ON statements.session_id = sessions.session_id
? SELECT x, (SELECT count(*) FROM @b WHERE b.x < t.x) FROM (SELECT x, 10/x q, rank() OVER (PARTITION BY x) FROM @a) t
WITH t AS (SELECT g, rank() OVER (ORDER BY g) FROM generate_series(1,3) g ORDER BY g DESC) SELECT (SELECT g FROM t LIMIT 1), (SELECT count(*) FROM t)
WITH t AS (SELECT g, rank() OVER (ORDER BY g) FROM generate_series(1,3) g ORDER BY g DESC) SELECT array_agg(g), (SELECT count(*) FROM t) FROM t
WITH t AS (SELECT g, rank() OVER (ORDER BY g) FROM generate_series(1,3) g ORDER BY g DESC) SELECT ARRAY(SELECT g FROM t), (SELECT count(*) FROM t)
SELECT array_agg(x) FROM (SELECT DISTINCT ON (x) x FROM (VALUES (1),(2),(3),(4)) v(x) ORDER BY x DESC) t
SELECT array_agg(y) FROM (SELECT y FROM @a ORDER BY y DESC) t WHERE (SELECT count(*) FROM @b WHERE b.x < t.y) >= 0
SELECT b.* FROM (VALUES (1,2)) b(y,x) JOIN (VALUES (2)) a(x) USING (x)
SELECT b.* FROM (VALUES (1,2)) b(y,x) JOIN (VALUES (2)) a(x) USING (x) UNION ALL SELECT 1, 2
SELECT x FROM @a WHERE NOT (x IN (1,2,5,6) AND 1 = 1 AND x IN (3,4,7,8))
SELECT x FROM @a WHERE NOT (x IN (1,2,5,6) AND ($1::int IS NULL OR y = $1) AND x IN (3,4,7,8)) \bind [null]
SELECT x, x NOT IN (1,2,5,6) OR false OR x NOT IN (3,4,7,8) FROM @a
? WITH RECURSIVE b AS (SELECT count(*) FROM sessions), sessions AS (SELECT 2 x) SELECT * FROM b
? WITH pg_roles AS (SELECT 1 x) SELECT count(*) FROM pg_roles
SELECT * FROM (SELECT 1 AS "10", 2 AS "10:30") t
WITH RECURSIVE t AS (SELECT random() r), q(n, r) AS (SELECT 1, NULL::float8 UNION ALL SELECT n + 1, t.r FROM q, t WHERE n < 5) SELECT count(DISTINCT r) FROM q
SELECT md5(string_agg(n::text, ',')) FROM (SELECT n + 1 AS n FROM generate_series(1, 100000) n WHERE n > 0) s
SELECT a.x / 2 FROM (SELECT 1 x) a JOIN (SELECT 1.0 x) b USING (x)
SELECT a.x / 2 FROM (SELECT 1 m) d JOIN ((SELECT 1 x) a JOIN (SELECT 1.0 x) b USING (x)) ON m = x
-- The merged column beside all of the right table.
SELECT b.* FROM @a JOIN @b USING (x) WHERE x = 1
SELECT b.*, x + 1 FROM @a LEFT JOIN @b USING (x)
SELECT c.*, a.x, y FROM @a LEFT JOIN @b USING (x) JOIN @c USING (x) WHERE x < 5
SELECT b.*, w FROM @a JOIN @b USING (x) LEFT JOIN @c USING (x) WHERE x > 0
SELECT b.*, a.x, b.x, x FROM @a JOIN @b USING (x) WHERE a.x = 3 ORDER BY x, z
SELECT c.*, z FROM @a FULL JOIN @b USING (x) JOIN @c USING (x) WHERE x = 4
SELECT b.*, x / 2 FROM (SELECT 1.0 x) a JOIN (SELECT 1 x) b USING (x)
SELECT b.*, x / 2 FROM (SELECT 1 x) a LEFT JOIN (SELECT 1.0 x) b USING (x)
SELECT a.*, b.* FROM @a LEFT JOIN @b USING (x) WHERE CASE WHEN x > 1 THEN x END < 4
SELECT s.* FROM access a JOIN statements s USING (statement_id) WHERE statement_id > ''
SELECT b.* FROM @a JOIN @b ON a.x = b.x WHERE x = 1
SELECT b.* FROM @a JOIN @b USING (x), @c WHERE x = 1
SELECT b.* FROM @a RIGHT JOIN @b USING (x) WHERE x = 4
SELECT b.* FROM @a FULL JOIN @b USING (x) WHERE x = 4
SELECT b.*, c.* FROM @a LEFT JOIN @b USING (x) RIGHT JOIN @c USING (x) WHERE x = 5
-- Long series whose ends are computed.
SELECT count(*) FROM generate_series(now() - interval '30 days', now(), interval '1 minute')
SELECT sum(n) FROM generate_series(0, 24 * 60 * 30) n
SELECT sum(n) FROM generate_series(1, (SELECT 20000)) n
SELECT count(*), count(s.seq) FROM generate_series(current_date - 60, current_date + 1, '1 minute') t LEFT JOIN statements s ON date_trunc('minute', s.time) = t
SELECT count(*) FROM @a, generate_series(1, 100 * 1000) n WHERE n % 2 = x
-- Keys in which NULL meets NULL, beside keys in which it does not.
SELECT * FROM @a JOIN @b ON a.x IS NOT DISTINCT FROM b.x JOIN @c ON c.x = b.x OR false
SELECT * FROM @a JOIN @b ON a.x IS NOT DISTINCT FROM b.x JOIN (VALUES (7)) d(k) ON k = y
SELECT * FROM @a JOIN @b ON a.x = b.x JOIN @c ON c.x IS NOT DISTINCT FROM b.x
SELECT * FROM @a JOIN @b ON y IS NOT DISTINCT FROM z WHERE a.x = b.x
SELECT * FROM @a JOIN @b USING (x), LATERAL (SELECT y + 1) l
SELECT * FROM @a LEFT JOIN LATERAL (SELECT x FROM @b WHERE z = y) l ON l.x = a.x
-- One key twice.
SELECT DISTINCT ON (x) x, y FROM @a ORDER BY x DESC, a.x, y
SELECT x, array_agg(y ORDER BY y DESC, y) FROM @a GROUP BY x
-- What has one value before an outer join has two after it.
SELECT a.y, z FROM @a LEFT JOIN @b ON a.x = b.x AND z = 10 ORDER BY z DESC, a.y
SELECT y, n FROM (SELECT count(*) AS n FROM @b) t RIGHT JOIN @a ON x = 1 ORDER BY n DESC, y LIMIT 3
SELECT y, rank() OVER (PARTITION BY z ORDER BY y) FROM @a FULL JOIN (SELECT * FROM @b WHERE z = 10) t USING (x)
SELECT array_agg(y ORDER BY z DESC, y) FROM @a LEFT JOIN @b ON a.x = b.x AND z = 10
SELECT s.seq, t.decision FROM sessions s LEFT JOIN statements t ON t.session_id = s.session_id AND t.decision = 'deny' AND t.actor_kind = 'agent' ORDER BY 2, 1
SELECT count(*) OVER (PARTITION BY k) FROM (SELECT max(x) AS k, max(y) AS l FROM @a) t GROUP BY CUBE (k, l)
SELECT k FROM (SELECT max(x) AS k FROM @a) t GROUP BY ROLLUP (k) ORDER BY k
-- What told rows apart before a join does not after it.
SELECT x, y, count(*) FROM (SELECT x FROM @b GROUP BY x) g JOIN (VALUES (1, 9), (1, 2), (1, 5)) a(x, y) USING (x) GROUP BY x, y ORDER BY x, y
SELECT x, count(*), count(*) OVER (ORDER BY x) FROM (SELECT x, y FROM (SELECT x FROM @b GROUP BY x) g JOIN @a USING (x) GROUP BY x, y) t GROUP BY x
SELECT DISTINCT x FROM (SELECT x, y FROM (SELECT x FROM @b GROUP BY x) g JOIN @a USING (x) GROUP BY x, y) t
-- Conditions that the engine would move too far.
SELECT a.y, b.z FROM @a LEFT JOIN @b ON y = z WHERE b.x + 0 IS DISTINCT FROM 1
SELECT s.seq FROM statements s LEFT JOIN statements t ON t.seq = s.seq + 2 WHERE coalesce(t.decision, 'deny') = 'deny'
SELECT * FROM (SELECT x, count(*) FROM @a GROUP BY ROLLUP (x)) t WHERE (SELECT count(*) FROM @b) > 9
SELECT * FROM (SELECT count(*) FROM @a) t WHERE (SELECT count(*) FROM @b) > 9
WITH t AS (SELECT x FROM @a ORDER BY y LIMIT 3) SELECT * FROM t WHERE (SELECT count(*) FROM @b) > 9 UNION ALL SELECT * FROM t
SELECT (SELECT count(*) FROM @b WHERE z <> y AND z NOT IN (0, NULL)) FROM (SELECT y FROM @a ORDER BY y LIMIT 3) t
SELECT (SELECT count(*) FROM @a, LATERAL (SELECT z + y) l) FROM @b
SELECT sum(n * y) FROM (SELECT y, row_number() OVER () AS n FROM (SELECT y FROM @a ORDER BY y) s) t
((SELECT y FROM @a ORDER BY y) OFFSET 1) LIMIT 2
-- The first rows of parts that each have a label.
SELECT 'b', x FROM (VALUES (1), (2)) t(x) UNION ALL SELECT 'a', x FROM (VALUES (3), (4)) t(x) ORDER BY 1, 2 LIMIT 1
SELECT 'a', x FROM (VALUES (3), (4)) t(x) UNION ALL SELECT 'b', x FROM (VALUES (1), (2)) t(x) ORDER BY 1, 2 LIMIT 1
SELECT x, y FROM @a WHERE x = 1 UNION ALL SELECT x, z FROM @b WHERE x = 4 ORDER BY 1 DESC, 2 LIMIT 1
SELECT 'statement', seq FROM statements UNION ALL SELECT 'session', seq FROM sessions ORDER BY 1, 2 DESC LIMIT 3
-- Comparisons of one column, written in different ways.
SELECT count(*) FROM statements WHERE decision = 'allow' AND 'allow' = decision
SELECT count(*) FROM statements WHERE "rows" >= 1 AND 1 < "rows"
SELECT count(*) FROM statements s JOIN sessions e USING (session_id, actor_user) WHERE s.actor_user = 'user:dana' AND 'user:dana' = e.actor_user
SELECT y FROM (SELECT 1 AS one, x, y FROM @a) t WHERE one = x AND x = 1
SELECT y FROM (SELECT NULL::int AS nothing, x, y FROM @a) t WHERE x > nothing AND x > 0
SELECT * FROM (SELECT j.p, count(*) OVER (PARTITION BY j.p ORDER BY j.p) FROM (SELECT b.p, nullif(a.p, 1) FROM (VALUES (NULL::int8, 2::int8)) a(p, q) RIGHT JOIN (VALUES (NULL::int8, 1::int8), (1::int8, NULL::int8), (2::int8, NULL::int8)) b(p, q) ON b.q >= a.p RIGHT JOIN (VALUES (1, 1::int8), (2, 2)) c(p, q) ON c.q = b.p AND c.q >= 1 AND 1 = c.q) j(p, q) WHERE CASE WHEN j.p IS NULL THEN 2 ELSE j.q END IN (0, 2)) t ORDER BY 1 NULLS FIRST, 2
SELECT x FROM (VALUES (0::float8), (1)) v(x) WHERE x = 0 AND x = '-0'::float8
SELECT 1>-1, 1>=-1, 1<>-1, 1>+1, 2*-1, 2/-1, 1<-+1, 1=-1, 1>-+-2, 8>>+1
-- Windows beside others that run the other way, and sorts by what runs.
SELECT array_agg(y) OVER (ORDER BY y), array_agg(y) OVER (ORDER BY y DESC) FROM @a
SELECT string_agg(w, ',') OVER (ORDER BY x), json_agg(x) OVER (ORDER BY x) FROM (SELECT * FROM @c ORDER BY x DESC) t
SELECT array_agg(y) OVER (ORDER BY y ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING) FROM (SELECT * FROM @a ORDER BY y DESC) t
SELECT row_number() OVER (PARTITION BY actor_user ORDER BY seq DESC), array_agg(seq) OVER (PARTITION BY actor_user ORDER BY seq) FROM sessions
SELECT max(y) OVER (ORDER BY y NULLS FIRST) FROM @a ORDER BY 1
SELECT min(y) OVER (ORDER BY y DESC) FROM @a ORDER BY 1 DESC NULLS LAST LIMIT 2
SELECT count(y) OVER (ORDER BY y ROWS 1 PRECEDING) FROM @a ORDER BY 1
SELECT y, sum(y) OVER (ROWS UNBOUNDED PRECEDING) FROM (SELECT y FROM @a ORDER BY y DESC) t
SELECT y, sum(y) OVER (ORDER BY y DESC) FROM @a LIMIT 3
-- `IN` as a value, with NULL on either side and with no rows.
SELECT y, x IN (SELECT x FROM @b), x NOT IN (SELECT x FROM @b WHERE x > 0), x IN (SELECT x FROM @b WHERE z < 0) FROM @a
SELECT x IN (SELECT x FROM @b WHERE x > 0), count(*) FILTER (WHERE y NOT IN (SELECT z FROM @b WHERE z > 5)) FROM @a GROUP BY 1
SELECT y FROM @a WHERE (x IN (SELECT x FROM @b)) NOT IN (SELECT x > 9 FROM @c WHERE x > 0)
SELECT count(*) FROM statements WHERE statement_id NOT IN (SELECT statement_id FROM access)
SELECT x FROM generate_series(1, 3) x WHERE x NOT IN (SELECT x FROM generate_series(1, 3) x WHERE x NOT IN (SELECT x FROM generate_series(1, 3) x WHERE x NOT IN (SELECT x FROM generate_series(1, 3) x WHERE x NOT IN (SELECT x FROM generate_series(1, 3) x WHERE x NOT IN (SELECT x FROM generate_series(1, 3) x WHERE x NOT IN (SELECT x FROM generate_series(1, 3) x WHERE x NOT IN (SELECT x FROM generate_series(1, 3) x WHERE x NOT IN (SELECT x FROM generate_series(1, 3) x WHERE x NOT IN (SELECT x FROM generate_series(1, 3) x WHERE x NOT IN (SELECT x FROM generate_series(1, 3) x WHERE x NOT IN (SELECT x FROM generate_series(1, 3) x WHERE x NOT IN (SELECT 1))))))))))))
-- Counts are of rows, not of what a condition lets the engine expect.
SELECT count(DISTINCT x), count(DISTINCT y) FROM @a WHERE x = 2 AND y = 10
SELECT count(DISTINCT p), count(DISTINCT q) FROM (SELECT min(x) AS p, max(x) AS q FROM @a WHERE x > y) t WHERE p = 1 AND q = 1
-- A sort above a subquery leaves it the rows that its OFFSET skips.
SELECT * FROM (SELECT 1::int8, q FROM (VALUES (3), (1), (0), (NULL), (3)) v (q) ORDER BY 1 DESC, 2 LIMIT 3 OFFSET 1) t ORDER BY 1 DESC NULLS LAST, 2
SELECT * FROM (SELECT x, y FROM @a ORDER BY x, y LIMIT 2 OFFSET 1) t ORDER BY x, y
SELECT x, row_number() OVER (ORDER BY x, y) FROM (SELECT x, y FROM @a ORDER BY x, y LIMIT 2 OFFSET 1) t ORDER BY 2
