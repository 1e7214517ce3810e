-- A replay of DBeaver 25, of which there is no package: statements of the same form over the same catalogs as it sends when it
-- connects and when its tree is opened. It binds OIDs as bigint.
--- its name | runs
SET application_name = 'DBeaver 25.1.5 - Main <lake>'
--- who and where | has current_schema=public
SELECT current_schema(), session_user
--- the search path | runs
SHOW search_path
--- another search path | runs
SET search_path = public,"$user"
--- the version | runs
SELECT version()
--- the database | has datallowconn=True
SELECT db.oid, db.* FROM pg_catalog.pg_database db WHERE datname = current_database()
--- all databases | has datistemplate=False
SELECT db.oid, db.* FROM pg_catalog.pg_database db WHERE 1 = 1 AND datallowconn AND NOT datistemplate OR db.datname = ?{text:lake} ORDER BY db.datname
--- a setting | same name setting
SELECT * FROM pg_catalog.pg_settings WHERE name = ?{text:standard_conforming_strings}
--- keywords | runs
SELECT string_agg(word, ',') FROM pg_catalog.pg_get_keywords() WHERE word <> ALL ('{a,abs,absolute}'::text[])
--- are there enums | same
SELECT * FROM pg_catalog.pg_enum WHERE 1<>1 LIMIT 1
--- schemas | has nspname=public
SELECT n.oid, n.*, d.description FROM pg_catalog.pg_namespace n LEFT OUTER JOIN pg_catalog.pg_description d
ON d.objoid = n.oid AND d.objsubid = 0 AND d.classoid = 'pg_namespace'::regclass ORDER BY nspname
--- types | has typname=timestamptz oid=1184 typcategory=D
SELECT t.oid, t.*, c.relkind, format_type(nullif(t.typbasetype, 0), t.typtypmod) AS base, d.description FROM pg_catalog.pg_type t
LEFT OUTER JOIN pg_catalog.pg_type e ON e.oid = t.typelem LEFT OUTER JOIN pg_catalog.pg_class c ON c.oid = t.typrelid
LEFT OUTER JOIN pg_catalog.pg_description d ON t.oid = d.objoid
WHERE t.typname IS NOT NULL AND (c.relkind IS NULL OR c.relkind = 'c') AND (e.typcategory IS NULL OR e.typcategory <> 'C')
--- tables | same relname relkind relispartition bound key
SELECT c.oid, c.*, d.description, pg_catalog.pg_get_expr(c.relpartbound, c.oid) AS bound, pg_catalog.pg_get_partkeydef(c.oid) AS key
FROM pg_catalog.pg_class c LEFT OUTER JOIN pg_catalog.pg_description d ON d.objoid = c.oid AND d.objsubid = 0 AND d.classoid = 'pg_class'::regclass
WHERE c.relnamespace = ?{schema:public} AND c.relkind NOT IN ('i','I','c')
--- sizes | runs
SELECT c.oid, pg_catalog.pg_total_relation_size(c.oid) AS total, pg_catalog.pg_relation_size(c.oid) AS own FROM pg_class c WHERE c.relnamespace = ?{schema:public}
--- columns | ordered attname attnum atttypid atttypmod def objid
SELECT c.relname, a.*, pg_catalog.pg_get_expr(f.adbin, f.adrelid, true) AS def, d.description, p.objid FROM pg_catalog.pg_attribute a
INNER JOIN pg_catalog.pg_class c ON (a.attrelid = c.oid) LEFT OUTER JOIN pg_catalog.pg_attrdef f ON (a.attrelid = f.adrelid AND a.attnum = f.adnum)
LEFT OUTER JOIN pg_catalog.pg_description d ON (c.oid = d.objoid AND a.attnum = d.objsubid)
LEFT OUTER JOIN pg_depend p ON p.refobjid = a.attrelid AND p.deptype = 'i' AND p.refobjsubid = a.attnum AND p.classid = p.refclassid
WHERE NOT a.attisdropped AND a.attnum > 0 AND c.relkind NOT IN ('i','I','c') AND c.oid = ?{table:statements} ORDER BY a.attnum
--- constraints | has contype=p conkey=[2]
SELECT c.oid, c.*, t.relname AS own, r.relnamespace AS other, d.description,
CASE WHEN c.contype = 'c' THEN "substring"(pg_get_constraintdef(c.oid), 7) ELSE null END source FROM pg_catalog.pg_constraint c
INNER JOIN pg_catalog.pg_class t ON t.oid = c.conrelid LEFT OUTER JOIN pg_catalog.pg_class r ON r.oid = c.confrelid
LEFT OUTER JOIN pg_catalog.pg_description d ON d.objoid = c.oid AND d.objsubid = 0 AND d.classoid = 'pg_constraint'::regclass
WHERE c.conrelid = ?{table:statements} ORDER BY c.oid
--- references | same
SELECT DISTINCT connamespace = ?{schema:public} FROM pg_catalog.pg_constraint c WHERE c.confrelid = ?{table:statements}
--- indexes | has indisprimary=True keys=2
SELECT i.*, i.indkey AS keys, c.relname, c.relnamespace, c.relam, c.reltablespace, t.relname AS own, d.description,
pg_catalog.pg_get_expr(i.indpred, i.indrelid) AS pred, pg_catalog.pg_get_expr(i.indexprs, i.indrelid, true) AS expr,
pg_catalog.pg_relation_size(i.indexrelid) AS size, pg_catalog.pg_stat_get_numscans(i.indexrelid) AS scans FROM pg_catalog.pg_index i
INNER JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid INNER JOIN pg_catalog.pg_class t ON t.oid = i.indrelid
LEFT OUTER JOIN pg_catalog.pg_description d ON i.indexrelid = d.objoid WHERE i.indrelid = ?{table:statements} ORDER BY own, c.relname
--- inheritance | same
SELECT i.*, c.relnamespace FROM pg_catalog.pg_inherits i, pg_catalog.pg_class c WHERE i.inhrelid = ?{table:statements} AND c.oid = i.inhparent ORDER BY i.inhseqno
--- triggers | runs
SELECT x.oid, x.*, p.pronamespace, d.description FROM pg_catalog.pg_trigger x LEFT OUTER JOIN pg_catalog.pg_proc p ON p.oid = x.tgfoid
LEFT OUTER JOIN pg_catalog.pg_description d ON d.objoid = x.oid AND d.objsubid = 0 WHERE x.tgrelid = ?{table:statements} AND NOT x.tgisinternal
--- rules | same
SELECT r.oid, r.*, pg_get_ruledef(r.oid) AS definition FROM pg_rewrite r WHERE r.ev_class = ?{table:statements} AND r.rulename <> '_RETURN'::name
--- policies | same
SELECT * FROM pg_catalog.pg_policies WHERE schemaname = ?{text:public} AND tablename = ?{text:statements}
--- functions | runs
SELECT p.oid AS poid, p.*, pg_catalog.pg_get_expr(p.proargdefaults, 0) AS defaults, d.description FROM pg_catalog.pg_proc p
LEFT OUTER JOIN pg_catalog.pg_description d ON d.objoid = p.oid WHERE p.pronamespace = ?{schema:public} ORDER BY p.proname
--- roles | has rolcanlogin=True
SELECT a.oid, a.*, d.description FROM pg_catalog.pg_roles a LEFT JOIN pg_catalog.pg_shdescription d ON a.oid = d.objoid ORDER BY a.rolname
--- permissions | has privilege_type=SELECT
SELECT * FROM information_schema.table_privileges WHERE table_catalog = current_database() AND table_schema = ?{text:public} AND table_name = ?{text:statements}
--- tablespaces | runs
SELECT t.oid, t.*, pg_tablespace_location(t.oid) loc FROM pg_catalog.pg_tablespace t ORDER BY t.oid
--- extensions | runs
SELECT e.oid, e.*, n.nspname FROM pg_catalog.pg_extension e JOIN pg_namespace n ON e.extnamespace = n.oid ORDER BY e.oid
--- access methods | runs
SELECT am.oid, am.* FROM pg_catalog.pg_am am ORDER BY am.oid
--- collations | runs
SELECT c.oid, c.* FROM pg_catalog.pg_collation c ORDER BY c.oid
--- the data of a table | same
SELECT s.* FROM public.statements AS s
--- filtered and sorted | ordered
SELECT s.* FROM public.statements AS s WHERE decision IN ('allow') AND "time" > '2020-01-02 03:04:05.678 +0100' ORDER BY s."rows" DESC, s.seq
--- the count of rows | same
SELECT COUNT(*) FROM (SELECT s.* FROM public.statements AS s) dbvrcnt
