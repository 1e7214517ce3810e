-- The shape of queries: names, order, joins, subqueries and precedence.
@a = (VALUES (1), (1), (1), (2), (0), (NULL)) a(x)
@b = (VALUES (1), (3), (NULL)) b(x)
TABLE sessions
VALUES (1, 'a'), (2.5, NULL)
WITH t(n) AS (SELECT seq FROM sessions) SELECT * FROM t, t u WHERE t.n < u.n
WITH t(n) AS MATERIALIZED (SELECT seq FROM sessions) SELECT * FROM t, t u WHERE t.n < u.n
WITH RECURSIVE t(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM t WHERE n < 5) SELECT * FROM t
WITH RECURSIVE t(n) AS (SELECT 1 UNION SELECT (n + 1) % 3 FROM t) SELECT * FROM t
WITH statements AS (SELECT 1 AS a) SELECT * FROM statements
(SELECT x FROM @a ORDER BY x LIMIT 1) UNION ALL (SELECT 9) ORDER BY 1 DESC
SELECT * FROM statements
SELECT * FROM access
SELECT * FROM public.sessions
SELECT * FROM nowhere
SELECT 1, 1
SELECT 1 AS a, 2 AS a
SELECT seq, seq, * FROM sessions
SELECT count(*), count(*), count(rows) FROM statements
SELECT seq::text FROM statements s
SELECT (seq) FROM statements s
SELECT s.seq FROM statements s
SELECT SEQ AS Big FROM statements s
SELECT seq AS "Big" FROM statements s
SELECT seq + 1 FROM statements s
SELECT coalesce(rows, 0) FROM statements s
SELECT CASE WHEN true THEN 1 END FROM statements s
SELECT CASE WHEN false THEN 1 ELSE seq END FROM statements s
SELECT (SELECT max(seq) FROM access) FROM statements s
SELECT EXISTS (SELECT 1) FROM statements s
SELECT CAST(seq + 1 AS bigint) FROM statements s
SELECT pg_catalog.lower(decision) FROM statements s
SELECT nothing FROM statements s
SELECT nothing(1) FROM statements s
SELECT NULL
SELECT true
? SELECT FROM sessions
? SELECT ROW(1, 'a b', NULL)
? SELECT pg_typeof(1)::text
? SELECT num_nulls(1, NULL)
SELECT 1 AS aaaaaaaaaabbbbbbbbbbccccccccccddddddddddeeeeeeeeeeffffffffffgggggggggg
SELECT x FROM @a ORDER BY x
SELECT x FROM @a ORDER BY x DESC
SELECT x FROM @a ORDER BY 1 NULLS FIRST
SELECT x FROM @a ORDER BY -x
SELECT x FROM @a ORDER BY 2
SELECT x FROM @a ORDER BY x LIMIT 2 OFFSET 2
SELECT x FROM @a ORDER BY x LIMIT ALL
SELECT x FROM @a ORDER BY x LIMIT NULL
SELECT x FROM @a ORDER BY x LIMIT -1
SELECT x FROM @a ORDER BY x OFFSET -1
SELECT x FROM @a ORDER BY x LIMIT 1 + 1
SELECT x FROM @a ORDER BY x FETCH FIRST 2 ROWS ONLY
(SELECT x FROM @a ORDER BY x LIMIT 1) FETCH FIRST 2 ROWS ONLY
SELECT x FROM @a ORDER BY x OFFSET 1 ROW FETCH NEXT ROW ONLY
? SELECT x FROM @a ORDER BY x FETCH FIRST 2 ROWS WITH TIES
? SELECT x FROM @a ORDER BY x USING >
? SELECT x FROM @a ORDER BY x LIMIT (SELECT 2)
? SELECT x FROM @a ORDER BY x LIMIT 1.5
SELECT -x AS x FROM @a ORDER BY x
SELECT -x AS x FROM @a ORDER BY x + 0
SELECT -x AS x FROM @a ORDER BY a.x
SELECT x::text FROM (VALUES (9), (10)) v(x) ORDER BY x
SELECT count(*) FROM statements GROUP BY decision ORDER BY count
SELECT DISTINCT statement_text FROM statements ORDER BY 1
SELECT DISTINCT ON (actor_user) actor_user, seq FROM statements ORDER BY actor_user, seq DESC
SELECT DISTINCT ON (1) actor_user, seq FROM statements ORDER BY actor_user, seq DESC
SELECT x FROM @a UNION SELECT x FROM @b
SELECT x FROM @a UNION ALL SELECT x FROM @b
SELECT x FROM @a INTERSECT SELECT x FROM @b
SELECT x FROM @a INTERSECT ALL SELECT x FROM @b
SELECT x FROM @a EXCEPT SELECT x FROM @b
SELECT x FROM @a EXCEPT ALL SELECT x FROM @b
SELECT 1 UNION SELECT 2.5
SELECT 1 UNION SELECT '2'
SELECT 1 UNION SELECT NULL
SELECT 1 UNION SELECT 2 INTERSECT SELECT 3
SELECT * FROM @a JOIN @b USING (x)
SELECT * FROM @a JOIN @b ON a.x = b.x AND b.x > 0
SELECT * FROM @a LEFT JOIN @b USING (x)
SELECT * FROM @a LEFT JOIN @b ON a.x = b.x AND b.x > 0
SELECT * FROM @a RIGHT JOIN @b USING (x)
SELECT * FROM @a RIGHT JOIN @b ON a.x = b.x AND b.x > 0
SELECT * FROM @a FULL JOIN @b USING (x)
SELECT * FROM @a FULL JOIN @b ON a.x = b.x AND b.x > 0
SELECT * FROM @a NATURAL JOIN @b
SELECT * FROM @a CROSS JOIN @b
SELECT * FROM @a LEFT JOIN @b ON a.x < b.x
SELECT * FROM @a LEFT JOIN @b ON a.x IS NOT DISTINCT FROM b.x
SELECT * FROM sessions JOIN statements USING (session_id)
SELECT * FROM @a, LATERAL (SELECT a.x + 1 AS y) l
SELECT * FROM @a, LATERAL generate_series(1, a.x) g
SELECT s.seq, l.seq FROM sessions s LEFT JOIN LATERAL (SELECT seq FROM statements t WHERE t.session_id = s.session_id ORDER BY seq DESC LIMIT 1) l ON true
SELECT x FROM @a WHERE x IN (SELECT x FROM @b)
SELECT x FROM @a WHERE x IN (SELECT x FROM @b WHERE x > 0)
SELECT x FROM @a WHERE x IN (SELECT x FROM @b WHERE false)
SELECT x FROM @a WHERE x NOT IN (SELECT x FROM @b)
SELECT x FROM @a WHERE x NOT IN (SELECT x FROM @b WHERE x > 0)
SELECT x FROM @a WHERE x NOT IN (SELECT x FROM @b WHERE false)
SELECT x FROM @a WHERE x > ANY (SELECT x FROM @b)
SELECT x FROM @a WHERE x > ANY (SELECT x FROM @b WHERE x > 0)
SELECT x FROM @a WHERE x > ANY (SELECT x FROM @b WHERE false)
SELECT x FROM @a WHERE x <> ALL (SELECT x FROM @b)
SELECT x FROM @a WHERE x <> ALL (SELECT x FROM @b WHERE x > 0)
SELECT x FROM @a WHERE x <> ALL (SELECT x FROM @b WHERE false)
SELECT x, x IN (SELECT x FROM @b) FROM @a
SELECT x, x IN (1, NULL) FROM @a
SELECT x, x NOT IN (SELECT x FROM @b) FROM @a
SELECT x, x NOT IN (1, NULL) FROM @a
SELECT x FROM @a WHERE EXISTS (SELECT 1 FROM @b WHERE b.x = a.x)
SELECT x FROM @a WHERE EXISTS (SELECT FROM @b WHERE b.x = a.x)
SELECT x FROM @a WHERE NOT EXISTS (SELECT 1 FROM @b WHERE b.x = a.x)
SELECT x FROM @a WHERE NOT EXISTS (SELECT FROM @b WHERE b.x = a.x)
SELECT x, (SELECT count(*) FROM @b WHERE b.x = a.x) FROM @a
SELECT x, (SELECT max(x) FROM @b WHERE b.x > a.x) FROM @a
SELECT x, (SELECT x FROM @b WHERE b.x = a.x) FROM @a
SELECT x, (SELECT x FROM @b) FROM @a
SELECT x, (SELECT x FROM @b WHERE b.x >= a.x ORDER BY x LIMIT 1) FROM @a
SELECT x FROM @b WHERE (SELECT x FROM @a WHERE a.x = b.x) = 1
SELECT seq FROM statements WHERE (actor_user, seq) IN (SELECT actor_user, max(seq) FROM statements GROUP BY 1)
SELECT x, CASE WHEN x = 0 THEN 0 ELSE 10 / x END FROM @a
SELECT x, x = 0 OR 10 / x > 5 FROM @a
SELECT x, x <> 0 AND 10 / x > 5 FROM @a
SELECT x, coalesce(1, 10 / x) FROM @a
SELECT x, CASE x WHEN NULL THEN 'n' WHEN 1 THEN 'one' END FROM @a
SELECT x, x IS DISTINCT FROM 1 AND x > 0 FROM @a
SELECT x, x > 1 IS TRUE FROM @a
SELECT x, x > 1 IS NOT FALSE FROM @a
SELECT x, x > 1 IS UNKNOWN FROM @a
SELECT x, x > 1 IS NULL FROM @a
SELECT x, x ISNULL FROM @a
SELECT x, x NOTNULL FROM @a
SELECT x, x NOT BETWEEN 1 AND 2 FROM @a
? SELECT x, x BETWEEN SYMMETRIC 2 AND 1 FROM @a
SELECT x, x BETWEEN 1 AND NULL FROM @a
SELECT x, (x, 1) = (1, 1) FROM @a
SELECT x, (x, 1) < (1, 2) FROM @a
SELECT x, (x, 1) <> (1, NULL) FROM @a
SELECT x, (x, 1) >= (1, NULL) FROM @a
SELECT x, (x, 1) IN ((1, 1), (2, 2)) FROM @a
SELECT x, (x, 1) IS NOT NULL FROM @a
SELECT x, x = '1' FROM @a
SELECT x, x = 'a' FROM @a
SELECT x, x = '1.5' FROM @a
SELECT x, x + '1' FROM @a
SELECT x, x IN ('1', '02') FROM @a
SELECT x, x < '10' FROM @a
SELECT x, coalesce(x, '5') FROM @a
SELECT x, coalesce(x, 0.5) FROM @a
SELECT x, greatest(x, '10', 9) FROM @a
SELECT x, x * 0 FROM @a
SELECT x, x = x FROM @a
SELECT -2 ^ 2
SELECT 2 ^ 3 ^ 2
SELECT 2 * 3 ^ 2
SELECT 'a' || 1 + 2
SELECT 1 | 2 & 4
SELECT 1 << 2 + 1
SELECT NOT 1 = 2
SELECT 'a' || 'b' LIKE 'a' || '%'
? SELECT 'ab' ~ 'a' || 'c'
SELECT 7 - 2 - 1 % 2
SELECT 1<-1
SELECT NULL AND false
SELECT NULL OR true
SELECT NULL = NULL
SELECT seq FROM statements WHERE cancelled = 'f'
SELECT seq FROM statements WHERE time > '2020-01-01'
SELECT seq FROM statements WHERE time > 'nonsense'
SELECT seq FROM statements WHERE rows > '2'
SELECT seq FROM statements WHERE NOT rewritten
SELECT seq FROM statements WHERE NULL
SELECT false AND 1 IS NOT DISTINCT FROM 2 OR 'a' IS DISTINCT FROM NULL AND true
SELECT NOT 1 IS DISTINCT FROM 2 AND false, NOT 1 IS DISTINCT FROM 2 OR true
