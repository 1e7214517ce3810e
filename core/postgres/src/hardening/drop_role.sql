-- DROP OWNED would also drop any object that somebody gave to the role. DROP ROLE fails instead.
DO $$ DECLARE relation pg_catalog.regclass; BEGIN
  FOR relation IN SELECT DISTINCT d.objid FROM pg_catalog.pg_shdepend AS d
    JOIN pg_catalog.pg_roles AS r ON r.oid = d.refobjid JOIN pg_catalog.pg_database AS b ON b.oid = d.dbid
    WHERE r.rolname = $role AND b.datname = pg_catalog.current_database() AND d.deptype = 'a'
      AND d.classid = 'pg_catalog.pg_class'::pg_catalog.regclass
  LOOP
    EXECUTE pg_catalog.format('REVOKE ALL ON %s FROM %I', relation, $role);
  END LOOP;
  EXECUTE pg_catalog.format('DROP ROLE IF EXISTS %I', $role);
END $$;
