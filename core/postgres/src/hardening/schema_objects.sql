-- The session's search path must be pg_catalog, so that the printed names have their schemas.
WITH RECURSIVE main AS ($main), base_roles AS ($base_roles),
$role_dependence,
policies AS (
  SELECT p.*, c.relnamespace, 0 = ANY (p.polroles) OR EXISTS (
      SELECT FROM main AS m, unnest(p.polroles) AS g WHERE CASE WHEN g <> 0 THEN pg_has_role(m.oid, g, 'USAGE') END) AS applies_to_main,
    NOT (m.rolsuper OR m.rolbypassrls OR (pg_has_role(m.oid, c.relowner, 'USAGE') AND NOT c.relforcerowsecurity)) AS is_enforced
  FROM pg_policy AS p JOIN pg_class AS c ON c.oid = p.polrelid, main AS m
  WHERE c.relrowsecurity
), role_tests AS (
  -- The trigger functions that test the role, in the body of `origin`. One that only records the role does not fail.
  SELECT t.oid, f.oid AS origin
  FROM pg_proc AS t, LATERAL (
      SELECT t.oid
      UNION
      SELECT d.origin FROM role_dependent AS d JOIN callable AS c ON c.oid = d.oid
      WHERE (d.by_session OR NOT t.prosecdef) AND strpos(lower(t.prosrc), lower(c.proname) || '(') > 0) AS used (oid)
    JOIN pg_proc AS f ON f.oid = used.oid,
    COALESCE(CASE WHEN f.prosecdef THEN 'session_user' END, '(current_user|current_role|session_user)') AS role_name
  WHERE t.oid >= 16384 AND t.prorettype = 'trigger'::regtype
    AND t.oid <> ALL (SELECT x.objid FROM extension_members AS x WHERE x.classid = 'pg_proc'::regclass)
    AND (f.prosrc ~* ('(?<![\w."''])' || role_name || '(::\w+)?\s*(=|<>|!=|!?~|\m(not|in|i?like|is)\M)')
      OR f.prosrc ~* ('(<>|!=|\mdistinct\s+from|\m(if|elsif|when|where|and|or|return|select)[\s(]+[\w."]+\s*=)\s*' || role_name || '\M')
      OR NOT f.prosecdef AND f.prosrc ~* '\m(pg_has_role|has_[a-z_]+_privilege)\s*\((\s*current_user\M|[^,]*,[^,()]*\))')
), inquiring_definitions (kind, oid, origin, schema, sql) AS (
  SELECT i.kind, i.oid, i.origin, f.pronamespace, rtrim(pg_get_functiondef(f.oid), E'\n')
  FROM (
    SELECT CASE WHEN is_policy THEN 'policy' ELSE 'view' END, oid, origin FROM role_inquiries
    UNION ALL
    SELECT 'trigger', oid, origin FROM role_tests) AS i (kind, oid, origin)
  JOIN pg_proc AS f ON f.oid = i.origin
  UNION ALL
  SELECT 'policy', p.oid, NULL, p.relnamespace, format('ALTER POLICY %I ON %s', p.polname, p.polrelid::regclass)
    || concat(' USING (' || pg_get_expr(p.polqual, p.polrelid) || ')', ' WITH CHECK (' || pg_get_expr(p.polwithcheck, p.polrelid) || ')')
  FROM role_inquiries AS i JOIN policies AS p ON p.oid = i.oid
  WHERE i.is_policy AND i.origin IS NULL
  UNION ALL
  SELECT 'view', c.oid, NULL, c.relnamespace, format('CREATE OR REPLACE VIEW %s%s AS%s', c.oid::regclass,
    ' WITH (' || array_to_string(c.reloptions, ', ') || ')', rtrim(pg_get_viewdef(c.oid), ';'))
  FROM role_inquiries AS i JOIN pg_class AS c ON c.oid = i.oid
  WHERE NOT i.is_policy AND i.origin IS NULL AND c.relkind = 'v'
), rewrites AS (
  -- Each of those definitions, with functions in place of the role's name.
  SELECT d.kind, d.oid, json_agg(json_build_object(
    'function', d.origin::regprocedure::text, 'schema', d.schema::regnamespace::text, 'sql', with_user) ORDER BY d.origin) AS list
  FROM inquiring_definitions AS d, replace(d.schema::regnamespace::text, '\', '\\') AS prefix,
    -- The server prints a policy or a view without comments, so a match outside quotes is followed only by complete pairs.
    COALESCE(CASE WHEN d.origin IS NULL THEN '(?=(?:[^''"]|''[^'']*''|"[^"]*")*$)' END, '') AS unquoted,
    regexp_replace(d.sql, '(?<![\w."''])current_(user|role)\M' || unquoted, prefix || '.writ_current_user()', 'gi') AS with_current,
    regexp_replace(with_current, '(?<![\w."''])session_user\M' || unquoted, prefix || '.writ_session_user()', 'gi') AS with_session,
    regexp_replace(with_session, '\m(pg_has_role|has_[a-z_]+_privilege)\s*\((?=[^,]*,[^,()]*\))' || unquoted,
      '\1(' || prefix || '.writ_current_user(), ', 'gi') AS with_user
  GROUP BY d.kind, d.oid
)
SELECT json_build_object(
  'names', (
    SELECT COALESCE(json_object_agg(c.oid, c.oid::regclass::text), '{}')
    FROM pg_class AS c WHERE c.oid >= 16384 AND c.relkind IN ('r', 'p', 'v', 'm', 'f')),
  'login_functions', (
    SELECT COALESCE(json_object_agg(f.oid::regprocedure::text, f.prosrc), '{}')
    FROM pg_proc AS f WHERE f.proname IN ('writ_current_user', 'writ_session_user')),
  'functions', (
    SELECT COALESCE(json_object_agg(f.oid, json_build_object(
      'signature', f.oid::regprocedure::text,
      'is_of_superuser', f.proowner <> m.oid AND (SELECT rolsuper FROM pg_roles WHERE oid = f.proowner),
      'is_denied', has_function_privilege(m.oid, f.oid, 'EXECUTE') AND NOT has_function_privilege('public', f.oid, 'EXECUTE')
        AND (SELECT count(*) < 2 FROM base_roles AS r WHERE has_function_privilege(r.oid, f.oid, 'EXECUTE')))), '{}')
    FROM pg_proc AS f, main AS m WHERE f.oid >= 16384),
  'triggers', ARRAY(
    SELECT json_build_object('name', t.tgname, 'table', t.tgrelid::int8, 'function', t.tgfoid::int8)
    FROM pg_trigger AS t WHERE NOT t.tgisinternal AND t.tgfoid::regproc::text NOT IN ('writ.capture', 'writ.mark_uncovered_writes') AND t.tgenabled IN ('O', 'A') AND t.tgparentid = 0
    ORDER BY t.tgfoid, t.tgrelid::regclass::text, t.tgname),
  'policies', ARRAY(
    SELECT json_build_object(
      'name', quote_ident(p.polname), 'table', p.polrelid::int8, 'is_permissive', p.polpermissive,
      'is_enforced', p.is_enforced, 'applies_to_main', p.applies_to_main, 'is_public', 0 = ANY (p.polroles),
      'roles', ARRAY(
        SELECT quote_ident(r.rolname) FROM pg_roles AS r
        WHERE r.oid = ANY (p.polroles) OR (0 = ANY (p.polroles) AND NOT starts_with(r.rolname, 'pg_')
          AND shobj_description(r.oid, 'pg_authid') IS DISTINCT FROM $marker AND (NOT r.rolsuper OR r.oid IN (SELECT oid FROM main))
          AND (has_any_column_privilege(r.oid, p.polrelid, 'SELECT, INSERT, UPDATE') OR has_table_privilege(r.oid, p.polrelid, 'DELETE')))
        ORDER BY 1),
      'calls', ARRAY(SELECT d.refobjid::int8 FROM pg_depend AS d
        WHERE d.classid = 'pg_policy'::regclass AND d.objid = p.oid AND d.refclassid = 'pg_proc'::regclass),
      'reads', ARRAY(SELECT json_build_array(a.attrelid::int8, a.attname)
        FROM pg_depend AS d JOIN pg_attribute AS a ON a.attrelid = d.refobjid AND a.attnum = d.refobjsubid
        WHERE d.classid = 'pg_policy'::regclass AND d.objid = p.oid AND d.refclassid = 'pg_class'::regclass),
      'rewrites', COALESCE((SELECT list FROM rewrites AS w WHERE w.kind = 'policy' AND w.oid = p.oid), '[]'))
    FROM policies AS p ORDER BY p.polrelid::regclass::text, p.polname),
  'view_rewrites', (SELECT COALESCE(json_object_agg(oid, list), '{}') FROM rewrites WHERE kind = 'view'),
  'trigger_rewrites', (SELECT COALESCE(json_object_agg(oid, list), '{}') FROM rewrites WHERE kind = 'trigger')
)::text
