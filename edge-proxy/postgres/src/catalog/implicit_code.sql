  'implicit_code', pg_catalog.json_build_object(
    'functions', (
      SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
          f.oid::pg_catalog.int8,
          -- To print a parsed body locks what it names, and a default the tables whose rows it makes.
          CASE WHEN f.prosqlbody IS NOT NULL
            THEN CASE WHEN f.oid OPERATOR(pg_catalog.<>) ALL ('{}'::pg_catalog.oid[])
              THEN pg_catalog.pg_get_function_sqlbody(f.oid) ELSE '(' END
            WHEN l.lanname OPERATOR(pg_catalog.=) ANY ('{sql,internal,plpgsql}'::pg_catalog.name[])
              OR f.prorettype OPERATOR(pg_catalog.=) 'pg_catalog.trigger'::pg_catalog.regtype::pg_catalog.oid
            THEN f.prosrc END,
          f.prosqlbody IS NOT NULL,
          COALESCE(pg_catalog.to_json(f.proargnames), '[]'::pg_catalog.json),
          CASE WHEN f.proargdefaults IS NOT NULL
            THEN CASE WHEN f.oid OPERATOR(pg_catalog.<>) ALL ('{}'::pg_catalog.oid[])
              THEN pg_catalog.pg_get_expr(f.proargdefaults, 0::pg_catalog.oid) ELSE '(' END END,
          COALESCE(pg_catalog.to_json(f.proconfig), '[]'::pg_catalog.json),
          e.extname,
          COALESCE(g.support, '[]'::pg_catalog.json),
          f.prorettype OPERATOR(pg_catalog.=) 'pg_catalog.trigger'::pg_catalog.regtype::pg_catalog.oid,
          -- Numbers, times, addresses, shapes, bytes, types of extensions that are no texts, and arrays of these.
          l.lanname OPERATOR(pg_catalog.=) 'c'::pg_catalog.name
            AND f.proargtypes::pg_catalog.oid[] OPERATOR(pg_catalog.<@) ARRAY(
              SELECT t.oid FROM pg_catalog.pg_type AS t
              JOIN pg_catalog.pg_type AS y ON y.oid OPERATOR(pg_catalog.=)
                CASE WHEN t.typcategory OPERATOR(pg_catalog.=) 'A'::pg_catalog."char" THEN t.typelem ELSE t.oid END
              WHERE y.oid OPERATOR(pg_catalog.=) ANY
                  ('{16,17,20,21,23,700,701,774,790,829,1700,2281,2950}'::pg_catalog.oid[])
                OR CASE WHEN y.oid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
                  THEN y.typcategory OPERATOR(pg_catalog.=) ANY ('{D,G,I,T,V}'::pg_catalog."char"[])
                  ELSE y.typtype OPERATOR(pg_catalog.=) ANY ('{b,e}'::pg_catalog."char"[])
                    AND y.typcategory OPERATOR(pg_catalog.<>) 'S'::pg_catalog."char" END))),
        '[]'::pg_catalog.json)
      FROM pg_catalog.pg_proc AS f
      JOIN pg_catalog.pg_language AS l ON l.oid OPERATOR(pg_catalog.=) f.prolang
      LEFT JOIN pg_catalog.pg_depend AS d ON d.classid OPERATOR(pg_catalog.=) 1255::pg_catalog.oid
        AND d.objid OPERATOR(pg_catalog.=) f.oid AND d.deptype OPERATOR(pg_catalog.=) 'e'::pg_catalog."char"
      LEFT JOIN pg_catalog.pg_extension AS e ON e.oid OPERATOR(pg_catalog.=) d.refobjid
      LEFT JOIN (
        SELECT a.aggfnoid::pg_catalog.oid AS oid, pg_catalog.to_json(pg_catalog.array_remove(ARRAY[
            a.aggtransfn::pg_catalog.oid::pg_catalog.int8, a.aggfinalfn::pg_catalog.oid::pg_catalog.int8,
            a.aggcombinefn::pg_catalog.oid::pg_catalog.int8, a.aggserialfn::pg_catalog.oid::pg_catalog.int8,
            a.aggdeserialfn::pg_catalog.oid::pg_catalog.int8, a.aggmtransfn::pg_catalog.oid::pg_catalog.int8,
            a.aggminvtransfn::pg_catalog.oid::pg_catalog.int8, a.aggmfinalfn::pg_catalog.oid::pg_catalog.int8],
            0::pg_catalog.int8)) AS support
        FROM pg_catalog.pg_aggregate AS a
      ) AS g ON g.oid OPERATOR(pg_catalog.=) f.oid
      WHERE f.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
        -- No statement may call the functions of the row images, so their bodies are not needed.
        AND f.pronamespace::pg_catalog.regnamespace::pg_catalog.text OPERATOR(pg_catalog.<>) 'writ'::pg_catalog.text),
    'operators', (
      SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
          n.nspname, o.oprname, o.oprcode::pg_catalog.oid::pg_catalog.int8)), '[]'::pg_catalog.json)
      FROM pg_catalog.pg_operator AS o
      JOIN pg_catalog.pg_namespace AS n ON n.oid OPERATOR(pg_catalog.=) o.oprnamespace
      WHERE o.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid),
    'casts', (
      SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
          pg_catalog.format_type(k.castsource, NULL), pg_catalog.format_type(k.casttarget, NULL),
          k.castfunc::pg_catalog.int8)), '[]'::pg_catalog.json)
      FROM pg_catalog.pg_cast AS k
      WHERE k.castfunc OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid),
    'type_names', (
      SELECT COALESCE(pg_catalog.json_agg(DISTINCT y.typname ORDER BY y.typname), '[]'::pg_catalog.json)
      FROM pg_catalog.pg_type AS y LEFT JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) y.typrelid
      WHERE y.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
        AND y.typarray OPERATOR(pg_catalog.<>) 0::pg_catalog.oid
        AND (c.oid IS NULL OR c.relkind OPERATOR(pg_catalog.=) 'c'::pg_catalog."char")),
    'domains', (
      SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
          pg_catalog.format_type(y.oid, NULL), pg_catalog.format_type(y.base, NULL),
          COALESCE(u.functions, '[]'::pg_catalog.json),
          (SELECT COALESCE(pg_catalog.json_agg(t.oid::pg_catalog.int8), '[]'::pg_catalog.json)
            FROM pg_catalog.pg_type AS t
            WHERE u.functions IS NOT NULL
              AND (t.oid OPERATOR(pg_catalog.=) y.oid OR t.typelem OPERATOR(pg_catalog.=) y.oid
                OR t.typbasetype OPERATOR(pg_catalog.=) y.oid
                OR t.typrelid OPERATOR(pg_catalog.=) ANY (ARRAY(SELECT a.attrelid
                  FROM pg_catalog.pg_attribute AS a WHERE a.atttypid OPERATOR(pg_catalog.=) y.oid)))))),
        '[]'::pg_catalog.json)
      FROM (
        SELECT y.oid, y.typbasetype AS base FROM pg_catalog.pg_type AS y
        WHERE y.typtype OPERATOR(pg_catalog.=) 'd'::pg_catalog."char"
          AND y.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
        -- A range checks its bounds as values of the type below it.
        UNION ALL
        SELECT g.rngtypid, g.rngsubtype FROM pg_catalog.pg_range AS g
        WHERE g.rngsubtype OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
        UNION ALL
        SELECT g.rngmultitypid, g.rngsubtype FROM pg_catalog.pg_range AS g
        WHERE g.rngsubtype OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
      ) AS y
      LEFT JOIN (
        SELECT COALESCE(k.contypid, d.objid) AS oid, pg_catalog.json_agg(DISTINCT
            COALESCE(o.oprcode::pg_catalog.oid, d.refobjid)::pg_catalog.int8) AS functions
        FROM pg_catalog.pg_depend AS d
        LEFT JOIN pg_catalog.pg_operator AS o ON d.refclassid OPERATOR(pg_catalog.=) 2617::pg_catalog.oid
          AND o.oid OPERATOR(pg_catalog.=) d.refobjid
        LEFT JOIN pg_catalog.pg_constraint AS k ON d.classid OPERATOR(pg_catalog.=) 2606::pg_catalog.oid
          AND k.oid OPERATOR(pg_catalog.=) d.objid
        WHERE d.classid OPERATOR(pg_catalog.=) ANY ('{1247,2606}'::pg_catalog.oid[])
          AND d.refclassid OPERATOR(pg_catalog.=) ANY ('{1255,2617}'::pg_catalog.oid[])
        GROUP BY 1
      ) AS u ON u.oid OPERATOR(pg_catalog.=) y.oid),
    'hooks', (
      SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
          h.relation::pg_catalog.int8, h.event, h.filled, h.function::pg_catalog.int8,
          pg_catalog.encode(h.arguments, 'hex'))), '[]'::pg_catalog.json)
      FROM (
        SELECT DISTINCT s.relation, s.event, s.filled, s.arguments,
          COALESCE(o.oprcode::pg_catalog.oid, d.refobjid) AS function
        FROM (
          SELECT 2604::pg_catalog.oid AS classid, x.oid AS objid, 0 AS objsubid, x.adrelid AS relation,
            CASE c.attgenerated WHEN 's'::pg_catalog."char" THEN 'generated' WHEN 'v'::pg_catalog."char" THEN 'virtual'
              ELSE 'default' END AS event,
            x.adnum AS filled, NULL::pg_catalog.bytea AS arguments
          FROM pg_catalog.pg_attrdef AS x
          JOIN pg_catalog.pg_attribute AS c ON c.attrelid OPERATOR(pg_catalog.=) x.adrelid
            AND c.attnum OPERATOR(pg_catalog.=) x.adnum
          UNION ALL
          SELECT 1259::pg_catalog.oid, c.attrelid, c.attnum::pg_catalog.int4, c.attrelid,
            CASE c.attgenerated WHEN 's'::pg_catalog."char" THEN 'generated' ELSE 'virtual' END, c.attnum, NULL
          FROM pg_catalog.pg_attribute AS c
          WHERE c.attgenerated OPERATOR(pg_catalog.<>) ''::pg_catalog."char"
          UNION ALL
          SELECT 2606::pg_catalog.oid, k.oid, 0, k.conrelid, 'write', 0::pg_catalog.int2, NULL
          FROM pg_catalog.pg_constraint AS k
          WHERE k.contype OPERATOR(pg_catalog.=) 'c'::pg_catalog."char"
            AND k.conrelid OPERATOR(pg_catalog.<>) 0::pg_catalog.oid
          UNION ALL
          SELECT 1259::pg_catalog.oid, i.indexrelid, 0, i.indrelid, 'write', 0::pg_catalog.int2, NULL
          FROM pg_catalog.pg_index AS i
          UNION ALL
          SELECT 1259::pg_catalog.oid, p.partrelid, 0, p.partrelid, 'write', 0::pg_catalog.int2, NULL
          FROM pg_catalog.pg_partitioned_table AS p
          UNION ALL
          SELECT 3381::pg_catalog.oid, s.oid, 0, s.stxrelid, 'write', 0::pg_catalog.int2, NULL
          FROM pg_catalog.pg_statistic_ext AS s
          UNION ALL
          SELECT 3256::pg_catalog.oid, p.oid, 0, p.polrelid, 'policy', 0::pg_catalog.int2, NULL
          FROM pg_catalog.pg_policy AS p
          UNION ALL
          SELECT 2620::pg_catalog.oid, t.oid, 0, t.tgrelid, 'trigger', 0::pg_catalog.int2, t.tgargs
          FROM pg_catalog.pg_trigger AS t WHERE NOT t.tgisinternal
          AND t.tgfoid::pg_catalog.regproc::pg_catalog.text OPERATOR(pg_catalog.<>) ALL ('{writ.capture,writ.mark_uncovered_writes}'::pg_catalog.text[])
        ) AS s
        JOIN pg_catalog.pg_depend AS d ON d.classid OPERATOR(pg_catalog.=) s.classid
          AND d.objid OPERATOR(pg_catalog.=) s.objid AND d.objsubid OPERATOR(pg_catalog.=) s.objsubid
          AND d.refclassid OPERATOR(pg_catalog.=) ANY ('{1255,2617}'::pg_catalog.oid[])
        LEFT JOIN pg_catalog.pg_operator AS o ON d.refclassid OPERATOR(pg_catalog.=) 2617::pg_catalog.oid
          AND o.oid OPERATOR(pg_catalog.=) d.refobjid
        UNION
        SELECT t.tgrelid, 'trigger', 0::pg_catalog.int2, t.tgargs, t.tgfoid
        FROM pg_catalog.pg_trigger AS t WHERE NOT t.tgisinternal
          AND t.tgfoid::pg_catalog.regproc::pg_catalog.text OPERATOR(pg_catalog.<>) ALL ('{writ.capture,writ.mark_uncovered_writes}'::pg_catalog.text[])
        UNION
        SELECT r.ev_class, 'rule', 0::pg_catalog.int2, NULL, 0::pg_catalog.oid
        FROM pg_catalog.pg_rewrite AS r
        WHERE r.rulename OPERATOR(pg_catalog.<>) '_RETURN'::pg_catalog.name
          AND r.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
        UNION
        SELECT c.oid, 'forced', 0::pg_catalog.int2, NULL, 0::pg_catalog.oid
        FROM pg_catalog.pg_class AS c WHERE c.relforcerowsecurity
        UNION
        SELECT 0::pg_catalog.oid, 'definition', 0::pg_catalog.int2, NULL, e.evtfoid
        FROM pg_catalog.pg_event_trigger AS e
        WHERE e.evtenabled OPERATOR(pg_catalog.<>) 'D'::pg_catalog."char"
          AND e.evtevent OPERATOR(pg_catalog.<>) 'login'::pg_catalog.name
      ) AS h),
    'dependents', ARRAY(
      SELECT pg_catalog.json_build_array(p.relation::pg_catalog.int8, p.dependent::pg_catalog.int8)
      FROM (
        -- An object can depend on a relation, on its row type, or on an array of that type.
        SELECT DISTINCT COALESCE(e.typrelid, y.typrelid, d.refobjid) AS relation, COALESCE(CASE
          WHEN d.classid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid THEN d.objid
          WHEN d.classid OPERATOR(pg_catalog.=) 2618::pg_catalog.oid THEN (SELECT x.ev_class FROM pg_catalog.pg_rewrite AS x WHERE x.oid OPERATOR(pg_catalog.=) d.objid)
          WHEN d.classid OPERATOR(pg_catalog.=) 2606::pg_catalog.oid THEN (SELECT x.conrelid FROM pg_catalog.pg_constraint AS x WHERE x.oid OPERATOR(pg_catalog.=) d.objid)
          WHEN d.classid OPERATOR(pg_catalog.=) 2604::pg_catalog.oid THEN (SELECT x.adrelid FROM pg_catalog.pg_attrdef AS x WHERE x.oid OPERATOR(pg_catalog.=) d.objid)
          WHEN d.classid OPERATOR(pg_catalog.=) 2620::pg_catalog.oid THEN (SELECT x.tgrelid FROM pg_catalog.pg_trigger AS x WHERE x.oid OPERATOR(pg_catalog.=) d.objid)
          WHEN d.classid OPERATOR(pg_catalog.=) 3256::pg_catalog.oid THEN (SELECT x.polrelid FROM pg_catalog.pg_policy AS x WHERE x.oid OPERATOR(pg_catalog.=) d.objid)
          END, 0::pg_catalog.oid) AS dependent
        FROM pg_catalog.pg_depend AS d
        LEFT JOIN pg_catalog.pg_type AS y ON d.refclassid OPERATOR(pg_catalog.=) 1247::pg_catalog.oid AND y.oid OPERATOR(pg_catalog.=) d.refobjid
        LEFT JOIN pg_catalog.pg_type AS e ON e.oid OPERATOR(pg_catalog.=) y.typelem
        WHERE d.refclassid OPERATOR(pg_catalog.=) ANY ('{1247,1259}'::pg_catalog.oid[]) AND d.refobjid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
          -- Partitions, indexes and serial sequences depend on their table automatically.
          AND (d.deptype OPERATOR(pg_catalog.=) 'n'::pg_catalog."char"
            OR (d.classid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid AND d.deptype OPERATOR(pg_catalog.=) 'a'::pg_catalog."char"))
      ) AS p
      WHERE p.relation OPERATOR(pg_catalog.<>) ALL (ARRAY[0::pg_catalog.oid, p.dependent])
        AND NOT EXISTS (SELECT FROM pg_catalog.pg_class AS c WHERE c.oid OPERATOR(pg_catalog.=) p.dependent
          AND (c.relpersistence OPERATOR(pg_catalog.=) 't'::pg_catalog."char" OR c.relkind OPERATOR(pg_catalog.=) ANY ('{i,I}'::pg_catalog."char"[])))
      ORDER BY p.relation, p.dependent),
    'volatile_built_ins', ARRAY(
      SELECT f.oid::pg_catalog.int8 FROM pg_catalog.pg_proc AS f
      WHERE f.provolatile OPERATOR(pg_catalog.=) 'v'::pg_catalog."char"
        AND f.oid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
        AND f.oid OPERATOR(pg_catalog.=) ANY (ARRAY(
          SELECT DISTINCT (pg_catalog.regexp_matches(s.expression::pg_catalog.text, 'funcid ([0-9]{1,5}) ', 'g'))[1]::pg_catalog.oid
          FROM (
            SELECT x.adbin AS expression FROM pg_catalog.pg_attrdef AS x
            UNION ALL SELECT k.conbin FROM pg_catalog.pg_constraint AS k
            UNION ALL SELECT y.typdefaultbin FROM pg_catalog.pg_type AS y
            UNION ALL SELECT p.proargdefaults FROM pg_catalog.pg_proc AS p
            UNION ALL SELECT t.tgqual FROM pg_catalog.pg_trigger AS t
            UNION ALL SELECT p.polqual FROM pg_catalog.pg_policy AS p
            UNION ALL SELECT p.polwithcheck FROM pg_catalog.pg_policy AS p
          ) AS s))
      ORDER BY 1),
    'built_in_calls', ARRAY(
      SELECT pg_catalog.json_build_array(c.relation::pg_catalog.int8, pg_catalog.array_agg(DISTINCT f.oid::pg_catalog.int8))
      FROM (
        -- Format 0 is a call that the author wrote, as opposed to a cast.
        SELECT s.relation, (pg_catalog.regexp_matches(s.expression::pg_catalog.text,
          ':funcid ([0-9]{1,5}) [^{]*:funcformat 0 ', 'g'))[1]::pg_catalog.oid AS function
        FROM (
          SELECT x.adrelid AS relation, x.adbin AS expression FROM pg_catalog.pg_attrdef AS x
          UNION ALL SELECT k.conrelid, k.conbin FROM pg_catalog.pg_constraint AS k
        ) AS s
      ) AS c
      JOIN pg_catalog.pg_proc AS f ON f.oid OPERATOR(pg_catalog.=) c.function
      WHERE f.oid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
        AND f.provolatile OPERATOR(pg_catalog.<>) 'i'::pg_catalog."char"
        AND f.proname OPERATOR(pg_catalog.<>) 'nextval'::pg_catalog.name
      GROUP BY c.relation),
    -- This lists no setting that a client has made up. PL/pgSQL is loaded by its first use, and its prefix is always reserved.
    'module_prefixes', ARRAY(
      SELECT DISTINCT pg_catalog.lower(pg_catalog.split_part(s.name, '.', 1))
      FROM pg_catalog.pg_show_all_settings() AS s
      WHERE s.name OPERATOR(pg_catalog.~~) '%.%'::pg_catalog.text
        AND s.name OPERATOR(pg_catalog.!~~) 'plpgsql.%'::pg_catalog.text
      ORDER BY 1),
    'triggers', (
      SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
          t.tgrelid::pg_catalog.int8, t.tgfoid::pg_catalog.int8,
          CASE WHEN t.tgenabled OPERATOR(pg_catalog.=) 'D'::pg_catalog."char" THEN 0::pg_catalog.int2 ELSE t.tgtype END,
          t.tgattr::pg_catalog.int2[], t.tgdeferrable) ORDER BY t.oid), '[]'::pg_catalog.json)
      FROM pg_catalog.pg_trigger AS t WHERE NOT t.tgisinternal
          AND t.tgfoid::pg_catalog.regproc::pg_catalog.text OPERATOR(pg_catalog.<>) ALL ('{writ.capture,writ.mark_uncovered_writes}'::pg_catalog.text[])),
    'dependencies', (
      SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
          s.relation::pg_catalog.int8, s.filled, s.source::pg_catalog.int8, s.looked_at)), '[]'::pg_catalog.json)
      FROM (
        SELECT x.adrelid AS relation, x.adnum AS filled, d.refobjid AS source, d.refobjsubid AS looked_at
        FROM pg_catalog.pg_depend AS d
        JOIN pg_catalog.pg_attrdef AS x ON x.oid OPERATOR(pg_catalog.=) d.objid
        WHERE d.classid OPERATOR(pg_catalog.=) 2604::pg_catalog.oid
          AND d.refclassid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid
          AND d.refobjsubid OPERATOR(pg_catalog.>) 0
          AND (d.refobjid OPERATOR(pg_catalog.<>) x.adrelid
            OR d.refobjsubid OPERATOR(pg_catalog.<>) x.adnum::pg_catalog.int4)
        UNION
        SELECT d.objid, d.objsubid::pg_catalog.int2, d.refobjid, d.refobjsubid
        FROM pg_catalog.pg_depend AS d
        WHERE d.classid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid
          AND d.refclassid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid
          AND d.objsubid OPERATOR(pg_catalog.>) 0 AND d.refobjsubid OPERATOR(pg_catalog.>) 0
        UNION
        SELECT p.polrelid, 0::pg_catalog.int2, d.refobjid, d.refobjsubid
        FROM pg_catalog.pg_depend AS d
        JOIN pg_catalog.pg_policy AS p ON p.oid OPERATOR(pg_catalog.=) d.objid
        WHERE d.classid OPERATOR(pg_catalog.=) 3256::pg_catalog.oid
          AND d.refclassid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid
          AND d.refobjsubid OPERATOR(pg_catalog.>) 0
      ) AS s),
    'ordering_indexes', (
      SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(i.indrelid::pg_catalog.int8, c.relname, ARRAY(
          SELECT k.k::pg_catalog.int4 FROM pg_catalog.unnest(i.indkey::pg_catalog.int2[]) WITH ORDINALITY AS k
          WHERE k.ordinality OPERATOR(pg_catalog.<=) i.indnkeyatts::pg_catalog.int8
          UNION
          SELECT d.refobjsubid FROM pg_catalog.pg_depend AS d
          WHERE i.indexprs IS NOT NULL AND d.classid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid
            AND d.objid OPERATOR(pg_catalog.=) i.indexrelid AND d.refobjid OPERATOR(pg_catalog.=) i.indrelid
          UNION
          -- An expression on the whole row has no dependencies on columns.
          SELECT a.attnum::pg_catalog.int4 FROM pg_catalog.pg_attribute AS a
          WHERE i.indexprs::pg_catalog.text OPERATOR(pg_catalog.~~) '%:varattno 0 %'
            AND a.attrelid OPERATOR(pg_catalog.=) i.indrelid AND a.attnum OPERATOR(pg_catalog.>) 0::pg_catalog.int2
          ORDER BY 1)) ORDER BY i.indexrelid), '[]'::pg_catalog.json)
      FROM pg_catalog.pg_index AS i
      JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) i.indexrelid
      -- GIN and BRIN have only bitmap scans, which return rows in the table's order.
      WHERE c.relam OPERATOR(pg_catalog.<>) ALL ('{2742,3580}'::pg_catalog.oid[])
        AND (i.indnkeyatts OPERATOR(pg_catalog.>) 1::pg_catalog.int2 OR i.indpred IS NOT NULL)
        AND i.indrelid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
        AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"
        AND c.relnamespace OPERATOR(pg_catalog.<>) 99::pg_catalog.oid),
    'compared_columns', (
      SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(s.indrelid::pg_catalog.int8, s.attnum) ORDER BY s.indrelid, s.attnum),
        '[]'::pg_catalog.json)
      FROM (
        SELECT i.indrelid, a.attnum
        FROM pg_catalog.pg_index AS i
        JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) i.indexrelid
        JOIN pg_catalog.pg_attribute AS a ON a.attrelid OPERATOR(pg_catalog.=) i.indrelid AND a.attnum OPERATOR(pg_catalog.>) 0::pg_catalog.int2
        WHERE i.indrelid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
          AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"
          AND c.relnamespace OPERATOR(pg_catalog.<>) 99::pg_catalog.oid
          -- The number 0 stands for the whole row.
          AND (a.attnum OPERATOR(pg_catalog.=) ANY (i.indkey::pg_catalog.int2[])
            OR pg_catalog.concat(i.indexprs, i.indpred) OPERATOR(pg_catalog.~~) '%:varattno 0 %'
            OR pg_catalog.concat(i.indexprs, i.indpred) OPERATOR(pg_catalog.~~) pg_catalog.concat('%:varattno ', a.attnum, ' %'))
        UNION
        SELECT k.conrelid, pg_catalog.unnest(k.conkey) FROM pg_catalog.pg_constraint AS k
        WHERE k.contype OPERATOR(pg_catalog.=) 'f'::pg_catalog."char"
      ) AS s),
    'partition_columns', (
      SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(s.attrelid::pg_catalog.int8, s.attnum) ORDER BY s.attrelid, s.attnum),
        '[]'::pg_catalog.json)
      FROM (
        SELECT a.attrelid, a.attnum
        FROM pg_catalog.pg_partitioned_table AS p
        JOIN pg_catalog.pg_attribute AS a ON a.attrelid OPERATOR(pg_catalog.=) p.partrelid AND a.attnum OPERATOR(pg_catalog.>) 0::pg_catalog.int2
        WHERE a.attnum OPERATOR(pg_catalog.=) ANY (p.partattrs::pg_catalog.int2[])
          OR p.partexprs::pg_catalog.text OPERATOR(pg_catalog.~~) '%:varattno 0 %'
          OR p.partexprs::pg_catalog.text OPERATOR(pg_catalog.~~) pg_catalog.concat('%:varattno ', a.attnum, ' %')
        UNION
        -- The check of a single child says no more than that of an ordinary table.
        SELECT a.attrelid, a.attnum
        FROM pg_catalog.pg_inherits AS i
        JOIN pg_catalog.pg_constraint AS k ON k.conrelid OPERATOR(pg_catalog.=) i.inhrelid
          AND k.contype OPERATOR(pg_catalog.=) 'c'::pg_catalog."char" AND k.coninhcount OPERATOR(pg_catalog.=) 0
        JOIN pg_catalog.pg_attribute AS own ON own.attrelid OPERATOR(pg_catalog.=) k.conrelid AND own.attnum OPERATOR(pg_catalog.=) ANY (k.conkey)
        JOIN pg_catalog.pg_attribute AS a ON a.attrelid OPERATOR(pg_catalog.=) i.inhparent AND a.attname OPERATOR(pg_catalog.=) own.attname
        GROUP BY a.attrelid, a.attnum
        HAVING pg_catalog.count(DISTINCT i.inhrelid) OPERATOR(pg_catalog.>) 1
          -- Neither does a check that the children repeat.
          AND pg_catalog.count(DISTINCT pg_catalog.regexp_replace(k.conbin::pg_catalog.text, ':location -?[0-9]+', '', 'g')) OPERATOR(pg_catalog.>) 1
      ) AS s),
    'keys', (
      SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
          s.relation::pg_catalog.int8, s.name, s.kind, s.attnums, s.referenced::pg_catalog.int8,
          s.there, s.has_action)), '[]'::pg_catalog.json)
      FROM (
        SELECT i.indrelid AS relation, c.relname AS name,
          CASE WHEN i.indisexclusion THEN 'x'
            WHEN i.indisprimary AND i.indimmediate AND i.indisvalid THEN 'p' ELSE 'u' END AS kind,
          (SELECT COALESCE(pg_catalog.json_agg(DISTINCT a.looked_at), '[]'::pg_catalog.json) FROM (
            SELECT k.k::pg_catalog.int4 AS looked_at
            FROM pg_catalog.unnest(i.indkey::pg_catalog.int2[]) WITH ORDINALITY AS k
            WHERE k.ordinality OPERATOR(pg_catalog.<=) i.indnkeyatts::pg_catalog.int8
              AND k.k OPERATOR(pg_catalog.>) 0::pg_catalog.int2
            UNION ALL
            SELECT d.refobjsubid FROM pg_catalog.pg_depend AS d
            WHERE (i.indexprs IS NOT NULL OR i.indpred IS NOT NULL)
              AND d.classid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid
              AND d.objid OPERATOR(pg_catalog.=) i.indexrelid
              AND d.refclassid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid
              AND d.refobjid OPERATOR(pg_catalog.=) i.indrelid
              AND d.refobjsubid OPERATOR(pg_catalog.>) 0) AS a) AS attnums,
          0::pg_catalog.oid AS referenced, '[]'::pg_catalog.json AS there, false AS has_action
        FROM pg_catalog.pg_index AS i
        JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) i.indexrelid
        WHERE (i.indisunique OR i.indisexclusion)
          AND i.indrelid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
          AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"
          AND c.relnamespace OPERATOR(pg_catalog.<>) 99::pg_catalog.oid
        UNION ALL
        SELECT k.conrelid, k.conname, k.contype::pg_catalog.text, COALESCE(pg_catalog.to_json(k.conkey), '[]'::pg_catalog.json),
          k.confrelid, COALESCE(pg_catalog.to_json(k.confkey), '[]'::pg_catalog.json),
          ARRAY[k.confdeltype, k.confupdtype] OPERATOR(pg_catalog.&&) '{c,n,d}'::pg_catalog."char"[]
        FROM pg_catalog.pg_constraint AS k
        WHERE k.contype OPERATOR(pg_catalog.=) ANY ('{f,c}'::pg_catalog."char"[])
          AND k.conrelid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
        UNION ALL
        -- A new partition is compared with the rows of the default one.
        SELECT p.partrelid, 'default partition', 'd',
          CASE WHEN 0::pg_catalog.int2 OPERATOR(pg_catalog.=) ANY (p.partattrs::pg_catalog.int2[]) THEN (
              SELECT pg_catalog.json_agg(a.attnum) FROM pg_catalog.pg_attribute AS a
              WHERE a.attrelid OPERATOR(pg_catalog.=) p.partrelid
                AND a.attnum OPERATOR(pg_catalog.>) 0::pg_catalog.int2)
            ELSE pg_catalog.to_json(p.partattrs::pg_catalog.int2[]) END,
          0::pg_catalog.oid, '[]'::pg_catalog.json, false
        FROM pg_catalog.pg_partitioned_table AS p
        WHERE p.partdefid OPERATOR(pg_catalog.<>) 0::pg_catalog.oid
      ) AS s),
    'view_inputs', pg_catalog.json_build_object(
      'called_functions', (
        SELECT COALESCE(pg_catalog.json_object_agg(s.caller, s.functions), '{}'::pg_catalog.json)
        FROM (
          SELECT COALESCE(r.ev_class, d.objid) AS caller, pg_catalog.json_agg(DISTINCT
            COALESCE(o.oprcode::pg_catalog.oid, d.refobjid)::pg_catalog.int8) AS functions
          FROM pg_catalog.pg_depend AS d
          LEFT JOIN pg_catalog.pg_rewrite AS r ON d.classid OPERATOR(pg_catalog.=) 2618::pg_catalog.oid
            AND r.oid OPERATOR(pg_catalog.=) d.objid
          LEFT JOIN pg_catalog.pg_operator AS o ON d.refclassid OPERATOR(pg_catalog.=) 2617::pg_catalog.oid
            AND o.oid OPERATOR(pg_catalog.=) d.refobjid
          WHERE d.classid OPERATOR(pg_catalog.=) ANY ('{1255,2618}'::pg_catalog.oid[])
            AND d.objid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
            AND d.refclassid OPERATOR(pg_catalog.=) ANY ('{1255,2617}'::pg_catalog.oid[])
          GROUP BY 1
        ) AS s),
      'invoker_views', ARRAY(
        SELECT c.oid::pg_catalog.int8 FROM pg_catalog.pg_class AS c, pg_catalog.pg_options_to_table(c.reloptions) AS o
        WHERE c.relkind OPERATOR(pg_catalog.=) 'v'::pg_catalog."char"
          AND c.relpersistence OPERATOR(pg_catalog.<>) 't'::pg_catalog."char"
          AND CASE WHEN o.option_name OPERATOR(pg_catalog.=) 'security_invoker'::pg_catalog.text
            THEN o.option_value::pg_catalog.bool END
        ORDER BY 1),
      'settings', (
        SELECT pg_catalog.json_object_agg(s.name, pg_catalog.current_setting(s.name))
        FROM pg_catalog.unnest(ARRAY['TimeZone', 'timezone_abbreviations', 'DateStyle', 'IntervalStyle', 'extra_float_digits',
          'bytea_output', 'lc_monetary', 'lc_numeric', 'lc_time', 'array_nulls', 'default_text_search_config',
          'gin_fuzzy_search_limit']::pg_catalog.text[]) AS s (name))),
    -- What is not told above has another row version once it was replaced.
    'versions', pg_catalog.json_build_object(
      'functions', (
        SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
            f.oid::pg_catalog.int8, f.xmin::pg_catalog.text)), '[]'::pg_catalog.json)
        FROM pg_catalog.pg_proc AS f WHERE f.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid),
      'relations', (
        SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
            v.relation::pg_catalog.int8, v.version)), '[]'::pg_catalog.json)
        FROM (
          -- What runs, and behind a bar what defaults give that run nothing which anybody wrote.
          SELECT s.relation, pg_catalog.concat(
              pg_catalog.sum(pg_catalog.hashtextextended(s.made, s.part::pg_catalog.int8)) FILTER (WHERE s.runs), '|',
              pg_catalog.sum(pg_catalog.hashtextextended(s.made, s.part::pg_catalog.int8)) FILTER (WHERE NOT s.runs)) AS version
          FROM (
            SELECT x.adrelid AS relation, x.adbin::pg_catalog.text AS made, x.oid AS part,
              EXISTS (SELECT FROM pg_catalog.pg_depend AS d
                WHERE d.classid OPERATOR(pg_catalog.=) 2604::pg_catalog.oid AND d.objid OPERATOR(pg_catalog.=) x.oid
                  AND d.refclassid OPERATOR(pg_catalog.=) ANY (ARRAY[1247, 1255, 2617]::pg_catalog.oid[]))
              OR EXISTS (SELECT FROM pg_catalog.regexp_matches(x.adbin::pg_catalog.text, 'funcid ([0-9]+)', 'g') AS m (found)
                JOIN pg_catalog.pg_proc AS f ON f.oid OPERATOR(pg_catalog.=) m.found[1]::pg_catalog.oid
                WHERE f.provolatile OPERATOR(pg_catalog.<>) 'i'::pg_catalog."char"
                  AND f.proname OPERATOR(pg_catalog.<>) ALL (ARRAY['now', 'transaction_timestamp', 'statement_timestamp',
                    'clock_timestamp', 'timezone', 'date', 'time', 'timestamptz_pl_interval', 'timestamptz_mi_interval', 'random',
                    'gen_random_uuid', 'nextval']::pg_catalog.name[])) AS runs
            FROM pg_catalog.pg_attrdef AS x
            UNION ALL
            SELECT t.tgrelid, t.xmin::pg_catalog.text, t.oid, true
            FROM pg_catalog.pg_trigger AS t WHERE NOT t.tgisinternal
          AND t.tgfoid::pg_catalog.regproc::pg_catalog.text OPERATOR(pg_catalog.<>) ALL ('{writ.capture,writ.mark_uncovered_writes}'::pg_catalog.text[])
            UNION ALL
            SELECT r.ev_class, r.xmin::pg_catalog.text, r.oid, true
            FROM pg_catalog.pg_rewrite AS r
            WHERE r.rulename OPERATOR(pg_catalog.<>) '_RETURN'::pg_catalog.name
              AND r.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
            UNION ALL
            SELECT k.conrelid, k.xmin::pg_catalog.text, k.oid, true
            FROM pg_catalog.pg_constraint AS k
            WHERE k.contype OPERATOR(pg_catalog.=) 'c'::pg_catalog."char"
              AND k.conrelid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
            UNION ALL
            SELECT p.polrelid, p.xmin::pg_catalog.text, p.oid, true FROM pg_catalog.pg_policy AS p
            UNION ALL
            -- Where the rows of a foreign table are.
            SELECT g.ftrelid, pg_catalog.concat_ws(':', g.xmin::pg_catalog.text, e.xmin::pg_catalog.text), g.ftrelid, true
            FROM pg_catalog.pg_foreign_table AS g
            JOIN pg_catalog.pg_foreign_server AS e ON e.oid OPERATOR(pg_catalog.=) g.ftserver
          ) AS s GROUP BY s.relation
        ) AS v),
      -- A printed definition reads otherwise, too, once something in it has another name.
      'definitions', (
        SELECT COALESCE(pg_catalog.json_agg(pg_catalog.json_build_array(
            v.sort, v.oid::pg_catalog.int8, v.version)), '[]'::pg_catalog.json)
        FROM (
          SELECT s.sort, s.oid, pg_catalog.concat_ws(':', s.made, pg_catalog.sum(pg_catalog.hashtextextended(
              ARRAY[d.refclassid::pg_catalog.text, d.refobjsubid::pg_catalog.text, n.nspname::pg_catalog.text,
                c.relname::pg_catalog.text, a.attname::pg_catalog.text, f.proname::pg_catalog.text,
                o.oprname::pg_catalog.text, y.typname::pg_catalog.text]::pg_catalog.text,
              d.refobjid::pg_catalog.int8))) AS version
          FROM (
            SELECT 'view' AS sort, r.ev_class AS oid, r.xmin::pg_catalog.text AS made,
              2618::pg_catalog.oid AS classid, r.oid AS objid
            FROM pg_catalog.pg_rewrite AS r
            WHERE r.rulename OPERATOR(pg_catalog.=) '_RETURN'::pg_catalog.name
              AND r.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
            UNION ALL
            SELECT 'function', f.oid, f.xmin::pg_catalog.text, 1255::pg_catalog.oid, f.oid
            FROM pg_catalog.pg_proc AS f
            WHERE f.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
              AND (f.prosqlbody IS NOT NULL OR f.proargdefaults IS NOT NULL)
          ) AS s
          LEFT JOIN pg_catalog.pg_depend AS d ON d.classid OPERATOR(pg_catalog.=) s.classid
            AND d.objid OPERATOR(pg_catalog.=) s.objid
          LEFT JOIN pg_catalog.pg_class AS c ON d.refclassid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid
            AND c.oid OPERATOR(pg_catalog.=) d.refobjid
          LEFT JOIN pg_catalog.pg_attribute AS a ON a.attrelid OPERATOR(pg_catalog.=) c.oid
            AND a.attnum OPERATOR(pg_catalog.=) d.refobjsubid
          LEFT JOIN pg_catalog.pg_proc AS f ON d.refclassid OPERATOR(pg_catalog.=) 1255::pg_catalog.oid
            AND f.oid OPERATOR(pg_catalog.=) d.refobjid
          LEFT JOIN pg_catalog.pg_operator AS o ON d.refclassid OPERATOR(pg_catalog.=) 2617::pg_catalog.oid
            AND o.oid OPERATOR(pg_catalog.=) d.refobjid
          LEFT JOIN pg_catalog.pg_type AS y ON d.refclassid OPERATOR(pg_catalog.=) 1247::pg_catalog.oid
            AND y.oid OPERATOR(pg_catalog.=) d.refobjid
          LEFT JOIN pg_catalog.pg_namespace AS n ON n.oid OPERATOR(pg_catalog.=)
            COALESCE(c.relnamespace, f.pronamespace, o.oprnamespace, y.typnamespace)
          GROUP BY s.sort, s.oid, s.made
        ) AS v))
  )
)::pg_catalog.text
