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
  'roles', (
    SELECT COALESCE(json_object_agg(r.rolname, json_build_object(
      'is_own', shobj_description(r.oid, 'pg_authid') IS NOT DISTINCT FROM $marker,
      'is_connected', EXISTS (SELECT FROM pg_stat_activity WHERE usesysid = r.oid))), '{}')
    FROM pg_roles AS r WHERE starts_with(r.rolname::text, $prefix))
)::text
FROM main AS m
