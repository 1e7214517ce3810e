-- This runs in a client's session, so every function, operator and type is qualified.
WITH restricted AS (
  SELECT * FROM pg_catalog.pg_roles AS r WHERE r.rolname OPERATOR(pg_catalog.=) '$role'::pg_catalog.name
), relations AS (
  SELECT c.oid, c.relnamespace, pg_catalog.format('%I.%I', n.nspname, c.relname) AS name
  FROM pg_catalog.pg_class AS c
  JOIN pg_catalog.pg_namespace AS n ON n.oid OPERATOR(pg_catalog.=) c.relnamespace
  WHERE c.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
    AND c.relkind OPERATOR(pg_catalog.=) ANY ('{r,p,v,m,f}'::pg_catalog."char"[])
    AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"
), columns AS (
  SELECT pg_catalog.format('%s.%I', c.name, a.attname) AS name, p.wanted,
    pg_catalog.has_column_privilege(r.oid, c.oid, a.attnum, 'SELECT') AS granted,
    pg_catalog.has_schema_privilege(r.oid, c.relnamespace, 'USAGE') AS reachable
  FROM ROWS FROM (
    pg_catalog.unnest('{$relations}'::pg_catalog.oid[]),
    pg_catalog.unnest('{$numbers}'::pg_catalog.int2[]),
    pg_catalog.unnest('{$wanted}'::pg_catalog.bool[])) AS p (relation, number, wanted)
  JOIN relations AS c ON c.oid OPERATOR(pg_catalog.=) p.relation
  JOIN pg_catalog.pg_attribute AS a ON a.attrelid OPERATOR(pg_catalog.=) p.relation
    AND a.attnum OPERATOR(pg_catalog.=) p.number
  CROSS JOIN restricted AS r
)
SELECT 'no_role' AS problem, '$role' AS object WHERE NOT EXISTS (SELECT FROM restricted)
UNION ALL
SELECT 'no_login', '$role' FROM restricted AS r
WHERE NOT (r.rolcanlogin AND pg_catalog.has_database_privilege(r.oid, pg_catalog.current_database()::pg_catalog.text, 'CONNECT'))
UNION ALL
SELECT 'attribute', a.name
FROM restricted AS r, LATERAL (VALUES ('SUPERUSER', r.rolsuper), ('CREATEROLE', r.rolcreaterole), ('CREATEDB', r.rolcreatedb),
  ('REPLICATION', r.rolreplication), ('BYPASSRLS', r.rolbypassrls)) AS a (name, is_set)
WHERE a.is_set
UNION ALL
SELECT 'member', pg_catalog.pg_get_userbyid(m.roleid)::pg_catalog.text
FROM pg_catalog.pg_auth_members AS m JOIN restricted AS r ON r.oid OPERATOR(pg_catalog.=) m.member
UNION ALL
SELECT 'reads_masked', c.name FROM columns AS c WHERE c.granted AND NOT c.wanted
UNION ALL
SELECT 'writes', c.name FROM relations AS c, restricted AS r
WHERE pg_catalog.has_any_column_privilege(r.oid, c.oid, 'INSERT, UPDATE, REFERENCES')
  OR pg_catalog.has_table_privilege(r.oid, c.oid, 'DELETE, TRUNCATE, TRIGGER')
UNION ALL
SELECT 'security_definer', pg_catalog.format('%I.%I(%s)', n.nspname, f.proname, pg_catalog.pg_get_function_identity_arguments(f.oid))
FROM pg_catalog.pg_proc AS f
JOIN pg_catalog.pg_namespace AS n ON n.oid OPERATOR(pg_catalog.=) f.pronamespace
CROSS JOIN restricted AS r
-- A trigger function cannot be called.
WHERE f.prosecdef AND f.prorettype OPERATOR(pg_catalog.<>) ALL ('{2279,3838}'::pg_catalog.oid[])
  AND pg_catalog.has_function_privilege(r.oid, f.oid, 'EXECUTE')
UNION ALL
SELECT 'not_granted', c.name FROM columns AS c WHERE c.wanted AND NOT (c.granted AND c.reachable)
