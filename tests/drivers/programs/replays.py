"""What DuckDB's postgres extension and pgAdmin 4 send: a replay. Arguments: a libpq URL, `duckdb` or `pgadmin`.

DuckDB fetches that extension from a server of its own when it is first used, and pgAdmin is used with a browser. These are
statements of the same form over the same catalogs, not their texts. Prints a line for each result, in JSON.
"""

import json
import sys
import threading

import psycopg

OF_CUSTOMERS = "'public.customers'::regclass"
# One text, as DuckDB sends it, so that all of it comes from one snapshot.
DUCKDB_CATALOG = """
BEGIN TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY;
SELECT oid, nspname FROM pg_namespace ORDER BY oid;
SELECT n.oid AS namespace, c.relname, c.relpages, a.attname, t.typname, a.atttypmod, a.attndims, a.attnum, a.attnotnull,
  NULL AS constraint_id, NULL AS kind, NULL AS key, d.description
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_attribute a ON a.attrelid = c.oid
  JOIN pg_type t ON t.oid = a.atttypid LEFT JOIN pg_description d ON d.objoid = c.oid AND d.objsubid = a.attnum
WHERE a.attnum > 0 AND c.relkind IN ('r', 'v', 'm', 'f', 'p')
UNION ALL
SELECT n.oid, c.relname, NULL, NULL, NULL, NULL, NULL, NULL, NULL, k.oid, k.contype, k.conkey, NULL
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_constraint k ON k.conrelid = c.oid
WHERE c.relkind IN ('r', 'v', 'm', 'f', 'p') AND k.contype IN ('p', 'u')
ORDER BY namespace, relname, attnum, constraint_id;
SELECT n.oid, e.enumtypid, t.typname, e.enumlabel FROM pg_enum e JOIN pg_type t ON t.oid = e.enumtypid
  JOIN pg_namespace n ON n.oid = t.typnamespace ORDER BY n.oid, e.enumtypid, e.enumsortorder;
SELECT n.oid, t.typrelid, t.typname, a.attname, s.typname FROM pg_type t JOIN pg_namespace n ON n.oid = t.typnamespace
  JOIN pg_class c ON c.oid = t.typrelid JOIN pg_attribute a ON a.attrelid = t.typrelid JOIN pg_type s ON s.oid = a.atttypid
WHERE t.typtype = 'c' AND c.relkind = 'c' AND a.attnum > 0 AND NOT a.attisdropped ORDER BY n.oid, t.oid, a.attnum;
SELECT n.oid, i.tablename, i.indexname FROM pg_indexes i JOIN pg_namespace n ON n.nspname = i.schemaname ORDER BY 1, 2, 3;
"""
COLUMNS = {
    "orders": '"id", "order_number", "status", "total_cents", "placed_at"',
    "customers": '"id", "customer_uuid", "full_name", "email", "ssn", "birth_date", "card_number", "loyalty_tier", "created_at"',
}

