@a = (VALUES (1, 10), (1, 20), (2, NULL), (0, 5), (NULL, 7), (3, 30)) a(x, y)
@b = (VALUES (1, 10), (3, 5), (3, NULL), (NULL, 7), (4, 40)) b(x, z)
@c = (VALUES (1, 'p'), (4, 'q'), (5, NULL), (NULL, 'r')) c(x, w)
-- The column that USING makes, beside those that it is made of.
SET TIME ZONE 'Europe/Berlin' ;; SELECT count(b.x) FROM (SELECT date '2026-01-02' x) a LEFT JOIN (SELECT timestamptz '2026-01-01 23:00Z' x) b USING (x)
SELECT pg_typeof(a.x)::text, pg_typeof(x)::text FROM (SELECT 1 x) a LEFT JOIN (SELECT 1::int8 x) b USING (x)
SELECT a.x, b.x, x FROM (SELECT interval '1 day' x) a RIGHT JOIN (SELECT interval '24 hours' x) b USING (x)
SELECT *, b.* FROM (VALUES (7, 1)) a(y, x) JOIN @b USING (x)
SELECT * FROM @a FULL JOIN @b USING (x) JOIN (VALUES (4)) d(k) ON k = x AND a.x IS NULL
SELECT j.*, j.x FROM (@a FULL JOIN @b USING (x)) j
SELECT * FROM (@a JOIN @b ON a.x = b.x) j(p, q)
SELECT * FROM @a JOIN LATERAL (SELECT y / 10 AS x) l USING (x)
SELECT * FROM @a NATURAL FULL JOIN (SELECT 1 AS k) d
SELECT x, count(*) FROM @a FULL JOIN @b USING (x) GROUP BY ROLLUP (x) HAVING x > 1 OR x IS NULL
SELECT * FROM @a JOIN @b USING (y)
SELECT * FROM @a JOIN @b USING (x, x)
SELECT * FROM @a CROSS JOIN @b JOIN @c USING (x)
WITH t AS (SELECT 1 x) SELECT x FROM t FULL JOIN t a USING (x) FULL JOIN t b USING (x) FULL JOIN t c USING (x) FULL JOIN t d USING (x) FULL JOIN t e USING (x) FULL JOIN t f USING (x) FULL JOIN t g USING (x) FULL JOIN t h USING (x) FULL JOIN t i USING (x) FULL JOIN t j USING (x) FULL JOIN t k USING (x)
-- The nearest of a name.
SELECT (SELECT max(x) FROM @a, @b) FROM @c
SELECT (SELECT max(k) FROM @a, LATERAL (SELECT x AS k) l) FROM @c
SELECT (SELECT y + max(z) FROM (VALUES (1, 2)) a(x, z)) FROM @a
SELECT (SELECT a.x + a FROM (SELECT 1 AS a) t) FROM @a
SELECT (SELECT public.sessions.seq FROM (SELECT -1 AS seq) sessions) FROM sessions
SELECT l.* FROM @a, LATERAL (SELECT a.*) l
SELECT * FROM @a, @a
WITH statements AS (SELECT seq + 1 AS seq FROM statements) SELECT min(s.seq), min(t.seq) FROM statements s, public.statements t
-- Items and columns of one name.
SELECT * FROM (SELECT x, coalesce(y, 0) AS y FROM @a ORDER BY y IS NULL DESC, a.y LIMIT 2) t
SELECT * FROM (SELECT -x AS x FROM @a ORDER BY a.x LIMIT 2) t
SELECT -x AS x FROM @a ORDER BY (x)
SELECT x % 2 AS x, count(*) FROM @a GROUP BY x HAVING x > 1
SELECT (SELECT y / 100 AS w FROM @a WHERE y > 0 GROUP BY w) FROM @c
SELECT * FROM (SELECT *, 1 AS x, a.* FROM @a, @b) t
SELECT x FROM (SELECT 1 x, 2 x) t
SELECT *, count(*) FROM @a GROUP BY ROLLUP (2, 1)
SELECT DISTINCT ON (2) * FROM @b ORDER BY 2, 1
SELECT * FROM (SELECT 1 AS "x:1", 2 AS x) t
SELECT * FROM (VALUES (1, 2, 3)) t(p, p)
SELECT * FROM (VALUES (1)) t(p, q)
WITH RECURSIVE t(n) AS (SELECT 1, 2 AS m UNION ALL SELECT n + 1, m FROM t WHERE n < 3) SELECT * FROM t
(SELECT x FROM @a) ORDER BY y
(SELECT x FROM @a ORDER BY y) LIMIT 3
SELECT x FROM @a ORDER BY 2
-- Whole rows.
SELECT x, key, value FROM @a, json_each_text(to_json(a))
SELECT row_to_json(a.*), to_jsonb(b), (SELECT to_json(a)) FROM @a LEFT JOIN @b USING (x)
SELECT e::text, value::text, e.value::text FROM json_array_elements('[1, 2]') e
SELECT g, i FROM generate_series(1, 2) g(i)
? SELECT a IS NULL FROM @a
-- Subqueries beside DISTINCT ON.
SELECT DISTINCT ON (x) x, (SELECT max(z) FROM @b WHERE b.x = a.x), y IN (SELECT z FROM @b) FROM @a ORDER BY x, y
SELECT DISTINCT ON (n) (SELECT count(*) FROM @b WHERE b.x = a.x) AS n, y FROM @a ORDER BY n, y
SELECT DISTINCT ON (x) EXISTS (SELECT FROM @b WHERE z > y) e FROM @a ORDER BY x, e DESC
SELECT DISTINCT ON (x, y) x, y FROM @a ORDER BY y, x
SELECT count(*) = count(DISTINCT r) FROM (SELECT DISTINCT ON (r) floor(random() * 50) r FROM generate_series(1, 1000)) t
-- Which query a clause or an aggregate belongs to.
? SELECT (SELECT count(a.x)) FROM @a
? SELECT (SELECT jsonb_agg(a)) FROM @a
SELECT (SELECT sum(z + y) FROM @b) FROM @a
SELECT (SELECT count(*) FROM (SELECT 99 x) z, (unnest(ARRAY[1]) g JOIN (SELECT 1) s ON x = 10) j) FROM (SELECT 10 x) a
SELECT * FROM @a, (@a JOIN LATERAL (SELECT 1 AS k) l ON true) j
(WITH w AS (SELECT 1) SELECT DISTINCT ON (x) x, y FROM @a) ORDER BY x, y DESC
(SELECT y FROM @a LIMIT 2) ORDER BY y
(SELECT x FROM @a ORDER BY y LIMIT 3) ORDER BY x
WITH sessions AS (SELECT -1 seq) SELECT (SELECT public.sessions.seq FROM sessions) FROM public.sessions
SELECT ARRAY(SELECT * FROM @a)
SELECT ARRAY(SELECT y FROM @a ORDER BY (1) DESC), ARRAY((SELECT y FROM @a) ORDER BY x, y), ARRAY(SELECT x FROM @a UNION SELECT z FROM @b ORDER BY x DESC)
SELECT ARRAY(SELECT z FROM @b WHERE b.x >= a.x ORDER BY abs(z - y), z LIMIT 2), ARRAY(SELECT DISTINCT b.x FROM @b WHERE b.x > a.x ORDER BY 1 DESC) FROM @a
SELECT 1 FROM @a GROUP BY ()
SELECT 1 FROM @a WHERE false GROUP BY ()
SELECT 1 FROM @a HAVING true
SELECT count(*) FROM @a JOIN @b
