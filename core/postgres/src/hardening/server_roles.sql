-- The session must have started with the main login's own search path, which `reset_val` still has.
WITH main AS ($main)
SELECT json_build_object(
  'main_role', m.rolname,
  'database', current_database(),
  'search_path', (
    SELECT CASE WHEN EXISTS (SELECT FROM pg_namespace WHERE nspname = m.rolname)
      THEN replace(reset_val, '"$user"', quote_ident(m.rolname::text)) ELSE reset_val END
    FROM pg_settings WHERE name = 'search_path'),
  'is_standby', pg_is_in_recovery(),
  'may_create_roles', (SELECT rolsuper OR rolcreaterole FROM pg_roles WHERE rolname = CURRENT_USER) AND NOT pg_is_in_recovery(),
  'may_grant', NOT EXISTS (
    SELECT FROM pg_class AS c
    WHERE c.oid >= 16384::oid AND c.relkind IN ('r', 'p', 'm', 'f') AND c.relpersistence <> 't'
      AND has_any_column_privilege(m.oid, c.oid, 'SELECT') AND NOT has_table_privilege('public', c.oid, 'SELECT')
      AND NOT has_any_column_privilege(m.oid, c.oid, 'SELECT WITH GRANT OPTION'))
    -- Since PostgreSQL 16, CREATEROLE is not enough to add members to a role that somebody else has created.
    AND NOT EXISTS (
      SELECT FROM pg_roles AS r
      WHERE current_setting('server_version_num')::int >= 160000 AND starts_with(r.rolname::text, $prefix)
        AND shobj_description(r.oid, 'pg_authid') = $marker AND NOT pg_has_role(m.oid, r.oid, 'MEMBER WITH ADMIN OPTION')),
  'roles', (
    SELECT COALESCE(json_object_agg(r.rolname, json_build_object(
      'is_own', shobj_description(r.oid, 'pg_authid') IS NOT DISTINCT FROM $marker,
      'is_connected', EXISTS (SELECT FROM pg_stat_activity WHERE usesysid = r.oid))), '{}')
    FROM pg_roles AS r WHERE starts_with(r.rolname::text, $prefix))
)::text
FROM main AS m
