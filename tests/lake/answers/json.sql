-- JSON, as it is in bind_values, facts and the control plane's events.
@documents = (VALUES ('{"a": 1, "b": {"c": [1, "x", null]}, "s": "q\"\u00fc"}'), ('{"s":"","a":null,"b":{"z":1.50,"c":true}}'), ('[1, "a", {"a": 2}]'), ('"a"'), ('null'), (NULL)) v(x)
SELECT x, x::json -> 'a' FROM @documents
SELECT x, x::json ->> 'a' FROM @documents
SELECT x, x::json -> 'b' FROM @documents
SELECT x, x::json ->> 'b' FROM @documents
SELECT x, x::json -> 's' FROM @documents
SELECT x, x::json ->> 's' FROM @documents
SELECT x, x::json -> 1 FROM @documents
SELECT x, x::json ->> -1 FROM @documents
SELECT x, x::json -> 'b' -> 'c' ->> 1 FROM @documents
SELECT x, x::json #> '{b,c}' FROM @documents
SELECT x, x::json #>> '{b,c,1}' FROM @documents
SELECT x, x::jsonb -> 'a' FROM @documents
SELECT x, x::jsonb ->> 'a' FROM @documents
SELECT x, x::jsonb -> 'b' FROM @documents
SELECT x, x::jsonb ->> 'b' FROM @documents
SELECT x, x::jsonb -> 's' FROM @documents
SELECT x, x::jsonb ->> 's' FROM @documents
SELECT x, x::jsonb -> 1 FROM @documents
SELECT x, x::jsonb ->> -1 FROM @documents
SELECT x, x::jsonb -> 'b' -> 'c' ->> 1 FROM @documents
SELECT x, x::jsonb #> '{b,c}' FROM @documents
SELECT x, x::jsonb #>> '{b,c,1}' FROM @documents
SELECT x, x::json FROM @documents
SELECT x, x::jsonb FROM @documents
SELECT x, x::jsonb @> '{"a": 1}' FROM @documents
SELECT x, x::jsonb <@ '[1, "a", 3, {"a": 2}]' FROM @documents
SELECT x, x::jsonb ? 'a' FROM @documents
SELECT x, x::jsonb ?| ARRAY['s', 'z'] FROM @documents
SELECT x, x::jsonb ?& ARRAY['a', 'b'] FROM @documents
SELECT x, x::jsonb = '"a"' FROM @documents
SELECT x, (x::json ->> 'a')::int + 1 FROM @documents
SELECT x, x::json ->> 'a' IS NULL FROM @documents
SELECT x, x::json ->> 'a' = '1' FROM @documents
SELECT x, json_typeof(x::json) FROM @documents
SELECT x, jsonb_typeof(x::jsonb) FROM @documents
SELECT x, json_extract_path(x::json, 'b', 'c') FROM @documents
SELECT x, json_extract_path_text(x::json, 'b', 'c') FROM @documents
SELECT x, jsonb_extract_path_text(x::jsonb, 's') FROM @documents
SELECT x, json_array_length(x::json) FROM @documents
SELECT x, jsonb_pretty(x::jsonb) FROM @documents
SELECT x, jsonb_strip_nulls(x::jsonb) FROM @documents
SELECT x, x::jsonb || '{"n": 1}' FROM @documents
? SELECT x, x::jsonb @? '$.a' FROM @documents
SELECT x, (x::jsonb)['a'] FROM @documents
SELECT x, to_json(x) FROM @documents
SELECT x, to_jsonb(x) FROM @documents
SELECT '{bad'::json
SELECT '{bad'::jsonb
SELECT '{"a":1,"a":2}'::json ->> 'a'
SELECT '{"a":1,"a":2}'::jsonb ->> 'a'
SELECT json_array_length('[1, [2, 3]]')
SELECT jsonb_array_length('[1, [2, 3]]')
SELECT * FROM json_array_elements('[1, "a", null, {"b":2}]')
SELECT * FROM json_array_elements_text('[1, "a", null, {"b":2}]')
SELECT * FROM jsonb_array_elements('[1, "a", null, {"b":2}]')
SELECT * FROM jsonb_array_elements_text('[1, "a", null, {"b":2}]')
SELECT * FROM json_each('{"bb": "x", "c": [1,2]}')
SELECT * FROM json_each_text('{"bb": "x", "c": [1,2]}')
SELECT * FROM json_object_keys('{"bb": "x", "c": [1,2]}')
SELECT * FROM jsonb_each('{"bb": "x", "c": [1,2]}')
SELECT * FROM jsonb_each_text('{"bb": "x", "c": [1,2]}')
SELECT * FROM jsonb_object_keys('{"bb": "x", "c": [1,2]}')
SELECT json_build_object('bb', 1, 'a', 'x"', 'c', NULL, 'd', true)
SELECT jsonb_build_object('bb', 1, 'a', 'x"', 'c', NULL, 'd', true)
SELECT json_build_object('a')
SELECT json_build_object(NULL, 1)
SELECT json_build_object('t', timestamptz '2024-01-02', 'l', ARRAY[1, 2], 'o', json_build_object('n', 1.50))
SELECT json_build_object()
SELECT json_build_array(1, 'a', NULL)
SELECT jsonb_build_array(1, 'a', NULL)
SELECT json_agg(actor_user ORDER BY seq) FROM sessions
SELECT jsonb_agg(actor_user ORDER BY seq) FROM sessions
SELECT json_object_agg(k, n ORDER BY k) FROM (VALUES ('a', 1), ('b', NULL)) v(k, n)
SELECT jsonb_object_agg(k, n ORDER BY k) FROM (VALUES ('a', 1), ('b', NULL)) v(k, n)
SELECT row_to_json(t) FROM (SELECT seq, time, sqlstate FROM statements) t
SELECT array_to_json(ARRAY[1, NULL])
? SELECT jsonb_set('{"a": 1}', '{a}', '2')
? SELECT jsonb_path_query('{"a": [1, 2]}', '$.a[*]')
SELECT '{"a": 1}'::jsonb - 'a'
SELECT seq, bind_values::json ->> 0 FROM statements WHERE bind_values LIKE '[%'
SELECT seq, e FROM statements, json_array_elements_text(bind_values::json) e WHERE bind_values LIKE '[%'
SELECT jsonb_exists('{"a": 1}', 'a'), jsonb_exists_all('{"a": 1}', '{a,b}'), jsonb_exists_any('["a", 1]', '{a,b}')
SELECT jsonb_extract_path('{"a": [{"c":1,"b":2}]}', 'a', '0')
