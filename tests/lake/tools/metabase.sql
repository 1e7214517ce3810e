-- A replay of Metabase 0.55 and later, of which there is no package: statements of the same form as those that its PostgreSQL driver
-- makes to connect, to sync, and for questions.
--- can it connect | same
SELECT 1
--- its isolation | runs
SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ UNCOMMITTED
--- the time zone | same
show timezone;
--- the reports' time zone | runs
SET SESSION TIMEZONE TO 'Europe/Berlin';
--- sync: privileges | same schema table select
WITH privileges AS (SELECT NULL AS role, t.schemaname AS schema, t.name AS table,
  pg_catalog.has_any_column_privilege(current_user, '"' || replace(t.schemaname, '"', '""') || '"."' || t.name || '"', 'select') AS select,
  pg_catalog.has_table_privilege(current_user, '"' || t.schemaname || '"."' || t.name || '"', 'delete') AS delete
  FROM (SELECT schemaname, tablename AS name FROM pg_catalog.pg_tables UNION SELECT schemaname, viewname FROM pg_catalog.pg_views
    UNION SELECT schemaname, matviewname FROM pg_catalog.pg_matviews) t
  WHERE t.schemaname !~ '^pg_' AND t.schemaname <> 'information_schema' AND pg_catalog.has_schema_privilege(current_user, t.schemaname, 'usage'))
SELECT t.* FROM privileges t
--- sync: tables | ordered schema name type
SELECT n.nspname AS "schema", c.relname AS "name", CASE c.relkind WHEN 'r' THEN 'TABLE' WHEN 'v' THEN 'VIEW' ELSE NULL END AS "type",
d.description, NULLIF(s.n_live_tup, 0) AS estimate FROM "pg_catalog"."pg_class" AS c INNER JOIN "pg_catalog"."pg_namespace" AS n ON c.relnamespace = n.oid
LEFT JOIN pg_catalog.pg_description AS d ON (c.oid = d.objoid) AND (d.objsubid = '0') AND (d.classoid = 'pg_class'::regclass)
LEFT JOIN "pg_stat_user_tables" AS s ON (n.nspname = s.schemaname) AND (c.relname = s.relname)
WHERE (n.nspname !~ ?{text:^pg_}) AND c.relkind IN ('r', 'p', 'v', 'f', 'm') AND (n.nspname IN (?{text:public})) ORDER BY "type" ASC, "schema" ASC, "name" ASC
--- sync: enums | same
SELECT nspname, typname FROM pg_type t JOIN pg_namespace n ON n.oid = t.typnamespace WHERE t.oid IN (SELECT DISTINCT enumtypid FROM pg_enum e)
--- sync: fields | ordered name database-type place table-name pk? counts generated
SELECT c.column_name AS "name", CASE WHEN c.udt_schema IN ('public', 'pg_catalog') THEN FORMAT('%s', c.udt_name)
  ELSE FORMAT('"%s"."%s"', c.udt_schema, c.udt_name) END AS "database-type", c.ordinal_position - 1 AS place, c.table_name AS "table-name",
  k.column_name IS NOT NULL AS "pk?",
  COL_DESCRIPTION(CAST(CAST(FORMAT('%I.%I', CAST(c.table_schema AS TEXT), CAST(c.table_name AS TEXT)) AS REGCLASS) AS OID), c.ordinal_position) AS remark,
  (column_default IS NULL OR LOWER(column_default) = 'null') AND is_nullable = 'NO' AS required,
  (column_default IS NOT NULL AND column_default LIKE '%nextval(%') OR is_identity <> 'NO' AS counts, is_generated = ?{text:ALWAYS} AS "generated"
FROM information_schema.columns AS c LEFT JOIN (SELECT t.table_schema, t.table_name, u.column_name FROM information_schema.table_constraints AS t
  INNER JOIN information_schema.key_column_usage AS u ON t.constraint_name = u.constraint_name AND t.table_schema = u.table_schema
  AND t.table_name = u.table_name WHERE t.constraint_type = 'PRIMARY KEY') AS k
  ON c.table_schema = k.table_schema AND c.table_name = k.table_name AND c.column_name = k.column_name
