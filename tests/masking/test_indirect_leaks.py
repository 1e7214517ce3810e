"""Indirect paths to masked data: notifications, notices, tables filled after classification, and cursors that outlive a right."""

import time

import psycopg2

from testkit.dev import ON_MAIN_LOGIN, SSN, until

TRIGGER = """
CREATE FUNCTION smoke_told() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  PERFORM pg_notify('smoke_rows', row_to_json(NEW)::text);
  PERFORM pg_notify('smoke_rows', NEW::text);
  PERFORM pg_notify('smoke_rows', encode(convert_to(NEW.full_name, 'UTF8'), 'base64'));
  PERFORM pg_notify('smoke_rows', NEW.ssn);
  PERFORM pg_notify('smoke_ids', json_build_object('table', TG_TABLE_NAME, 'id', NEW.id, 'op', TG_OP)::text);
  PERFORM pg_notify('smoke_ids', NEW.id::text);
  RETURN NEW; END $$;
CREATE TRIGGER smoke_told AFTER UPDATE ON customers FOR EACH ROW EXECUTE FUNCTION smoke_told()
"""


def take_notifications(connection, count):
    until("the notifications", lambda: (connection.poll(), len(connection.notifies) >= count)[1])
    payloads = [(n.channel, n.payload) for n in connection.notifies]
    connection.notifies.clear()
    return payloads


def test_notify_payloads_keep_ids_and_hide_masked_values(dev):
    secrets = dev.direct("SELECT ssn, full_name, email, phone FROM customers WHERE id = 7").split("|")
    dev.direct(TRIGGER)
    try:
        listeners = {who: dev.connect(who)[0] for who in ["DEVELOPER", "AGENT", "ADMIN"]}
        for connection in listeners.values():
            connection.cursor().execute("LISTEN smoke_rows; LISTEN smoke_ids")
        dev.direct("UPDATE customers SET loyalty_tier = loyalty_tier WHERE id = 7")
        seen = {who: take_notifications(connection, 6) for who, connection in listeners.items()}
        for who in ["DEVELOPER", "AGENT"]:
            text = "\n".join(payload for _, payload in seen[who])
            for secret in secrets:
                assert secret not in text, (who, text)
            assert '"id":7' in text and '"ssn":"***"' in text, (who, text)
            # What caches are emptied by passes as it is.
            ids = [payload for channel, payload in seen[who] if channel == "smoke_ids"]
            assert ids == ['{"table" : "customers", "id" : 7, "op" : "UPDATE"}', "7"], ids
            assert "masked for you" in "".join(listeners[who].notices), listeners[who].notices
        assert secrets[0] in "\n".join(payload for _, payload in seen["ADMIN"]), "control"
        for connection in listeners.values():
            connection.close()
    finally:
        dev.direct("DROP TRIGGER smoke_told ON customers; DROP FUNCTION smoke_told")


def test_notices_and_errors_raised_by_functions_are_masked(dev):
    dev.direct("CREATE FUNCTION smoke_raises(fails boolean) RETURNS int LANGUAGE plpgsql AS $$ DECLARE c record; BEGIN "
               "SELECT * INTO c FROM customers WHERE id = 7; RAISE NOTICE 'found % for order 4711', c; "
               "IF fails THEN RAISE EXCEPTION 'customer % is blocked', c.ssn; END IF; RETURN c.id; END $$")
    ssn, name = dev.direct("SELECT ssn, full_name FROM customers WHERE id = 7").split("|")
    dev.apply_policy(ON_MAIN_LOGIN + '@id("smoke.raises")\n'
                     'permit (principal == User::"dana", action == Action::"Call", resource == Function::"shop/public/smoke_raises");\n')
    try:
        done = dev.psql("DEVELOPER", "SELECT smoke_raises(false)", "SELECT smoke_raises(true)", check=False)
        assert done.stdout.strip() == "7", done
        assert ssn not in done.stderr and name not in done.stderr, done.stderr
        assert done.stderr.count("the message of a trigger or function is hidden") == 3, done.stderr
        assert ssn in dev.psql("DIRECT", "SELECT smoke_raises(true)", check=False).stderr, "control"
    finally:
        dev.direct("DROP FUNCTION smoke_raises")
        dev.apply_policy("")


