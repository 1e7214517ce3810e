-- Views, and functions with a parsed body or defaults, that name what another session has locked for itself or waits to lock.
WITH locked AS MATERIALIZED (
  SELECT c.oid, c.reltype FROM pg_catalog.pg_locks AS l
  JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) l.relation
  WHERE l.locktype OPERATOR(pg_catalog.=) 'relation'
    AND l.mode OPERATOR(pg_catalog.=) 'AccessExclusiveLock'
    -- A prepared transaction has no process.
    AND l.pid IS DISTINCT FROM pg_catalog.pg_backend_pid()
    AND l.database OPERATOR(pg_catalog.=) (SELECT b.oid FROM pg_catalog.pg_database AS b
      WHERE b.datname OPERATOR(pg_catalog.=) pg_catalog.current_database())
), named AS (
  SELECT d.classid, d.objid FROM locked AS l
  JOIN pg_catalog.pg_depend AS d ON d.refclassid OPERATOR(pg_catalog.=) 1259::pg_catalog.oid
    AND d.refobjid OPERATOR(pg_catalog.=) l.oid
  UNION
  -- To print a row locks the table that it is of.
  SELECT d.classid, d.objid FROM locked AS l
  JOIN pg_catalog.pg_depend AS d ON d.refclassid OPERATOR(pg_catalog.=) 1247::pg_catalog.oid
    AND d.refobjid OPERATOR(pg_catalog.=) l.reltype
)
SELECT pg_catalog.json_build_object(
  'views', (SELECT COALESCE(pg_catalog.json_agg(DISTINCT r.ev_class::pg_catalog.int8), '[]'::pg_catalog.json)
    FROM named AS d
    JOIN pg_catalog.pg_rewrite AS r ON d.classid OPERATOR(pg_catalog.=) 2618::pg_catalog.oid
      AND r.oid OPERATOR(pg_catalog.=) d.objid AND r.rulename OPERATOR(pg_catalog.=) '_RETURN'::pg_catalog.name),
  'functions', (SELECT COALESCE(pg_catalog.json_agg(d.objid::pg_catalog.int8), '[]'::pg_catalog.json)
    FROM named AS d WHERE d.classid OPERATOR(pg_catalog.=) 1255::pg_catalog.oid)
)::pg_catalog.text