PGADMIN = {
    "a server": [
        "SET DateStyle = ISO; SET client_min_messages = notice; SELECT set_config('bytea_output', 'hex', false) "
        "FROM pg_show_all_settings() WHERE name = 'bytea_output'; SET client_encoding = 'UTF8'",
        "SELECT version()",
        "SELECT oid, datname, datallowconn, pg_encoding_to_char(encoding), has_database_privilege(oid, 'CREATE'), datistemplate "
        "FROM pg_catalog.pg_database WHERE datname = current_database()",
        "SELECT r.oid, r.rolname, r.rolsuper, r.rolsuper OR r.rolcreaterole, r.rolsuper OR r.rolcreatedb, "
        "pg_has_role(r.oid, 'pg_signal_backend', 'MEMBER') FROM pg_catalog.pg_roles r WHERE r.rolname = current_user",
        "SELECT CASE WHEN usesuper THEN pg_is_in_recovery() ELSE false END, CASE WHEN usesuper AND pg_is_in_recovery() "
        "THEN pg_is_wal_replay_paused() ELSE false END FROM pg_user WHERE usename = current_user",
        "SELECT CASE WHEN (SELECT count(*) FROM pg_extension WHERE extname = 'bdr') > 0 THEN 'bdr' "
        "WHEN (SELECT count(*) FROM pg_stat_replication) > 0 THEN 'log' END AS kind",
        "SELECT gss_authenticated, encrypted FROM pg_catalog.pg_stat_gssapi WHERE pid = pg_backend_pid()",
        "SELECT d.oid, d.datname, t.spcname, d.datallowconn, d.datistemplate, has_database_privilege(d.oid, 'CREATE'), d.datdba, "
        "s.description FROM pg_database d LEFT JOIN pg_tablespace t ON t.oid = d.dattablespace LEFT JOIN pg_shdescription s "
        "ON s.objoid = d.oid AND s.classoid = 'pg_database'::regclass ORDER BY d.datname",
        "SELECT r.oid, r.rolname, r.rolcanlogin, r.rolsuper, s.description, ARRAY(SELECT m.admin_option || p.rolname "
        "FROM pg_auth_members m JOIN pg_roles p ON p.oid = m.roleid WHERE m.member = r.oid ORDER BY p.rolname) "
        "FROM pg_roles r LEFT JOIN pg_shdescription s ON s.objoid = r.oid ORDER BY r.rolcanlogin, r.rolname",
        "SELECT oid, spcname, spcowner, pg_get_userbyid(spcowner), spcacl, pg_tablespace_location(oid) FROM pg_tablespace ORDER BY 2",
        "SELECT name, category, setting, unit, short_desc FROM pg_settings ORDER BY category, name",
        "SELECT gid, database, owner, transaction FROM pg_prepared_xacts",
    ],
    "a database": [
        "SELECT d.oid, d.datname, d.dattablespace, pg_get_userbyid(d.datdba), d.datcollate, d.datctype, d.datconnlimit, d.datacl, "
        "d.daticulocale, d.datlocprovider, d.datcollversion, current_setting('default_tablespace'), "
        "(SELECT array_agg(l.provider || '=' || l.label) FROM pg_shseclabel l WHERE l.objoid = d.oid), "
        "(SELECT array_agg(a::text) FROM pg_default_acl x, unnest(x.defaclacl) a WHERE x.defaclnamespace = 0) "
        "FROM pg_database d WHERE d.datname = current_database()",
        "SELECT s.setconfig, r.rolname, d.datname FROM pg_db_role_setting s LEFT JOIN pg_roles r ON r.oid = s.setrole "
        "LEFT JOIN pg_database d ON d.oid = s.setdatabase",
        "SELECT n.oid, n.nspname, has_schema_privilege(n.oid, 'CREATE'), has_schema_privilege(n.oid, 'USAGE'), d.description "
        "FROM pg_namespace n LEFT JOIN pg_description d ON d.objoid = n.oid AND d.classoid = 'pg_namespace'::regclass "
        "WHERE n.nspname NOT LIKE 'pg\\_%' AND NOT (n.nspname = 'information_schema' AND EXISTS (SELECT 1 FROM pg_class c "
        "WHERE c.relname = 'tables' AND c.relnamespace = n.oid)) ORDER BY n.nspname",
        "SELECT x.oid, x.extname, r.rolname, n.nspname, x.extrelocatable, x.extversion, e.comment FROM pg_extension x "
        "LEFT JOIN pg_namespace n ON n.oid = x.extnamespace JOIN pg_roles r ON r.oid = x.extowner "
        "LEFT JOIN pg_available_extensions e ON e.name = x.extname ORDER BY x.extname",
        "SELECT l.oid, l.lanname, l.lanpltrusted, l.lanacl, h.proname, v.proname FROM pg_language l LEFT JOIN pg_proc h "
        "ON h.oid = l.lanplcallfoid LEFT JOIN pg_proc v ON v.oid = l.lanvalidator WHERE l.lanispl ORDER BY 2",
        "SELECT oid, evtname, evtevent, evtenabled, pg_get_userbyid(evtowner) FROM pg_event_trigger ORDER BY 2",
        "SELECT c.oid, concat(format_type(st.oid, NULL), '->', format_type(tt.oid, tt.typtypmod)), c.castcontext FROM pg_cast c "
        "JOIN pg_type st ON st.oid = c.castsource JOIN pg_type tt ON tt.oid = c.casttarget ORDER BY 2",
        "SELECT c.oid, c.relname, (SELECT count(*) FROM pg_trigger t WHERE t.tgrelid = c.oid AND NOT t.tgisinternal), "
        "(SELECT count(*) FROM pg_trigger t WHERE t.tgrelid = c.oid AND NOT t.tgisinternal AND t.tgenabled = 'O'), "
        "(SELECT count(*) FROM pg_inherits i WHERE i.inhrelid = c.oid) FROM pg_class c WHERE c.relkind IN ('r', 's', 't', 'p') "
        "AND c.relnamespace = 'public'::regnamespace AND NOT c.relispartition ORDER BY c.relname",
    ],
    "a table": [
        "SELECT c.oid, c.relname, c.relacl, coalesce(s.spcname, (SELECT p.spcname FROM pg_database b JOIN pg_tablespace p "
        "ON p.oid = b.dattablespace WHERE b.datname = current_database())), pg_get_userbyid(c.relowner), c.relkind, c.relhassubclass, "
        "c.reltuples::bigint, d.description, k.conname, k.conkey, c.relpersistence = 'u', "
        "substring(array_to_string(c.reloptions, ',') FROM 'fillfactor=([0-9]*)'), "
        "substring(array_to_string(x.reloptions, ',') FROM 'autovacuum_enabled=([a-z|0-9]*)')::bool, c.reloftype, c.relrowsecurity, "
        "(SELECT array_agg(l.provider || '=' || l.label) FROM pg_seclabels l WHERE l.objoid = c.oid AND l.objsubid = 0), "
        "ARRAY(SELECT quote_ident(n.nspname) || '.' || quote_ident(p.relname) FROM pg_inherits i JOIN pg_class p ON p.oid = i.inhparent "
        "JOIN pg_namespace n ON n.oid = p.relnamespace WHERE i.inhrelid = c.oid ORDER BY i.inhseqno) "
        "FROM pg_class c LEFT JOIN pg_tablespace s ON s.oid = c.reltablespace LEFT JOIN pg_description d ON d.objoid = c.oid "
        "AND d.objsubid = 0 AND d.classoid = 'pg_class'::regclass LEFT JOIN pg_constraint k ON k.conrelid = c.oid AND k.contype = 'p' "
        f"LEFT JOIN pg_class x ON x.oid = c.reltoastrelid WHERE c.oid = {OF_CUSTOMERS}",
        "SELECT coalesce(e.rolname, 'PUBLIC'), o.rolname, array_agg(a.privilege_type ORDER BY a.privilege_type), "
        "array_agg(a.is_grantable) FROM pg_class c, aclexplode(c.relacl) a LEFT JOIN pg_roles e ON e.oid = a.grantee "
        "LEFT JOIN pg_roles o ON o.oid = a.grantor WHERE c.oid = 'tools.child'::regclass GROUP BY 1, 2 ORDER BY 1",
        "SELECT a.attname, a.attnum, a.attnotnull, format_type(a.atttypid, a.atttypmod), a.attstattarget, a.attstorage, a.attidentity, "
        "a.attgenerated, pg_get_expr(f.adbin, f.adrelid), col_description(a.attrelid, a.attnum), t.typname, t.typcategory, l.collname, "
        "a.attoptions, a.attacl, s.seqstart, s.seqincrement, EXISTS (SELECT 1 FROM pg_constraint k WHERE k.conrelid = a.attrelid "
        "AND k.contype = 'f' AND a.attnum = ANY (k.conkey)), (SELECT i.indkey FROM pg_index i WHERE i.indrelid = a.attrelid AND "
        "i.indisprimary) FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid LEFT JOIN pg_attrdef f ON f.adrelid = a.attrelid "
        "AND f.adnum = a.attnum LEFT JOIN pg_collation l ON l.oid = a.attcollation AND l.oid <> t.typcollation LEFT JOIN (pg_depend e "
        "JOIN pg_sequence s ON s.seqrelid = e.objid) ON e.refobjid = a.attrelid AND e.refobjsubid = a.attnum AND e.deptype = 'i' "
        f"WHERE a.attrelid IN ({OF_CUSTOMERS}, 'tools.parent'::regclass) AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attrelid, 2",
        "SELECT k.oid, k.conname, k.contype, k.condeferrable, k.confupdtype, k.confdeltype, k.convalidated, k.confrelid::regclass, "
        "pg_get_constraintdef(k.oid, true), obj_description(k.oid, 'pg_constraint') FROM pg_constraint k "
        f"WHERE {OF_CUSTOMERS} IN (k.conrelid, k.confrelid) ORDER BY k.conname",
        "SELECT c.oid, c.relname, i.indisunique, i.indisclustered, i.indisvalid, m.amname, pg_get_indexdef(c.oid), "
        "pg_get_indexdef(c.oid, 1, true), pg_get_expr(i.indpred, i.indrelid, true), o.opcname FROM pg_index i JOIN pg_class c "
        "ON c.oid = i.indexrelid JOIN pg_am m ON m.oid = c.relam JOIN pg_opclass o ON o.oid = i.indclass[0] "
        f"WHERE i.indrelid IN ({OF_CUSTOMERS}, 'tools.child'::regclass) ORDER BY c.relname",
        "SELECT t.oid, t.tgname, t.tgenabled, t.tgtype, pg_get_triggerdef(t.oid), p.proname, p.prosrc FROM pg_trigger t "
        "JOIN pg_proc p ON p.oid = t.tgfoid WHERE NOT t.tgisinternal AND t.tgrelid = 'tools.child'::regclass",
        "SELECT oid, polname, polcmd, pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid) FROM pg_policy",
        "SELECT DISTINCT d.deptype, d.classid::regclass, c.relkind, c.relname, w.rulename, "
        "pg_describe_object(d.classid, d.objid, d.objsubid) FROM pg_depend d LEFT JOIN pg_class c ON c.oid = d.objid "
        "LEFT JOIN pg_rewrite w ON w.oid = d.objid "
        f"WHERE d.refobjid = {OF_CUSTOMERS} ORDER BY 6",
        "SELECT count(*) FROM public.customers",
    ],
    "its first 100 rows": [
        f"SELECT n.nspname, c.relname, c.relkind FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = {OF_CUSTOMERS}",
        f"SELECT a.attname, t.typname, a.attnum FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid WHERE a.attrelid = {OF_CUSTOMERS} "
        f"AND a.attnum = ANY ((SELECT k.conkey FROM pg_constraint k WHERE k.conrelid = {OF_CUSTOMERS} AND k.contype = 'p')::oid[])",
        "SELECT * FROM public.customers\nORDER BY id ASC LIMIT 100",
        "SELECT oid, format_type(oid, NULL) AS typname FROM pg_type WHERE oid IN (20, 2950, 25, 1043, 1082, 1184) ORDER BY oid",
        "BEGIN",
        "UPDATE public.customers SET\nloyalty_tier = 'gold'::text WHERE\nid = '1'",
        "SELECT * FROM public.customers WHERE id = '1'",
        "ROLLBACK",
    ],
    # Numbers that move between two looks, as `relpages` does: only how many rows and columns there are is compared.
    "the dashboard": [
        "SELECT 'sessions' AS chart, row_to_json(t) FROM (SELECT (SELECT count(*) FROM pg_stat_activity) AS \"Total\", (SELECT count(*) "
        "FROM pg_stat_activity WHERE state = 'active') AS \"Active\") t UNION ALL SELECT 'transactions', row_to_json(t) FROM (SELECT "
        "(SELECT sum(xact_commit) FROM pg_stat_database) AS \"Commits\", (SELECT sum(xact_rollback) FROM pg_stat_database) AS \"Undone\") t "
        "UNION ALL SELECT 'tuples', row_to_json(t) FROM (SELECT (SELECT sum(tup_inserted) FROM pg_stat_database) AS \"Inserts\", "
        "(SELECT sum(blks_read) FROM pg_stat_database) AS \"Reads\", (SELECT sum(blks_hit) FROM pg_stat_database) AS \"Hits\") t",
        "SELECT pid, datname, usename, application_name, client_addr, backend_start, state, wait_event_type || ': ' || wait_event, "
        "array_to_string(pg_blocking_pids(pid), ', '), query, query_start, backend_type FROM pg_stat_activity WHERE pid = pg_backend_pid()",
        "SELECT pid, locktype, datname, relation::regclass, virtualxid::text, mode, granted, fastpath FROM pg_locks l "
        "LEFT JOIN pg_database d ON d.oid = l.database WHERE pid = pg_backend_pid() AND locktype = 'virtualxid'",
        "SELECT s.*, pg_size_pretty(pg_database_size(s.datid)), c.* FROM pg_stat_database s JOIN pg_stat_database_conflicts c "
        "ON c.datid = s.datid WHERE s.datname = current_database()",
        "SELECT s.*, pg_size_pretty(pg_relation_size(s.relid)), pg_size_pretty(pg_indexes_size(s.relid)) FROM pg_stat_all_tables s "
        "JOIN pg_statio_all_tables i ON i.relid = s.relid WHERE s.schemaname = 'public' ORDER BY s.relname",
    ],
}


