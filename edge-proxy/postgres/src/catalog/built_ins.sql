-- Every change of a catalog row gives it a new xmin.
SELECT pg_catalog.concat_ws(':', pg_catalog.current_setting('server_version_num'), pg_catalog.count(*),
  pg_catalog.sum(pg_catalog.hashtextextended(r.xmin::pg_catalog.text, r.oid::pg_catalog.int8)))
FROM (
  SELECT xmin, oid FROM pg_catalog.pg_proc WHERE oid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
  UNION ALL
  SELECT xmin, oid FROM pg_catalog.pg_class WHERE oid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
  UNION ALL
  SELECT xmin, attrelid FROM pg_catalog.pg_attribute WHERE attrelid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
  UNION ALL
  SELECT xmin, oid FROM pg_catalog.pg_type WHERE oid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
  UNION ALL
  SELECT xmin, oid FROM pg_catalog.pg_language WHERE oid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
  UNION ALL
  SELECT xmin, tgrelid FROM pg_catalog.pg_trigger WHERE tgrelid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
  UNION ALL
  SELECT xmin, ev_class FROM pg_catalog.pg_rewrite WHERE ev_class OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
  UNION ALL
  SELECT xmin, inhrelid FROM pg_catalog.pg_inherits WHERE inhrelid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
  UNION ALL
  -- A superuser can move a built-in object into any schema.
  SELECT xmin, oid FROM pg_catalog.pg_namespace WHERE oid OPERATOR(pg_catalog.=) ANY (
    SELECT pronamespace FROM pg_catalog.pg_proc WHERE oid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
    UNION
    SELECT relnamespace FROM pg_catalog.pg_class WHERE oid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid
    UNION
    SELECT typnamespace FROM pg_catalog.pg_type WHERE oid OPERATOR(pg_catalog.<) 16384::pg_catalog.oid)
) AS r
