-- The catalog's views, with the columns that tools ask for. A name with () is a function that gives a table; its arguments are not read.
--- pg_catalog.pg_database
SELECT 5 AS oid, current_database() AS datname, 10 AS datdba, 6 AS encoding, 'c' AS datlocprovider, false AS datistemplate, true AS datallowconn,
  false AS dathasloginevt, -1 AS datconnlimit, 0 AS datfrozenxid, 0 AS datminmxid, 1663 AS dattablespace, 'C' AS datcollate, 'C.UTF-8' AS datctype,
  NULL::text AS datlocale, NULL::text AS daticulocale, NULL::text AS daticurules, NULL::text AS datcollversion, NULL::text[] AS datacl
--- pg_catalog.pg_roles
SELECT rolname, false AS rolsuper, true AS rolinherit, false AS rolcreaterole, false AS rolcreatedb, rolcanlogin, false AS rolreplication,
  -1 AS rolconnlimit, '********' AS rolpassword, NULL::timestamptz AS rolvaliduntil, false AS rolbypassrls, NULL::text[] AS rolconfig, oid
FROM (VALUES (10, pg_get_userbyid(10), false), (16383, current_user, true)) r (oid, rolname, rolcanlogin)
--- pg_catalog.pg_user
SELECT rolname AS usename, oid AS usesysid, rolcreatedb AS usecreatedb, rolsuper AS usesuper, rolreplication AS userepl, rolbypassrls AS usebypassrls,
  rolpassword AS passwd, rolvaliduntil AS valuntil, rolconfig AS useconfig
FROM pg_roles WHERE rolcanlogin
--- pg_catalog.pg_settings
SELECT name, current_setting(name) AS setting, NULL::text AS unit, 'Sessions' AS category, NULL::text AS short_desc, NULL::text AS extra_desc,
  'user' AS context, 'string' AS vartype, 'session' AS source, NULL::text AS min_val, NULL::text AS max_val, NULL::text[] AS enumvals,
  NULL::text AS boot_val, NULL::text AS reset_val, NULL::text AS sourcefile, NULL::int AS sourceline, false AS pending_restart
FROM unnest(pg_setting_names()) s (name)
--- pg_catalog.pg_tables
SELECT nspname AS schemaname, relname AS tablename, pg_get_userbyid(relowner) AS tableowner, NULL::text AS tablespace, relhasindex AS hasindexes,
  relhasrules AS hasrules, relhastriggers AS hastriggers, relrowsecurity AS rowsecurity
FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'r'
--- pg_catalog.pg_views
SELECT nspname AS schemaname, relname AS viewname, pg_get_userbyid(relowner) AS viewowner, NULL::text AS definition
FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'v'
--- pg_catalog.pg_indexes
SELECT nspname AS schemaname, t.relname AS tablename, i.relname AS indexname, NULL::text AS tablespace, pg_get_indexdef(i.oid) AS indexdef
FROM pg_index JOIN pg_class t ON t.oid = indrelid JOIN pg_class i ON i.oid = indexrelid JOIN pg_namespace n ON n.oid = t.relnamespace
--- pg_catalog.pg_stat_user_tables
SELECT c.oid AS relid, nspname AS schemaname, relname, NULL::bigint AS seq_scan, NULL::bigint AS idx_scan, NULL::bigint AS n_live_tup,
  NULL::bigint AS n_dead_tup, NULL::timestamptz AS last_vacuum, NULL::timestamptz AS last_analyze
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'r' AND nspname = 'public'
--- pg_catalog.pg_matviews
SELECT '' AS schemaname, '' AS matviewname, '' AS matviewowner, '' AS tablespace, false AS hasindexes, false AS ispopulated, '' AS definition WHERE false
--- pg_catalog.pg_policies
SELECT '' AS schemaname, '' AS tablename, '' AS policyname, '' AS permissive, '{}'::text[] AS roles, '' AS cmd, '' AS qual, '' AS with_check WHERE false
--- pg_catalog.pg_user_mappings
SELECT 0 AS umid, 0 AS srvid, '' AS srvname, 0 AS umuser, '' AS usename, '{}'::text[] AS umoptions WHERE false
--- pg_catalog.pg_parameter_acl
SELECT 0 AS oid, '' AS parname, '{}'::text[] AS paracl WHERE false
--- pg_catalog.pg_cursors
SELECT '' AS name, '' AS statement, false AS is_holdable, false AS is_binary, false AS is_scrollable, now() AS creation_time WHERE false
--- pg_catalog.pg_get_keywords()
SELECT * FROM pg_catalog.pg_get_keywords
--- pg_catalog.pg_options_to_table()
SELECT '' AS option_name, '' AS option_value WHERE false
--- pg_catalog.pg_partition_tree()
SELECT 0 AS relid, 0 AS parentrelid, false AS isleaf, 0 AS level WHERE false
--- information_schema.schemata
SELECT current_database() AS catalog_name, nspname AS schema_name, pg_get_userbyid(nspowner) AS schema_owner FROM pg_namespace WHERE nspname <> 'pg_toast'
--- information_schema.tables
SELECT current_database() AS table_catalog, nspname AS table_schema, relname AS table_name,
  CASE relkind WHEN 'r' THEN 'BASE TABLE' ELSE 'VIEW' END AS table_type, 'NO' AS is_insertable_into, 'NO' AS is_typed
FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'v')
--- information_schema.views
SELECT current_database() AS table_catalog, schemaname AS table_schema, viewname AS table_name, definition AS view_definition FROM pg_views
--- information_schema.columns
SELECT current_database() AS table_catalog, nspname AS table_schema, relname AS table_name, attname AS column_name, attnum::int AS ordinal_position,
  NULL::text AS column_default, CASE WHEN attnotnull THEN 'NO' ELSE 'YES' END AS is_nullable,
  CASE WHEN typcategory = 'A' THEN 'ARRAY' ELSE format_type(atttypid, NULL) END AS data_type, NULL::int AS character_maximum_length,
  NULL::int AS character_octet_length, CASE WHEN typname LIKE 'int_' THEN 8 * typlen END AS numeric_precision,
  CASE WHEN typname LIKE 'int_' THEN 2 END AS numeric_precision_radix, CASE WHEN typname LIKE 'int_' THEN 0 END AS numeric_scale,
  CASE WHEN typname LIKE 'time%' THEN 6 END AS datetime_precision, NULL::text AS interval_type, NULL::text AS collation_name,
  NULL::text AS domain_schema, NULL::text AS domain_name, current_database() AS udt_catalog, 'pg_catalog' AS udt_schema, typname AS udt_name,
  'NO' AS is_identity, NULL::text AS identity_generation, 'NEVER' AS is_generated, NULL::text AS generation_expression, 'NO' AS is_updatable
FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_type t ON t.oid = atttypid
WHERE attnum > 0 AND relkind IN ('r', 'v')
--- information_schema.table_constraints
SELECT current_database() AS constraint_catalog, nspname AS constraint_schema, conname AS constraint_name, current_database() AS table_catalog,
  nspname AS table_schema, relname AS table_name, CASE contype WHEN 'p' THEN 'PRIMARY KEY' WHEN 'f' THEN 'FOREIGN KEY' ELSE 'UNIQUE' END AS constraint_type,
  'NO' AS is_deferrable, 'NO' AS initially_deferred
FROM pg_constraint JOIN pg_class c ON c.oid = conrelid JOIN pg_namespace n ON n.oid = relnamespace
--- information_schema.key_column_usage
SELECT current_database() AS constraint_catalog, nspname AS constraint_schema, conname AS constraint_name, current_database() AS table_catalog,
  nspname AS table_schema, relname AS table_name, attname AS column_name, array_position(conkey, attnum) AS ordinal_position,
  CASE contype WHEN 'f' THEN array_position(conkey, attnum) END AS position_in_unique_constraint
FROM pg_constraint JOIN pg_class c ON c.oid = conrelid JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = conrelid
WHERE attnum = ANY (conkey)
--- information_schema.constraint_column_usage
SELECT current_database() AS table_catalog, nspname AS table_schema, relname AS table_name, attname AS column_name,
  current_database() AS constraint_catalog, nspname AS constraint_schema, conname AS constraint_name
FROM pg_constraint JOIN pg_class c ON c.oid = CASE contype WHEN 'f' THEN confrelid ELSE conrelid END JOIN pg_namespace n ON n.oid = relnamespace
  JOIN pg_attribute ON attrelid = c.oid
WHERE attnum = ANY (coalesce(confkey, conkey))
--- information_schema.referential_constraints
SELECT current_database() AS constraint_catalog, 'public' AS constraint_schema, conname AS constraint_name, current_database() AS unique_constraint_catalog,
  'public' AS unique_constraint_schema, relname AS unique_constraint_name, 'NONE' AS match_option, 'NO ACTION' AS update_rule, 'NO ACTION' AS delete_rule
FROM pg_constraint JOIN pg_class c ON c.oid = conindid WHERE contype = 'f'
--- information_schema.table_privileges
SELECT tableowner AS grantor, 'PUBLIC' AS grantee, current_database() AS table_catalog, schemaname AS table_schema, tablename AS table_name,
  'SELECT' AS privilege_type, 'NO' AS is_grantable, 'YES' AS with_hierarchy
FROM pg_tables
--- information_schema.routines
SELECT current_database() AS routine_catalog, nspname AS routine_schema, proname AS routine_name, proname || '_' || p.oid AS specific_name,
  CASE prokind WHEN 'f' THEN 'FUNCTION' END AS routine_type, format_type(prorettype, NULL) AS data_type
FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