WHERE c.table_schema !~ '^information_schema|pg_' AND c.table_schema IN (?{text:public}) AND c.table_name IN (?{text:statements}, ?{text:sessions})
UNION ALL SELECT a.attname, FORMAT('%s', y.typname), a.attnum - 1, r.relname, FALSE, NULL, FALSE, FALSE, FALSE FROM pg_catalog.pg_class AS r
INNER JOIN pg_catalog.pg_attribute AS a ON a.attrelid = r.oid INNER JOIN pg_catalog.pg_type AS y ON y.oid = a.atttypid
WHERE r.relkind = 'm' AND a.attnum >= 1 ORDER BY "table-name" ASC, place ASC
--- sync: foreign keys | has own=access own_column=statement_id other=statements other_column=statement_id
SELECT f.relname AS own, fa.attname AS own_column, p.relname AS other, pa.attname AS other_column FROM pg_constraint AS c
INNER JOIN pg_class AS f ON c.conrelid = f.oid INNER JOIN pg_namespace AS n ON c.connamespace = n.oid
INNER JOIN pg_attribute AS fa ON c.conrelid = fa.attrelid INNER JOIN pg_class AS p ON c.confrelid = p.oid
INNER JOIN pg_attribute AS pa ON c.confrelid = pa.attrelid
WHERE n.nspname !~ '^information_schema|pg_' AND c.contype = 'f'::char AND fa.attnum = ANY(c.conkey) AND pa.attnum = ANY(c.confkey) ORDER BY own
--- sync: indexes | has relname=statements field=statement_id
SELECT x.relname, TRIM(BOTH '"' FROM PG_CATALOG.PG_GET_INDEXDEF(x.indexrelid, x.pos, FALSE)) AS field
FROM (SELECT t.relname, i.indexrelid, (INFORMATION_SCHEMA._PG_EXPANDARRAY(i.indkey)).n AS pos FROM pg_catalog.pg_class AS t
  INNER JOIN pg_catalog.pg_namespace AS n ON t.relnamespace = n.oid INNER JOIN pg_catalog.pg_index AS i ON t.oid = i.indrelid
  WHERE PG_CATALOG.PG_GET_EXPR(i.indpred, i.indrelid) IS NULL AND n.nspname !~ '^information_schema|pg_') AS x WHERE x.pos = 1
