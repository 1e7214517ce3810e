SELECT pg_catalog.json_build_object(
  'server_version_num', pg_catalog.current_setting('server_version_num')::pg_catalog.int4,
  'relations', (
    SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
        c.oid::pg_catalog.int8, n.nspname, c.relname, c.relkind::pg_catalog.text,
        pg_catalog.pg_get_userbyid(c.relowner),
        COALESCE(a.columns, '[]'::pg_catalog.json),
        CASE WHEN c.relkind OPERATOR(pg_catalog.=) ANY ('{v,m}'::pg_catalog."char"[])
              AND n.nspname OPERATOR(pg_catalog.<>) ALL ('{pg_catalog,information_schema}'::pg_catalog.name[])
              -- NULL where it was dropped since the snapshot was taken: to print it would fail.
              AND pg_catalog.pg_table_is_visible(c.oid) IS NOT NULL
          -- It locks what the view names. What is left out says so: see the module `unread`.
          THEN CASE WHEN c.oid OPERATOR(pg_catalog.<>) ALL ('{}'::pg_catalog.oid[])
            THEN pg_catalog.pg_get_viewdef(c.oid) ELSE '(' END END,
        COALESCE(p.parents, '[]'::pg_catalog.json),
        EXISTS (SELECT FROM pg_catalog.pg_trigger AS t
            WHERE t.tgrelid OPERATOR(pg_catalog.=) c.oid AND NOT t.tgisinternal
              AND t.tgfoid::pg_catalog.regproc::pg_catalog.text OPERATOR(pg_catalog.<>) 'writ.capture'::pg_catalog.text)
          OR EXISTS (SELECT FROM pg_catalog.pg_rewrite AS r
            WHERE r.ev_class OPERATOR(pg_catalog.=) c.oid
              AND r.rulename OPERATOR(pg_catalog.<>) '_RETURN'::pg_catalog.name
              AND r.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid),
        c.relrowsecurity OR (c.reloptions IS NOT NULL AND EXISTS (
          SELECT FROM pg_catalog.pg_options_to_table(c.reloptions) AS o
          WHERE CASE WHEN o.option_name OPERATOR(pg_catalog.=) 'security_barrier'::pg_catalog.text
            THEN o.option_value::pg_catalog.bool END)),
        -- Autovacuum does not analyze small tables, so their rows are taken from the activity counters.
        CASE WHEN c.reltuples OPERATOR(pg_catalog.<=) 1::pg_catalog.float4
              AND pg_catalog.pg_stat_get_live_tuples(c.oid) OPERATOR(pg_catalog.>) 0::pg_catalog.int8
          THEN pg_catalog.pg_stat_get_live_tuples(c.oid)::pg_catalog.float4 ELSE c.reltuples END)), '[]'::pg_catalog.json)
    FROM pg_catalog.pg_class AS c
    JOIN pg_catalog.pg_namespace AS n ON n.oid OPERATOR(pg_catalog.=) c.relnamespace
    LEFT JOIN (
      SELECT t.attrelid, pg_catalog.json_agg(pg_catalog.json_build_array(
          t.attnum, t.attname, pg_catalog.format_type(t.atttypid, t.atttypmod),
          y.typcategory::pg_catalog.text, t.attnotnull,
          t.attgenerated OPERATOR(pg_catalog.<>) ''::pg_catalog."char") ORDER BY t.attnum) AS columns
      FROM pg_catalog.pg_attribute AS t
      JOIN pg_catalog.pg_type AS y ON y.oid OPERATOR(pg_catalog.=) t.atttypid
      WHERE t.attnum OPERATOR(pg_catalog.>) 0::pg_catalog.int2 AND NOT t.attisdropped
        AND t.attrelid OPERATOR(pg_catalog.>=) /* first OID */ 0::pg_catalog.oid
      GROUP BY t.attrelid
    ) AS a ON a.attrelid OPERATOR(pg_catalog.=) c.oid
    LEFT JOIN (
      SELECT i.inhrelid, pg_catalog.json_agg(i.inhparent::pg_catalog.int8 ORDER BY i.inhseqno) AS parents
      FROM pg_catalog.pg_inherits AS i GROUP BY i.inhrelid
    ) AS p ON p.inhrelid OPERATOR(pg_catalog.=) c.oid
    WHERE c.relkind OPERATOR(pg_catalog.=) ANY ('{r,p,v,m,f,S,c}'::pg_catalog."char"[])
      AND c.oid OPERATOR(pg_catalog.>=) /* first OID */ 0::pg_catalog.oid
      AND (c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char")
      AND NOT (n.nspname OPERATOR(pg_catalog.=) 'writ'::pg_catalog.name AND c.relname OPERATOR(pg_catalog.=) ANY ('{images,samples}'::pg_catalog.name[]))
      AND n.nspname OPERATOR(pg_catalog.<>) 'pg_toast'::pg_catalog.name),
  'has_fixed_snapshot', pg_catalog.current_setting('transaction_isolation')
    OPERATOR(pg_catalog.=) ANY ('{repeatable read,serializable}'::pg_catalog.text[]),
  -- What the transaction at hand has made itself: others' work is visible once it is committed, and no longer in progress. A
  -- relation's system columns are as old as it is, whatever is altered later. Transactions within one have later numbers.
  'created_oids', (
    SELECT COALESCE(pg_catalog.json_agg(o.attrelid::pg_catalog.int8), '[]'::pg_catalog.json)
    FROM (
      SELECT t.attrelid, pg_catalog.txid_current_if_assigned() AS now,
        (t.xmin::pg_catalog.text::pg_catalog.int8
          OPERATOR(pg_catalog.-) pg_catalog.txid_current_if_assigned() OPERATOR(pg_catalog.%) 4294967296
          OPERATOR(pg_catalog.+) 4294967296) OPERATOR(pg_catalog.%) 4294967296 AS later
      FROM pg_catalog.pg_attribute AS t
      WHERE pg_catalog.txid_current_if_assigned() IS NOT NULL
        AND t.attnum OPERATOR(pg_catalog.=) '-1'::pg_catalog.int2
        AND t.attrelid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
    ) AS o
    -- A frozen row can have any xmin, and txid_status fails for a number in the future.
    WHERE CASE WHEN (o.now OPERATOR(pg_catalog.+) o.later)
        OPERATOR(pg_catalog.<) (pg_catalog.txid_snapshot_xmax(pg_catalog.txid_current_snapshot()) OPERATOR(pg_catalog.+) 16777216)
      THEN pg_catalog.txid_status(o.now OPERATOR(pg_catalog.+) o.later) OPERATOR(pg_catalog.=) 'in progress'::pg_catalog.text
      ELSE false END),
  'functions', (
    SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
        f.oid::pg_catalog.int8, n.nspname, f.proname, l.lanname,
        f.provolatile::pg_catalog.text, f.prosecdef)), '[]'::pg_catalog.json)
    FROM pg_catalog.pg_proc AS f
    JOIN pg_catalog.pg_namespace AS n ON n.oid OPERATOR(pg_catalog.=) f.pronamespace
    JOIN pg_catalog.pg_language AS l ON l.oid OPERATOR(pg_catalog.=) f.prolang
    WHERE f.oid OPERATOR(pg_catalog.>=) /* first OID */ 0::pg_catalog.oid),
