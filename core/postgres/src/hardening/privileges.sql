WITH RECURSIVE limited AS ($role), checked AS ($checked), main AS ($main),
$role_dependence,
logins (oid, is_main) AS (
  SELECT oid, true FROM main UNION ALL SELECT oid, false FROM limited
), relations AS (
  SELECT c.oid, c.relowner, c.relrowsecurity, c.relforcerowsecurity,
    c.relkind OPERATOR(pg_catalog.=) 'S'::pg_catalog."char" AS is_sequence,
    c.relkind OPERATOR(pg_catalog.=) 'v'::pg_catalog."char" AS is_view
  FROM pg_catalog.pg_class AS c
  WHERE c.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
    AND c.relkind OPERATOR(pg_catalog.=) ANY ('{r,p,v,m,f,S}'::pg_catalog."char"[])
    AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"
    AND c.oid::pg_catalog.regclass::pg_catalog.text OPERATOR(pg_catalog.<>) ALL ('{writ.images,writ.samples}')
), held AS (
  SELECT c.oid AS relation, r.is_main, pg_catalog.json_build_object(
    'privileges', ARRAY(
      SELECT p FROM pg_catalog.unnest(CASE WHEN c.is_sequence THEN '{USAGE,SELECT,UPDATE}'::pg_catalog.text[]
        ELSE '{SELECT,INSERT,UPDATE,DELETE,TRUNCATE,REFERENCES,TRIGGER}'::pg_catalog.text[] END) AS p
      WHERE CASE WHEN c.is_sequence THEN pg_catalog.has_sequence_privilege(r.oid, c.oid, p)
        -- One column is enough to exceed a role's privileges, but not to justify a grant on the table.
        WHEN NOT r.is_main AND p OPERATOR(pg_catalog.=) ANY ('{INSERT,UPDATE,REFERENCES}'::pg_catalog.text[])
          THEN pg_catalog.has_any_column_privilege(r.oid, c.oid, p)
        ELSE pg_catalog.has_table_privilege(r.oid, c.oid, p) END),
    'columns', ARRAY(
      SELECT a.attname FROM pg_catalog.pg_attribute AS a
      WHERE NOT pg_catalog.has_table_privilege(r.oid, c.oid, 'SELECT') AND a.attrelid OPERATOR(pg_catalog.=) c.oid
        AND pg_catalog.has_column_privilege(r.oid, c.oid, a.attnum, 'SELECT'))) AS access
  FROM relations AS c, logins AS r
), policies AS (
  SELECT p.polrelid, p.polpermissive, p.polcmd,
    0::pg_catalog.oid OPERATOR(pg_catalog.=) ANY (p.polroles) AS is_public,
    EXISTS (SELECT FROM main AS m, pg_catalog.unnest(p.polroles) AS g
      WHERE CASE WHEN g OPERATOR(pg_catalog.=) 0::pg_catalog.oid THEN false ELSE pg_catalog.pg_has_role(m.oid, g, 'USAGE') END) AS names_main,
    EXISTS (SELECT FROM checked AS r WHERE r.oid OPERATOR(pg_catalog.=) ANY (p.polroles)) AS names_role,
    -- Printing the expressions would wait for locks, so their stored form is examined.
    COALESCE(p.polqual::pg_catalog.text OPERATOR(pg_catalog.~) $true, false)
      AND COALESCE(p.polwithcheck::pg_catalog.text OPERATOR(pg_catalog.~) $true, true) AS is_true,
    p.oid OPERATOR(pg_catalog.=) ANY (SELECT i.oid FROM role_inquiries AS i WHERE i.is_policy) AS asks_role
  FROM pg_catalog.pg_policy AS p
), other_rows AS (
  SELECT c.oid FROM relations AS c, main AS m
  WHERE c.relrowsecurity AND CASE
    WHEN m.rolsuper OR m.rolbypassrls OR (pg_catalog.pg_has_role(m.oid, c.relowner, 'USAGE') AND NOT c.relforcerowsecurity)
    -- The main login has every row, so the role needs a policy that gives it every row.
    THEN NOT EXISTS (SELECT FROM policies AS p WHERE p.polrelid OPERATOR(pg_catalog.=) c.oid AND (p.is_public OR p.names_role)
        AND p.polpermissive AND p.is_true AND p.polcmd OPERATOR(pg_catalog.=) '*'::pg_catalog."char")
      OR EXISTS (SELECT FROM policies AS p WHERE p.polrelid OPERATOR(pg_catalog.=) c.oid AND (p.is_public OR p.names_role)
        AND NOT p.polpermissive)
    -- The same policies must apply to both, and none may ask which role it is applied to.
    ELSE EXISTS (SELECT FROM policies AS p WHERE p.polrelid OPERATOR(pg_catalog.=) c.oid
      AND (((p.is_public OR p.names_role) OPERATOR(pg_catalog.<>) (p.is_public OR p.names_main))
        OR ((p.is_public OR p.names_role) AND p.asks_role))) END
  UNION ALL
  SELECT c.oid FROM relations AS c JOIN role_inquiries AS i ON i.oid OPERATOR(pg_catalog.=) c.oid
  WHERE c.is_view AND NOT i.is_policy
  UNION ALL
  -- A view has its owner's row security. The edge reads its definition, which has that of the role.
  SELECT v.oid FROM main AS m, relations AS t
  JOIN pg_catalog.pg_depend AS d ON d.refclassid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid AND d.refobjid OPERATOR(pg_catalog.=) t.oid
  JOIN pg_catalog.pg_rewrite AS w ON d.classid OPERATOR(pg_catalog.=) 2618::pg_catalog.oid AND w.oid OPERATOR(pg_catalog.=) d.objid
  JOIN pg_catalog.pg_class AS v ON v.oid OPERATOR(pg_catalog.=) w.ev_class AND v.relkind OPERATOR(pg_catalog.=) 'v'::pg_catalog."char"
  JOIN pg_catalog.pg_roles AS o ON o.oid OPERATOR(pg_catalog.=) v.relowner
  WHERE t.relrowsecurity
    AND (o.rolsuper OR o.rolbypassrls OR (pg_catalog.pg_has_role(o.oid, t.relowner, 'USAGE') AND NOT t.relforcerowsecurity))
      OPERATOR(pg_catalog.<>) (m.rolsuper OR m.rolbypassrls OR (pg_catalog.pg_has_role(m.oid, t.relowner, 'USAGE') AND NOT t.relforcerowsecurity))
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_options_to_table(v.reloptions) AS x
      WHERE CASE WHEN x.option_name OPERATOR(pg_catalog.=) 'security_invoker'::pg_catalog.text THEN x.option_value::pg_catalog.bool END)
), paths AS (
  -- A role that has no row here uses the server's default.
  SELECT DISTINCT ON (r.is_main) r.is_main, pg_catalog.translate(pg_catalog.substr(setting, 13), '" ', '') AS path
  FROM logins AS r, pg_catalog.pg_db_role_setting AS s, pg_catalog.pg_database AS d, pg_catalog.unnest(s.setconfig) AS setting
  WHERE d.datname OPERATOR(pg_catalog.=) pg_catalog.current_database() AND pg_catalog.starts_with(setting, 'search_path=')
    AND s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0::pg_catalog.oid, d.oid])
    AND s.setrole OPERATOR(pg_catalog.=) ANY (ARRAY[0::pg_catalog.oid, r.oid])
  ORDER BY r.is_main, s.setrole DESC, s.setdatabase DESC
), settings AS (
  SELECT DISTINCT ON (s.setrole, name) s.setrole, s.setdatabase, name, setting
  FROM pg_catalog.pg_db_role_setting AS s, pg_catalog.pg_database AS d,
    pg_catalog.unnest(s.setconfig) AS setting, pg_catalog.split_part(setting, '=', 1) AS name
  WHERE d.datname OPERATOR(pg_catalog.=) pg_catalog.current_database()
    AND s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0::pg_catalog.oid, d.oid])
    AND name OPERATOR(pg_catalog.<>) ALL ('{role,search_path,session_replication_role}'::pg_catalog.text[])
  ORDER BY s.setrole, name, s.setdatabase DESC
), $ownership, faults AS (
$faults
  UNION ALL
  SELECT 'no_login', r.rolname::pg_catalog.text FROM limited AS r
  WHERE NOT (r.rolcanlogin AND pg_catalog.has_database_privilege(r.oid, pg_catalog.current_database()::pg_catalog.text, 'CONNECT'))
  UNION ALL
  SELECT 'setting', s.name FROM settings AS s, main AS m, limited AS r
  WHERE s.setrole OPERATOR(pg_catalog.=) m.oid AND NOT EXISTS (
    SELECT FROM settings AS own WHERE own.setrole OPERATOR(pg_catalog.=) r.oid AND own.setting OPERATOR(pg_catalog.=) s.setting)
  UNION ALL
  SELECT 'extra_setting', own.name FROM settings AS own, main AS m, limited AS r
  WHERE own.setrole OPERATOR(pg_catalog.=) r.oid AND own.setdatabase OPERATOR(pg_catalog.<>) 0::pg_catalog.oid AND NOT EXISTS (
    SELECT FROM settings AS s WHERE s.setrole OPERATOR(pg_catalog.=) m.oid AND s.name OPERATOR(pg_catalog.=) own.name)
  UNION ALL
  SELECT 'search_path', wanted
  FROM limited, main AS m, COALESCE((SELECT path FROM paths WHERE NOT is_main), '$user,public') AS own,
    pg_catalog.replace(COALESCE((SELECT path FROM paths WHERE is_main), own), '$user', COALESCE(
      (SELECT n.nspname::pg_catalog.text FROM pg_catalog.pg_namespace AS n WHERE n.nspname OPERATOR(pg_catalog.=) m.rolname), '$user')) AS wanted
  WHERE wanted OPERATOR(pg_catalog.<>) own
  UNION ALL
  SELECT 'creates', n.nspname::pg_catalog.text FROM pg_catalog.pg_namespace AS n, limited AS r
  WHERE NOT pg_catalog.starts_with(n.nspname::pg_catalog.text, 'pg_') AND pg_catalog.has_schema_privilege(r.oid, n.oid, 'CREATE')
    AND n.nspname::pg_catalog.text OPERATOR(pg_catalog.<>) ALL ($schemas)
  UNION ALL
  SELECT 'security_definer', pg_catalog.format('%I.%I(%s)', n.nspname, f.proname, pg_catalog.pg_get_function_identity_arguments(f.oid))
  FROM pg_catalog.pg_proc AS f JOIN pg_catalog.pg_namespace AS n ON n.oid OPERATOR(pg_catalog.=) f.pronamespace, limited AS r
  -- A trigger function cannot be called, but a role can attach it to a temporary table.
  -- The functions that read row images check the privileges of the session's login.
  WHERE n.nspname OPERATOR(pg_catalog.<>) 'writ'::pg_catalog.name AND f.prosecdef AND f.prorettype OPERATOR(pg_catalog.<>) 3838::pg_catalog.oid
    AND pg_catalog.has_function_privilege(r.oid, f.oid, 'EXECUTE')
    -- An extension's function counts only if its privileges were changed after the installation.
    AND NOT EXISTS (SELECT FROM extension_members AS x
      LEFT JOIN pg_catalog.pg_init_privs AS i ON i.classoid OPERATOR(pg_catalog.=) x.classid AND i.objoid OPERATOR(pg_catalog.=) x.objid
      WHERE x.classid OPERATOR(pg_catalog.=) 1255::pg_catalog.oid AND x.objid OPERATOR(pg_catalog.=) f.oid
        AND COALESCE(f.proacl::pg_catalog.text, '') OPERATOR(pg_catalog.=) COALESCE(i.initprivs::pg_catalog.text, ''))
)
SELECT pg_catalog.json_build_object(
  'oid', (SELECT oid::pg_catalog.int8 FROM limited),
  'main_role', (SELECT rolname FROM main),
  'faults', ARRAY(SELECT pg_catalog.row_to_json(f) FROM faults AS f ORDER BY f.kind, f.object),
  'schemas', ARRAY(
    SELECT n.nspname FROM pg_catalog.pg_namespace AS n, main AS m
    WHERE NOT pg_catalog.starts_with(n.nspname::pg_catalog.text, 'pg_') AND pg_catalog.has_schema_privilege(m.oid, n.oid, 'USAGE')),
  'closed_schemas', ARRAY(
    SELECT n.nspname FROM pg_catalog.pg_namespace AS n, main AS m
    WHERE NOT pg_catalog.starts_with(n.nspname::pg_catalog.text, 'pg_') AND pg_catalog.has_schema_privilege(m.oid, n.oid, 'USAGE')
      AND NOT EXISTS (SELECT FROM limited AS r WHERE pg_catalog.has_schema_privilege(r.oid, n.oid, 'USAGE'))
      AND n.nspname OPERATOR(pg_catalog.<>) 'information_schema'::pg_catalog.name),
  'ownership_repairs', (SELECT COALESCE(pg_catalog.json_object_agg(oid, sql), '{}') FROM ownership_repairs),
  'owned_relations', ARRAY(
    SELECT c.oid::pg_catalog.int8 FROM relations AS c JOIN checked AS r ON r.oid OPERATOR(pg_catalog.=) c.relowner),
  'other_rows', ARRAY(SELECT oid::pg_catalog.int8 FROM other_rows),
  'extension_relations', ARRAY(
    SELECT x.objid::pg_catalog.int8 FROM extension_members AS x WHERE x.classid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid),
  'main_access', (SELECT COALESCE(pg_catalog.json_object_agg(relation, access), '{}') FROM held WHERE is_main),
  'role_access', (SELECT COALESCE(pg_catalog.json_object_agg(relation, access), '{}') FROM held WHERE NOT is_main)
)::pg_catalog.text AS privileges
