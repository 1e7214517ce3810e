-- Arrays, with NULL in them and for them, and empty.
@lists = (VALUES (ARRAY[3, 1, 2, 1]), (ARRAY[1, NULL]), (ARRAY[5]), (ARRAY[]::int[]), (NULL)) v(x)
SELECT x, 1 = ANY (x) FROM @lists
SELECT x, 2 = ANY (x) FROM @lists
SELECT x, 2 <> ALL (x) FROM @lists
SELECT x, 2 > ANY (x) FROM @lists
SELECT x, 0 < ALL (x) FROM @lists
SELECT x, 1 <> ANY (x) FROM @lists
SELECT x, 5 = ALL (x) FROM @lists
SELECT x, NULL::int = ANY (x) FROM @lists
SELECT x, NOT 2 = SOME (x) FROM @lists
SELECT x, x[1] FROM @lists
SELECT x, x[0] FROM @lists
SELECT x, x[-1] FROM @lists
SELECT x, x[9] FROM @lists
SELECT x, x[NULL] FROM @lists
SELECT x, x[2:3] FROM @lists
SELECT x, x[:2] FROM @lists
SELECT x, x[2:] FROM @lists
SELECT x, x[-1:1] FROM @lists
SELECT x, x[3:1] FROM @lists
SELECT x, cardinality(x) FROM @lists
SELECT x, array_dims(x) FROM @lists
SELECT x, array_ndims(x) FROM @lists
SELECT x, unnest(x) FROM @lists
SELECT x, array_length(x, 1) FROM @lists
SELECT x, array_length(x, 2) FROM @lists
SELECT x, array_lower(x, 1) FROM @lists
SELECT x, array_lower(x, 2) FROM @lists
SELECT x, array_upper(x, 1) FROM @lists
SELECT x, array_upper(x, 2) FROM @lists
SELECT x, array_append(x, 1) FROM @lists
SELECT x, array_append(x, NULL) FROM @lists
SELECT x, array_position(x, 1) FROM @lists
SELECT x, array_position(x, NULL) FROM @lists
SELECT x, array_positions(x, 1) FROM @lists
SELECT x, array_positions(x, NULL) FROM @lists
SELECT x, array_remove(x, 1) FROM @lists
SELECT x, array_remove(x, NULL) FROM @lists
SELECT x, array_position(x, 1, 3) FROM @lists
SELECT x, array_prepend(0, x) FROM @lists
SELECT x, array_cat(x, ARRAY[9]) FROM @lists
SELECT x, array_cat(x, NULL) FROM @lists
SELECT x, array_replace(x, 1, 7) FROM @lists
SELECT x, array_replace(x, NULL, 0) FROM @lists
SELECT x, array_to_string(x, ',') FROM @lists
SELECT x, array_to_string(x, ',', '*') FROM @lists
SELECT x, x || 4 FROM @lists
SELECT x, x || x FROM @lists
SELECT x, x @> ARRAY[1] FROM @lists
SELECT x, x @> ARRAY[NULL::int] FROM @lists
SELECT x, x <@ ARRAY[1, 2, 3] FROM @lists
SELECT x, x && ARRAY[5, NULL] FROM @lists
SELECT x, x = ARRAY[1, NULL] FROM @lists
SELECT x, x < ARRAY[3] FROM @lists
SELECT x, x = '{}' FROM @lists
SELECT x, x::text FROM @lists
SELECT x, x::text[] FROM @lists
? SELECT x, generate_subscripts(x, 1) FROM @lists
SELECT ARRAY['a b', '', 'NULL', NULL, 'q"\', '{x,y}']
SELECT ARRAY[true, false]
SELECT unnest(ARRAY[1.5, 2])
SELECT ARRAY[timestamptz '2024-01-02']
SELECT ARRAY[date '2024-01-02']
SELECT '{a, "b c" ,NULL,"NULL"}'::text[]
SELECT '{1,2}'::int[]
SELECT '{}'::int[]
SELECT '{1,x}'::int[]
SELECT '{1'::int[]
? SELECT ARRAY[[1, 2], [3, 4]]
? SELECT '{{1,2},{3,4}}'::int[]
? SELECT cardinality(ARRAY[[1, 2], [3, 4]])
? SELECT (ARRAY[[1, 2], [3, 4]])[2][1]
? SELECT (ARRAY[[1, 2], [3, 4]])[2]
? SELECT unnest(ARRAY[[1, 2], [3, 4]])
? SELECT ARRAY[[1], [2, 3]]
? SELECT '[0:1]={1,2}'::int[]
? SELECT array_fill(0, ARRAY[2])
? SELECT trim_array(ARRAY[1, 2], 1)
SELECT string_to_array('a,b,,c', ',')
SELECT string_to_array('', ',')
SELECT string_to_array('abc', NULL)
SELECT string_to_array('abc', '')
SELECT string_to_array('a,b', ',', 'b')
SELECT string_to_array(NULL, ',')
SELECT string_to_table('a,b', ',')
SELECT (string_to_array('a:b', ':'))[2]
SELECT ARRAY(SELECT seq FROM sessions ORDER BY seq DESC)
SELECT ARRAY(SELECT seq FROM sessions WHERE false)
SELECT * FROM unnest(ARRAY['a', NULL])
SELECT * FROM unnest(ARRAY['b', 'a']) WITH ORDINALITY
SELECT * FROM unnest(ARRAY[1, 2], ARRAY['a']) u(n, t)
SELECT unnest(ARRAY[1, 2, 3]), unnest(ARRAY['a'])
SELECT generate_series(1, 3)
SELECT seq FROM statements WHERE decision = ANY ('{deny,mask}')
SELECT seq FROM statements WHERE sqlstate <> ALL (ARRAY['22012'])
SELECT seq FROM statements WHERE 'public.orders' = ANY (string_to_array(relations_read, ','))
SELECT seq FROM statements WHERE seq = ANY (SELECT seq FROM access)
SELECT seq FROM statements WHERE rows >= ALL (SELECT rows FROM statements)
SELECT r, count(*) FROM statements, unnest(string_to_array(relations_read, ',')) r GROUP BY r
SELECT x FROM @lists ORDER BY x
