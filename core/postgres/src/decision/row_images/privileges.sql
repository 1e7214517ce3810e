-- Default privileges may have opened the new objects to other roles.
DO $$
DECLARE
    grantee text;
BEGIN
    FOR grantee IN
        SELECT DISTINCT CASE WHEN a.grantee = 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END
        FROM (SELECT relacl, relowner FROM pg_class WHERE relnamespace = 'writ'::regnamespace
            UNION ALL SELECT proacl, proowner FROM pg_proc WHERE pronamespace = 'writ'::regnamespace) AS o (acl, owner),
            aclexplode(o.acl) AS a
        WHERE a.grantee <> o.owner
    LOOP
        EXECUTE format('REVOKE ALL ON writ.images, writ.samples FROM %1$s; REVOKE ALL ON ALL FUNCTIONS IN SCHEMA writ FROM %1$s', grantee);
    END LOOP;
END $$;
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA writ FROM PUBLIC;
GRANT EXECUTE ON FUNCTION writ.changes, writ.changed_rows, writ.take_sample TO PUBLIC;
