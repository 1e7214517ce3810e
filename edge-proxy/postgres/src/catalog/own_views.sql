
  -- Views that this transaction has defined, or whose relations and columns it has named anew.
  OPERATOR(pg_catalog.=) ANY (ARRAY(
    SELECT r.ev_class
    FROM pg_catalog.pg_rewrite AS r
    JOIN pg_catalog.pg_depend AS d ON d.classid OPERATOR(pg_catalog.=) 2618::pg_catalog.oid
      AND d.objid OPERATOR(pg_catalog.=) r.oid
    LEFT JOIN pg_catalog.pg_class AS x ON d.refclassid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid
      AND x.oid OPERATOR(pg_catalog.=) d.refobjid
    LEFT JOIN pg_catalog.pg_attribute AS a ON a.attrelid OPERATOR(pg_catalog.=) x.oid
      AND a.attnum OPERATOR(pg_catalog.=) d.refobjsubid
    CROSS JOIN pg_catalog.unnest(ARRAY[r.xmin, x.xmin, a.xmin]) AS m(made)
    WHERE r.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid
      AND {is_own}))
