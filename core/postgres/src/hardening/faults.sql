SELECT 'attribute' AS kind, a.name AS object
FROM checked AS r, LATERAL (VALUES ('SUPERUSER', r.rolsuper), ('CREATEROLE', r.rolcreaterole), ('CREATEDB', r.rolcreatedb),
  ('REPLICATION', r.rolreplication), ('BYPASSRLS', r.rolbypassrls)) AS a (name, is_set)
WHERE a.is_set
UNION ALL
-- This setting turns off triggers and foreign keys. The set-up never copies it from the main login.
SELECT 'attribute', 'session_replication_role'
FROM pg_catalog.pg_db_role_setting AS s JOIN checked AS r ON r.oid OPERATOR(pg_catalog.=) s.setrole, pg_catalog.unnest(s.setconfig) AS setting
WHERE pg_catalog.starts_with(setting, 'session_replication_role=')
UNION ALL
-- pg_read_all_stats shows the state of other sessions, and no table's data.
SELECT 'member', pg_catalog.pg_get_userbyid(m.roleid)::pg_catalog.text
FROM pg_catalog.pg_auth_members AS m JOIN checked AS r ON r.oid OPERATOR(pg_catalog.=) m.member
WHERE pg_catalog.pg_get_userbyid(m.roleid) OPERATOR(pg_catalog.<>) 'pg_read_all_stats'::pg_catalog.name
  -- An extended role is a member of its base role and of the owners of its schemas, whose faults count too.
  AND NOT EXISTS (SELECT FROM checked AS base WHERE base.oid OPERATOR(pg_catalog.=) m.roleid)
  -- These roles select a cloud provider's login method. They are harmless while they have no privilege and no role.
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_roles AS g WHERE g.oid OPERATOR(pg_catalog.=) m.roleid
    AND g.rolname OPERATOR(pg_catalog.=) ANY ('{rds_iam,cloudsqliamserviceaccount,cloudsqliamuser}'::pg_catalog.name[])
    AND NOT (g.rolsuper OR g.rolcreaterole OR g.rolcreatedb OR g.rolreplication OR g.rolbypassrls)
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_auth_members AS above WHERE above.member OPERATOR(pg_catalog.=) g.oid)
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_shdepend AS d WHERE d.refobjid OPERATOR(pg_catalog.=) g.oid))
UNION ALL
SELECT 'owner', c.relname::pg_catalog.text
FROM pg_catalog.pg_class AS c JOIN checked AS r ON r.oid OPERATOR(pg_catalog.=) c.relowner
WHERE c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"
  AND c.relkind OPERATOR(pg_catalog.=) ANY ('{r,p,v,m,f,S}'::pg_catalog."char"[])
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_namespace AS n
    WHERE n.oid OPERATOR(pg_catalog.=) c.relnamespace AND n.nspname::pg_catalog.text OPERATOR(pg_catalog.=) ANY ($schemas))
UNION ALL
SELECT 'owner', n.nspname::pg_catalog.text
FROM pg_catalog.pg_namespace AS n JOIN checked AS r ON r.oid OPERATOR(pg_catalog.=) n.nspowner
UNION ALL
SELECT 'owner', d.datname::pg_catalog.text
FROM pg_catalog.pg_database AS d JOIN checked AS r ON r.oid OPERATOR(pg_catalog.=) d.datdba
UNION ALL
SELECT 'owner', f.proname::pg_catalog.text
FROM pg_catalog.pg_proc AS f JOIN checked AS r ON r.oid OPERATOR(pg_catalog.=) f.proowner
JOIN pg_catalog.pg_namespace AS n ON n.oid OPERATOR(pg_catalog.=) f.pronamespace
WHERE f.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid AND NOT pg_catalog.starts_with(n.nspname::pg_catalog.text, 'pg_temp_')
UNION ALL
SELECT DISTINCT 'reads_files', f.proname::pg_catalog.text FROM pg_catalog.pg_proc AS f, checked AS r
WHERE f.proname OPERATOR(pg_catalog.=) ANY ('{pg_read_file,pg_read_binary_file,lo_import,lo_export}'::pg_catalog.name[])
  AND f.proacl IS NOT NULL AND NOT r.rolsuper AND pg_catalog.has_function_privilege(r.oid, f.oid, 'EXECUTE')
UNION ALL
SELECT 'foreign', r.rolname::pg_catalog.text FROM checked AS r
WHERE COALESCE(pg_catalog.shobj_description(r.oid, 'pg_authid'), '') OPERATOR(pg_catalog.<>) $marker::pg_catalog.text