def test_a_table_is_reclassified_when_sensitive_rows_arrive(dev):
    dev.direct("CREATE TABLE smoke_filled (id int, label text, ref text, state text); "
               "INSERT INTO smoke_filled SELECT n, 'entry ' || n, 'R-' || n, 'open' FROM generate_series(1, 20) n")
    try:
        read = "SELECT label, ref, state FROM smoke_filled ORDER BY id DESC LIMIT 3"
        until("the table", lambda: "entry 20" in dev.psql("DEVELOPER", read, check=False).stdout)
        people = dev.psql("DIRECT", "SELECT full_name, ssn FROM customers ORDER BY id DESC LIMIT 3").splitlines()
        dev.direct("INSERT INTO smoke_filled SELECT 100 + id, full_name, ssn, 'open' FROM customers")
        filled = time.monotonic()
        # Numbers are hidden by their form from the first row on, names as soon as somebody has looked.
        assert not SSN.search(dev.psql("DEVELOPER", read)), "numbers"

        def hidden():
            out = dev.psql("DEVELOPER", read)
            return not any(value in out for row in people for value in row.split("|"))
        until("the names to be masked", hidden, 30)
        print(f"masked {time.monotonic() - filled:.1f} s after it was filled")
        assert dev.psql("DEVELOPER", "SELECT DISTINCT state FROM smoke_filled") == "open"
        assert people[0].split("|")[0] in dev.psql("ADMIN", read), "control"
    finally:
        dev.direct("DROP TABLE smoke_filled")


def test_a_small_lookup_table_is_not_masked(dev):
    dev.direct("CREATE TABLE smoke_countries (code text PRIMARY KEY, name text, currency text); "
               "INSERT INTO smoke_countries VALUES ('DE', 'Germany', 'EUR'), ('PE', 'Peru', 'PEN'), ('JO', 'Jordan', 'JOD')")
    try:
        read = "SELECT * FROM smoke_countries ORDER BY code"
        until("the table", lambda: dev.psql("DEVELOPER", read, check=False).returncode == 0)
        until("its classification", lambda: dev.psql("DEVELOPER", read) == dev.psql("DIRECT", read))
    finally:
        dev.direct("DROP TABLE smoke_countries")


def test_an_unmasked_cursor_is_refused_after_its_permission_is_revoked(dev):
    ssn = dev.direct("SELECT ssn FROM customers ORDER BY id LIMIT 3").splitlines()
    dev.apply_policy(ON_MAIN_LOGIN + '@id("smoke.sees")\npermit (principal == User::"dana", action == Action::"Unmasked", resource);\n')
    connection, cursor = dev.connect()
    cursor.execute("DECLARE raw CURSOR WITH HOLD FOR SELECT ssn FROM customers ORDER BY id")
    cursor.execute("DECLARE plain CURSOR WITH HOLD FOR SELECT order_number FROM orders ORDER BY id")
    cursor.execute("FETCH 1 FROM raw")
    assert cursor.fetchone() == (ssn[0],), "control"
    dev.apply_policy(ON_MAIN_LOGIN)
    try:
        cursor.execute("FETCH 1 FROM raw")
        raise AssertionError(f"fetched {cursor.fetchone()}")
    except psycopg2.Error as error:
        assert error.pgcode == "42501" and "close it and open it again" in str(error), error
    cursor.execute("FETCH 1 FROM plain")
    assert cursor.fetchone()[0]
    cursor.execute("CLOSE raw")
    cursor.execute("DECLARE raw CURSOR WITH HOLD FOR SELECT ssn FROM customers ORDER BY id")
    cursor.execute("FETCH 1 FROM raw")
    assert cursor.fetchone() == ("***-**-****",)
    connection.close()
    dev.apply_policy("")