def show(what, names, rows):
    print(json.dumps([what, names, [[None if cell is None else str(cell) for cell in row] for row in rows]]))


def ask(connection, text, moves=False):
    """All results of a text, which goes to the server as it is."""
    try:
        cursor = connection.execute(text)
    except psycopg.Error as error:
        show(text, [error.sqlstate, str(error).split("\n", maxsplit=1)[0]], [])
        return
    while True:
        if cursor.description:
            names, rows = [column.name for column in cursor.description], cursor.fetchall()
            show(text, names, [["" if moves or name == "relpages" else cell for name, cell in zip(names, row)] for row in rows])
        else:
            show(text, [cursor.statusmessage], [])
        if not cursor.nextset():
            return


def scan(connection, table, condition):
    text = f'COPY (SELECT {COLUMNS[table]} FROM "public"."{table}" WHERE {condition}) TO STDOUT (FORMAT "binary");'
    with connection.cursor() as cursor, cursor.copy(text) as copy:
        show(text, COLUMNS[table].replace('"', "").split(", "), list(copy.rows()))


def duckdb(url):
    """ATTACH, and a scan of two tables by two threads that see the same snapshot."""
    with psycopg.connect(url, autocommit=True) as first, psycopg.connect(url, autocommit=True) as second:
        ask(first, "SELECT version(), (SELECT count(*) FROM pg_settings WHERE name LIKE 'rds%')")
        ask(first, DUCKDB_CATALOG)
        row = first.execute("SELECT pg_is_in_recovery(), pg_export_snapshot(), (SELECT count(*) FROM pg_stat_wal_receiver)").fetchone()
        show("snapshot", ["recovery", "receivers"], [[row[0], row[2]]])
        ask(second, "BEGIN TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY")
        second.execute(f"SET TRANSACTION SNAPSHOT '{row[1]}'")
        for table in COLUMNS:
            scan(first, table, "ctid BETWEEN '(0,0)'::tid AND '(9,0)'::tid")
            scan(second, table, "ctid BETWEEN '(9,0)'::tid AND '(4294967295,0)'::tid AND (\"id\" > 3 AND \"id\" IS NOT NULL)")
        ask(second, "COMMIT")
        ask(first, "COMMIT")


def stop(url, connection):
    """The query tool's Stop, which names the session that runs by the number that its own connection was given."""
    with psycopg.connect(url, autocommit=True) as other:
        text = f"SELECT pg_cancel_backend({connection.info.backend_pid});"
        asked = threading.Timer(0.5, lambda: show("stop", ["pg_cancel_backend"], other.execute(text).fetchall()))
        asked.start()
        try:
            connection.execute("SELECT pg_sleep(60)")
        except psycopg.errors.QueryCanceled as error:
            asked.join()
            show("stopped", [error.sqlstate], [])


def pgadmin(url):
    with psycopg.connect(url, autocommit=True, application_name="pgAdmin 4 - DB:shop", prepare_threshold=None) as connection:
        for what, texts in PGADMIN.items():
            for text in texts:
                ask(connection, text, what == "the dashboard")
        stop(url, connection)


{"duckdb": duckdb, "pgadmin": pgadmin}[sys.argv[2]](sys.argv[1])
