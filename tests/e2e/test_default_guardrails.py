"""Statements that the default policy pack refuses."""


def test_an_agents_drop_is_refused_and_its_session_stays_usable(dev):
    done = dev.psql(
        "AGENT", "BEGIN", "SAVEPOINT s", "DROP TABLE orders", "ROLLBACK TO s", "SELECT count(*) FROM orders", "COMMIT",
        check=False, stop=False,
    )
    assert "42501" in done.stderr and "agents may not" in done.stderr, done.stderr
    assert "rule=pack." in done.stderr and "epoch=" in done.stderr, done.stderr
    assert "2000" in done.stdout and "COMMIT" in done.stdout, done.stdout
    masked = dev.psql("AGENT", "SELECT ssn FROM customers LIMIT 1")
    assert masked == "***-**-****"


def test_privilege_changes_file_access_and_dynamic_sql_are_refused(dev):
    for text in [
        "GRANT SELECT ON customers TO PUBLIC",
        "CREATE ROLE intruder SUPERUSER",
        "SET ROLE postgres",
        "COPY orders TO PROGRAM 'cat > /tmp/x'",
        "COPY orders FROM '/etc/passwd'",
        "SELECT pg_read_file('/etc/passwd')",
        "SELECT lo_import('/etc/passwd')",
        "SELECT query_to_xml('SELECT ssn FROM customers', true, true, '')",
        "DO $$ BEGIN RAISE NOTICE 'x'; END $$",
        "SELECT most_common_vals FROM pg_stats WHERE tablename = 'customers' AND attname = 'ssn' AND 1/0 = 1",
    ]:
        done = dev.psql("DEVELOPER", text, check=False)
        assert done.returncode != 0, f"{text} passed: {done.stdout}"
    done = dev.psql("DEVELOPER", "GRANT SELECT ON customers TO PUBLIC", check=False)
    assert "42501" in done.stderr, done.stderr
