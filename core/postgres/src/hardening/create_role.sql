DO $$ DECLARE setting text; name text; BEGIN
  IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = $role) THEN
    EXECUTE pg_catalog.format('CREATE ROLE %I $login', $role);
  ELSIF $is_foreign THEN
    RAISE 'the role % exists, and Writ did not create it for this database', $role;
  END IF;
  EXECUTE pg_catalog.format('COMMENT ON ROLE %I IS %L', $role, $marker);
  EXECUTE pg_catalog.format('ALTER ROLE %I IN DATABASE %I RESET ALL', $role, pg_catalog.current_database());
  FOR setting IN SELECT pg_catalog.unnest(s.setconfig) FROM pg_catalog.pg_db_role_setting AS s
    JOIN pg_catalog.pg_roles AS r ON r.oid = s.setrole LEFT JOIN pg_catalog.pg_database AS d ON d.oid = s.setdatabase
    WHERE r.rolname = $main AND (s.setdatabase = 0 OR d.datname = pg_catalog.current_database()) ORDER BY s.setdatabase
  LOOP
    name := pg_catalog.split_part(setting, '=', 1);
    CONTINUE WHEN name IN ('role', 'search_path', 'session_replication_role');
    BEGIN
      EXECUTE pg_catalog.format('ALTER ROLE %I IN DATABASE %I SET %I = %L',
        $role, pg_catalog.current_database(), name, pg_catalog.substr(setting, pg_catalog.length(name) + 2));
    EXCEPTION WHEN insufficient_privilege THEN RAISE WARNING 'only a superuser can copy the setting %', name;
    END;
  END LOOP;
END $$;
