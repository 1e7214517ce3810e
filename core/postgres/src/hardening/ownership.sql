owned AS (
  SELECT o.schema, o.owner, n.oid AS namespace, r.oid AS owner_oid
  FROM ROWS FROM (pg_catalog.unnest($schemas), pg_catalog.unnest($owners)) AS o (schema, owner)
  JOIN checked AS r ON r.rolname::pg_catalog.text OPERATOR(pg_catalog.=) o.owner
  LEFT JOIN pg_catalog.pg_namespace AS n ON n.nspname::pg_catalog.text OPERATOR(pg_catalog.=) o.schema
), ownership_repairs AS (
  -- The schemas have the OID 0.
  SELECT 0::pg_catalog.oid AS oid, pg_catalog.string_agg(pg_catalog.format(
    CASE WHEN o.namespace IS NULL THEN 'CREATE SCHEMA %1$I; GRANT USAGE, CREATE ON SCHEMA %1$I TO %2$I;'
      ELSE 'GRANT USAGE, CREATE ON SCHEMA %1$I TO %2$I;' END, o.schema, o.owner), ' ') AS sql
  FROM owned AS o
  WHERE pg_catalog.has_schema_privilege(o.owner_oid, o.namespace, 'CREATE') IS NOT TRUE
  HAVING pg_catalog.count(*) OPERATOR(pg_catalog.>) 0
  UNION ALL
  -- A schema's owner cannot read other schemas, so its views must use the privileges of their reader.
  SELECT c.oid, pg_catalog.format(
    CASE WHEN v.needs_option THEN 'ALTER TABLE %1$I.%2$I SET (security_invoker = true), OWNER TO %3$I;'
      ELSE 'ALTER TABLE %1$I.%2$I OWNER TO %3$I;' END, o.schema, c.relname, o.owner)
  FROM owned AS o JOIN pg_catalog.pg_class AS c ON c.relnamespace OPERATOR(pg_catalog.=) o.namespace, main AS m,
    LATERAL (SELECT c.relkind OPERATOR(pg_catalog.=) 'v'::pg_catalog."char" AND NOT EXISTS (
      SELECT FROM pg_catalog.pg_options_to_table(c.reloptions) AS x
      WHERE CASE WHEN x.option_name OPERATOR(pg_catalog.=) 'security_invoker'::pg_catalog.text THEN x.option_value::pg_catalog.bool END)
      AS needs_option) AS v
  WHERE c.relkind OPERATOR(pg_catalog.=) ANY ('{r,p,v,S}'::pg_catalog."char"[])
    AND (c.relowner OPERATOR(pg_catalog.<>) o.owner_oid OR v.needs_option)
    AND (NOT v.needs_option OR pg_catalog.current_setting('server_version_num')::pg_catalog.int4 OPERATOR(pg_catalog.>=) 150000)
    -- Only the objects of the main login and of Writ's roles change hands.
    AND (c.relowner OPERATOR(pg_catalog.=) m.oid OR pg_catalog.shobj_description(c.relowner, 'pg_authid') OPERATOR(pg_catalog.=) $marker)
    -- A serial sequence follows its table, and an extension keeps its objects.
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend AS d
      WHERE d.classid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid AND d.objid OPERATOR(pg_catalog.=) c.oid
        AND (d.deptype OPERATOR(pg_catalog.=) 'e'::pg_catalog."char"
          OR (c.relkind OPERATOR(pg_catalog.=) 'S'::pg_catalog."char" AND d.refclassid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid)))
  UNION ALL
  -- An approved statement can move a table out of its schema.
  SELECT c.oid, pg_catalog.format('ALTER TABLE %I.%I OWNER TO %I;', n.nspname, c.relname, m.rolname)
  FROM main AS m, checked AS r JOIN pg_catalog.pg_class AS c ON c.relowner OPERATOR(pg_catalog.=) r.oid
  JOIN pg_catalog.pg_namespace AS n ON n.oid OPERATOR(pg_catalog.=) c.relnamespace
  WHERE EXISTS (SELECT FROM owned) AND n.nspname::pg_catalog.text OPERATOR(pg_catalog.<>) ALL ($schemas)
    AND c.relkind OPERATOR(pg_catalog.=) ANY ('{r,p,v}'::pg_catalog."char"[]) AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"
)
