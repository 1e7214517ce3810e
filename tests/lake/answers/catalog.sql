-- What drivers and tools ask of the catalog, where the answer is the same on every server.
SELECT current_schema()
SELECT current_schemas(true)
SELECT current_schemas(false)
SELECT current_database() IS NOT NULL
SELECT session_user = current_user
SELECT pg_backend_pid() > 0
SELECT version() LIKE 'PostgreSQL %'
SELECT format_type(23, NULL)
SELECT format_type(1043, 14)
SELECT format_type(1700, 655366)
SELECT format_type(1184, -1)
SELECT format_type(1009, NULL)
SELECT format_type(NULL, NULL)
SELECT pg_encoding_to_char(6)
SELECT to_regtype('integer')::text
SELECT to_regtype('nothing')::text
SELECT has_table_privilege('statements', 'SELECT')
SELECT has_any_column_privilege('statements', 'SELECT')
? SELECT has_table_privilege('nowhere', 'SELECT')
SELECT has_schema_privilege('public', 'USAGE')
SELECT has_database_privilege(current_database(), 'CONNECT')
? SELECT obj_description(0, 'pg_class')
? SELECT shobj_description(0, 'pg_class')
? SELECT col_description(0, 1)
? SELECT pg_collation_is_visible(0)
? SELECT pg_conversion_is_visible(0)
? SELECT pg_function_is_visible(0)
? SELECT pg_opclass_is_visible(0)
? SELECT pg_operator_is_visible(0)
? SELECT pg_opfamily_is_visible(0)
? SELECT pg_table_is_visible(0)
? SELECT pg_type_is_visible(0)
? SELECT pg_get_constraintdef(0)
? SELECT pg_get_function_arguments(0)
? SELECT pg_get_function_identity_arguments(0)
? SELECT pg_get_function_result(0)
? SELECT pg_get_functiondef(0)
? SELECT pg_get_indexdef(0)
? SELECT pg_get_partkeydef(0)
? SELECT pg_get_ruledef(0)
? SELECT pg_get_statisticsobjdef_columns(0)
? SELECT pg_get_triggerdef(0)
? SELECT pg_get_userbyid(0)
? SELECT pg_relation_size(0)
? SELECT pg_table_size(0)
? SELECT pg_total_relation_size(0)
? SELECT pg_relation_is_publishable(0)
? SELECT pg_stat_get_numscans(0)
? SELECT pg_get_expr(NULL, 0)
? SELECT pg_get_serial_sequence('statements', 'seq')
? SELECT count(*) FROM pg_partition_ancestors(0)
? SELECT word, catcode FROM pg_get_keywords() WHERE word = 'select'
SELECT pg_table_is_visible(oid) FROM pg_class WHERE relname = 'statements'
SELECT column_name, data_type FROM information_schema.columns WHERE table_name = 'access' ORDER BY ordinal_position
SELECT getdatabaseencoding(), pg_client_encoding(), pg_char_to_encoding('UTF8'), pg_char_to_encoding('none'), pg_is_in_recovery()
SELECT has_column_privilege('statements', 'seq', 'SELECT'), has_type_privilege('text', 'USAGE'), has_function_privilege('now()', 'EXECUTE')
SELECT pg_advisory_unlock_all()::text
SELECT pg_get_function_sqlbody(0), pg_get_partition_constraintdef(0), pg_get_viewdef(0), pg_describe_object(0, 0, 0), pg_indexes_size(0)
SELECT pg_statistics_obj_is_visible(0), pg_ts_config_is_visible(0), pg_ts_dict_is_visible(0), pg_ts_parser_is_visible(0), pg_ts_template_is_visible(0)
SELECT pg_tablespace_location(1663)
SELECT 'pg_class'::regclass::oid, 1259::regclass::text, 'int4'::regtype::oid, 1184::regtype::text, 'pg_catalog'::regnamespace::oid
-- The lake does not say how large things are.
SELECT coalesce(pg_database_size(current_database()), 0) >= 0, coalesce(pg_tablespace_size('pg_default'), 0) >= 0