--- sync: may it be read | same
SELECT TRUE AS "_" FROM "public"."statements" WHERE 1 <> 1 LIMIT 0
--- sync: a fingerprint | same
SELECT "public"."statements"."time" AS "time", SUBSTRING("public"."statements"."statement_text", 1, 1234) AS "substring1" FROM "public"."statements" LIMIT 10000
--- a field's values | ordered
SELECT "public"."statements"."decision" AS "decision" FROM "public"."statements"
GROUP BY "public"."statements"."decision" ORDER BY "public"."statements"."decision" ASC LIMIT 1000
--- by minute | ordered
SELECT DATE_TRUNC('minute', "public"."statements"."time") AS "time", COUNT(*) AS "count" FROM "public"."statements"
GROUP BY DATE_TRUNC('minute', "public"."statements"."time")
ORDER BY DATE_TRUNC('minute', "public"."statements"."time") ASC
--- by day | ordered
SELECT CAST("public"."statements"."time" AS date) AS "time", COUNT(*) AS "count" FROM "public"."statements"
GROUP BY CAST("public"."statements"."time" AS date)
ORDER BY CAST("public"."statements"."time" AS date) ASC
--- by week | ordered
SELECT (DATE_TRUNC('week', ("public"."statements"."time" + INTERVAL '1 day')) + INTERVAL '-1 day') AS "time", COUNT(*) AS "count" FROM "public"."statements"
GROUP BY (DATE_TRUNC('week', ("public"."statements"."time" + INTERVAL '1 day')) + INTERVAL '-1 day')
ORDER BY (DATE_TRUNC('week', ("public"."statements"."time" + INTERVAL '1 day')) + INTERVAL '-1 day') ASC
--- by month | ordered
SELECT DATE_TRUNC('month', "public"."statements"."time") AS "time", COUNT(*) AS "count" FROM "public"."statements"
GROUP BY DATE_TRUNC('month', "public"."statements"."time")
ORDER BY DATE_TRUNC('month', "public"."statements"."time") ASC
--- by quarter | ordered
SELECT DATE_TRUNC('quarter', "public"."statements"."time") AS "time", COUNT(*) AS "count" FROM "public"."statements"
GROUP BY DATE_TRUNC('quarter', "public"."statements"."time")
ORDER BY DATE_TRUNC('quarter', "public"."statements"."time") ASC
--- by hour of day | ordered
SELECT CAST(extract(hour from "public"."statements"."time") AS integer) AS "time", COUNT(*) AS "count" FROM "public"."statements"
GROUP BY CAST(extract(hour from "public"."statements"."time") AS integer)
ORDER BY CAST(extract(hour from "public"."statements"."time") AS integer) ASC
--- by day of week | ordered
SELECT COALESCE(NULLIF((((CAST(extract(dow from "public"."statements"."time") AS integer) + 1) + 6) % 7), 0), 7) AS "time", COUNT(*) AS "count" FROM "public"."statements"
GROUP BY COALESCE(NULLIF((((CAST(extract(dow from "public"."statements"."time") AS integer) + 1) + 6) % 7), 0), 7)
ORDER BY COALESCE(NULLIF((((CAST(extract(dow from "public"."statements"."time") AS integer) + 1) + 6) % 7), 0), 7) ASC
--- by day in another zone | ordered
SELECT CAST(TIMEZONE('Asia/Tokyo', "public"."statements"."time") AS date) AS "time", COUNT(*) AS "count" FROM "public"."statements"
GROUP BY CAST(TIMEZONE('Asia/Tokyo', "public"."statements"."time") AS date)
ORDER BY CAST(TIMEZONE('Asia/Tokyo', "public"."statements"."time") AS date) ASC
--- by bins | ordered
SELECT ((FLOOR((("public"."statements"."rows" - 0.0) / 2.5)) * 2.5) + 0.0) AS "rows", COUNT(*) AS "count" FROM "public"."statements"
GROUP BY ((FLOOR((("public"."statements"."rows" - 0.0) / 2.5)) * 2.5) + 0.0)
ORDER BY ((FLOOR((("public"."statements"."rows" - 0.0) / 2.5)) * 2.5) + 0.0) ASC
--- filter: the last 30 days | same
SELECT COUNT(*) AS "count" FROM "public"."statements" WHERE ("public"."statements"."time" >= CAST((NOW() + INTERVAL '-30 day') AS date))
AND ("public"."statements"."time" < CAST((NOW() + INTERVAL '1 day') AS date))
--- filter: the last months | same
SELECT COUNT(*) AS "count" FROM "public"."statements" WHERE "public"."statements"."time" >= DATE_TRUNC('month', (NOW() + INTERVAL '-3 month'))
--- filter: between dates | same
SELECT COUNT(*) AS "count" FROM "public"."statements" WHERE ("public"."statements"."time" >= ?{instant:2020-01-02T00:00Z}) AND ("public"."statements"."time" < ?{date:2200-01-01})
--- filter: contains | same
SELECT COUNT(*) AS "count" FROM "public"."statements" WHERE LOWER("public"."statements"."statement_text") LIKE ?{text:%products%}
--- filter: is not | same
SELECT COUNT(*) AS "count" FROM "public"."statements" WHERE ("public"."statements"."sqlstate" <> ?{text:22012}) OR ("public"."statements"."sqlstate" IS NULL)
--- summaries | same
SELECT count(distinct "actor_user"), SUM("rows"), AVG("rows"), STDDEV_POP("rows"), VAR_POP("rows"),
CAST(SUM(CASE WHEN "decision" = 'deny' THEN 1 ELSE 0.0 END) AS DOUBLE PRECISION) / NULLIF(COUNT(*), 0) FROM "public"."statements"
--- the median | same
SELECT PERCENTILE_CONT(0.5) within group (order by "public"."statements"."rows") AS "median" FROM "public"."statements"
--- a cumulative count | ordered
SELECT "source"."d", SUM(COUNT(*)) OVER (ORDER BY "source"."d" ASC ROWS UNBOUNDED PRECEDING) AS "count"
FROM (SELECT "decision" AS "d" FROM "public"."statements") AS "source" GROUP BY "source"."d" ORDER BY "source"."d" ASC
--- a join by a key | same
SELECT "via"."actor_user" AS "via__actor_user", COUNT(*) AS "count" FROM "public"."access"
LEFT JOIN "public"."statements" AS "via" ON "public"."access"."statement_id" = "via"."statement_id" GROUP BY "via"."actor_user"
--- a regular expression | same
SELECT substring("public"."statements"."actor_user" FROM ?{text::(.*)}) AS "name" FROM "public"."statements"
--- a difference in seconds | same
SELECT CAST(TRUNC(extract(epoch from "ended_at") - extract(epoch from "time")) AS integer) FROM "public"."statements"
--- a difference in months | same
SELECT CAST(extract(month from AGE(DATE_TRUNC('day', "ended_at"), DATE_TRUNC('day', "time"))) AS integer) FROM "public"."statements"
