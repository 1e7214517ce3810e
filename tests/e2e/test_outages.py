"""The acceptance test: everything that the README promises, on real parts, each asserted.

Runs `writ dev --separate --detach` in a temporary directory and drives it with psql, pg_dump and psycopg2. Prints one
line per promise; the first that is broken ends it with exit code 1.
"""

import concurrent.futures
import glob
import io
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import traceback
import urllib.parse
import urllib.request

import psycopg2

import smoke_binding
import smoke_cluster
import smoke_guardrails
import smoke_hostile
import smoke_install
import smoke_lake
import smoke_late
import smoke_operations
import smoke_logins
import smoke_masking
import smoke_pooling
import smoke_regions
import smoke_results
import smoke_runner
import smoke_startup
import smoke_storms
import smoke_takeover
import smoke_traces
import smoke_ways

WRIT = os.path.abspath(sys.argv[1])
DIR = tempfile.mkdtemp(prefix="writ-smoke-")
ENV = dict(os.environ)
SSN = re.compile(r"\b\d{3}-\d{2}-\d{4}\b")


def free_port_base():
    """The first of eight free ports in a row."""
    for base in range(17400, 30000, 10):
        sockets = []
        try:
            for offset in range(8):
                s = socket.socket()
                sockets.append(s)
                s.bind(("127.0.0.1", base + offset))
            return base
        except OSError:
            continue
        finally:
            for s in sockets:
                s.close()
    raise SystemExit("no free ports")


def run(args, check=True, timeout=120, **more):
    done = subprocess.run(args, capture_output=True, text=True, env={**ENV, **more}, timeout=timeout)
    if check and done.returncode != 0:
        raise AssertionError(f"{args} failed ({done.returncode}):\n{done.stdout}\n{done.stderr}")
    return done


def writ(*args, token=None, check=True, env=None):
    more = {"WRIT_TOKEN": ENV[f"WRIT_TOKEN_{token}"]} if token else {}
    return run([WRIT, *args], check=check, **more, **(env or {}))


def url(who):
    return ENV["WRIT_DIRECT_URL"] if who == "DIRECT" else ENV[f"WRIT_URL_{who}"]


def password(who):
    """What the edge takes from who; WRIT_TOKEN_* are for the control plane alone."""
    return urllib.parse.unquote(urllib.parse.urlsplit(url(who)).password)


def psql(who, *commands, check=True, args=(), stop=True):
    line = ["psql", url(who), "-X", "-A", "-t", "-v", f"ON_ERROR_STOP={int(stop)}", "-v", "VERBOSITY=verbose", *args]
    for command in commands:
        line += ["-c", command]
    done = run(line, check=check)
    return done if not check else done.stdout.strip()


def lake(query):
    out = writ("audit", "sql", query, "--json")
    return json.loads(out.stdout)


def until(what, condition, seconds=20.0):
    """Waits for a condition; the last value is in the error."""
    deadline = time.monotonic() + seconds
    value = None
    while time.monotonic() < deadline:
        value = condition()
        if value:
            return value
        time.sleep(0.02)
    raise AssertionError(f"{what}: not within {seconds} s (last: {value!r})")


def read_env():
    with open(os.path.join(DIR, "dev.env"), encoding="utf-8") as file:
        for line in file:
            name, _, value = line.strip().partition("=")
            ENV[name] = value[1:-1].replace("'\\''", "'")


class Held:
    """A statement that a developer runs in psql and that waits for an approval."""

    def __init__(self, *commands, who="DEVELOPER"):
        before = {a["id"] for a in pending()}
        line = ["psql", url(who), "-X", "-A", "-t", "-v", "VERBOSITY=verbose"]
        for command in commands:
            line += ["-c", command]
        self.process = subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=ENV)
        self.request = until("a request", lambda: next((a for a in pending() if a["id"] not in before), None))
        self.id = self.request["id"]

    def end(self):
        out, err = self.process.communicate(timeout=60)
        return out.strip(), err


def pending():
    return json.loads(writ("approvals", "list", "--json", token="DBA1").stdout)


def edge_says(path):
    port = int(ENV["WRIT_EDGE"].split(":")[1]) + 4
    return urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=5).read().decode()


STEPS = []


def step(f):
    STEPS.append(f)
    return f


# ---- masking -------------------------------------------------------------------------------------------------------

@step
def select_star_is_masked():
    out = psql("DEVELOPER", "SELECT * FROM customers ORDER BY id")
    real = psql("DIRECT", "SELECT ssn, email, phone, card_number, full_name FROM customers").splitlines()
    for row in real:
        for value in row.split("|"):
            assert not value or value not in out, f"leaked {value}"
    assert "***-**-****" in out and out.count("\n") == 499


@step
def every_shape_is_masked():
    ssn = psql("DIRECT", "SELECT ssn FROM customers WHERE id = 1")
    assert psql("DEVELOPER", f"SELECT count(*) FROM customers WHERE ssn = '{ssn}'") == "0"
    assert psql("DEVELOPER", f"SELECT count(*) FROM customers a JOIN (VALUES ('{ssn}')) v(s) ON a.ssn = v.s") == "0"
    order = psql("DEVELOPER", "SELECT id FROM customers ORDER BY ssn, id LIMIT 5").split()
    assert order == ["1", "2", "3", "4", "5"], order
    for text in [
        "COPY customers TO STDOUT",
        "COPY (SELECT ssn FROM customers) TO STDOUT",
        "WITH c AS (SELECT * FROM customers) SELECT row_to_json(c) FROM c",
        "SELECT c::text FROM customers c",
        "SELECT ssn FROM customers UNION SELECT card_number FROM payments",
        "SELECT (SELECT max(ssn) FROM customers), array_agg(phone) FROM customers",
        "SELECT body FROM support_tickets",
    ]:
        out = psql("DEVELOPER", text)
        assert ssn not in out and not SSN.search(out), f"{text} leaked: {out[:200]}"


@step
def cursors_and_failed_casts_are_masked():
    out = psql("DEVELOPER", "BEGIN; DECLARE c CURSOR FOR SELECT ssn FROM customers; FETCH ALL FROM c; COMMIT")
    assert not SSN.search(out), out[:200]
    done = psql("DEVELOPER", "SELECT ssn::int FROM customers", check=False)
    assert done.returncode != 0 and not SSN.search(done.stderr), done.stderr
    assert "22P02" in done.stderr, done.stderr


@step
def look_alikes_are_not_masked():
    for text in [
        "SELECT order_number, status FROM orders ORDER BY id",
        "SELECT sku, ean, title FROM products ORDER BY id",
        "SELECT customer_uuid, loyalty_tier FROM customers ORDER BY id",
        "SELECT reference, method FROM payments ORDER BY id",
    ]:
        assert psql("DEVELOPER", text) == psql("DIRECT", text), text


@step
def who_may_sees_it_unmasked():
    text = "SELECT * FROM customers ORDER BY id"
    assert psql("ADMIN", text) == psql("DIRECT", text)


@step
def a_new_column_is_masked_until_it_is_classified():
    psql("DIRECT", "ALTER TABLE customers ADD COLUMN mother_maiden_name text DEFAULT 'Canary-7731'")
    try:
        seen = until("the new column", lambda: (lambda d: d.stdout if d.returncode == 0 else None)(
            psql("DEVELOPER", "SELECT mother_maiden_name FROM customers LIMIT 1", check=False)))
        assert "Canary" not in seen, seen
    finally:
        psql("DIRECT", "ALTER TABLE customers DROP COLUMN mother_maiden_name")
        # Made behind the edge's back: it learns of it within a second.
        until("the old columns", lambda: psql("DEVELOPER", "SELECT * FROM customers", check=False).returncode == 0)


# ---- drivers -------------------------------------------------------------------------------------------------------

@step
def a_python_driver_works():
    with psycopg2.connect(url("DEVELOPER")) as connection, connection.cursor() as cursor:
        cursor.execute("SELECT id, ssn, birth_date FROM customers WHERE id = %s", (1,))
        row = cursor.fetchone()
        assert row[0] == 1 and row[1] == "***-**-****", row
        cursor.execute("CREATE TEMP TABLE t (x int)")
        cursor.execute("INSERT INTO t SELECT generate_series(1, 10)")
        cursor.execute("SELECT sum(x) FROM t")
        assert cursor.fetchone() == (55,)
        with connection.cursor("server_side") as server_side:
            server_side.execute("SELECT ssn FROM customers")
            assert {r[0] for r in server_side.fetchmany(50)} == {"***-**-****"}
        try:
            cursor.execute("SELECT 1/0")
        except psycopg2.errors.DivisionByZero:
            connection.rollback()
        cursor.execute("SELECT count(*) FROM orders")
        assert cursor.fetchone() == (2000,)
    connection.close()


@step
def copy_in_cancel_and_notifications_work():
    connection = psycopg2.connect(url("DEVELOPER"))
    cursor = connection.cursor()
    rows = "".join(f"{n}\tSKU-{n}\t{n:013}\ttitle\t1\t1\n" for n in range(50_000, 60_000))
    cursor.copy_expert("COPY products FROM STDIN", io.StringIO(rows))
    cursor.execute("SELECT count(*) FROM products WHERE id >= 50000")
    assert cursor.fetchone() == (10_000,)
    try:
        cursor.copy_expert("COPY products FROM STDIN", io.StringIO("not\ta row\n"))
        raise AssertionError("a broken row was taken")
    except psycopg2.errors.InvalidTextRepresentation:
        connection.rollback()
    cursor.execute("SELECT count(*) FROM products WHERE id >= 50000")
    assert cursor.fetchone() == (0,)
    connection.rollback()
    threading.Timer(0.5, connection.cancel).start()
    began = time.monotonic()
    try:
        cursor.execute("SELECT pg_sleep(60)")
        raise AssertionError("not cancelled")
    except psycopg2.errors.QueryCanceled:
        assert time.monotonic() - began < 10
    connection.rollback()
    connection.autocommit = True
    cursor.execute("LISTEN smoke; NOTIFY smoke, 'hello'")
    until("a notification", lambda: (connection.poll(), connection.notifies)[1])
    assert connection.notifies.pop().payload == "hello"
    connection.close()


def pgbench():
    return sorted(glob.glob("/usr/lib/postgresql/*/bin/pgbench"))[-1]


@step
def pipelines_work():
    script = os.path.join(DIR, "pipeline.sql")
    with open(script, "w", encoding="utf-8") as file:
        file.write("\\set id random(1, 500)\n\\startpipeline\n"
                   + "SELECT loyalty_tier FROM customers WHERE id = :id;\n" * 20 + "\\endpipeline\n")
    for mode in ["extended", "prepared"]:
        out = run([pgbench(), "-n", "-M", mode, "-f", script, "-c", "4", "-t", "25", url("DEVELOPER")]).stdout
        assert "number of transactions actually processed: 100/100" in out, out


@step
def pg_dump_works_and_is_masked():
    dump = run(["pg_dump", url("DEVELOPER"), "--table", "customers", "--table", "products"]).stdout
    assert "CREATE TABLE public.customers" in dump and "COPY public.customers" in dump
    assert "***-**-****" in dump and "SKU-" in dump
    ssn = psql("DIRECT", "SELECT ssn FROM customers WHERE id = 2")
    assert ssn not in dump
    admin = run(["pg_dump", url("ADMIN"), "--table", "customers", "--data-only"]).stdout
    assert ssn in admin


@step
def psql_describes_tables():
    for command in ["\\d", "\\dt+", "\\d customers", "\\df", "\\dn", "\\l", "\\du", "\\dx", "\\di"]:
        psql("DEVELOPER", command)


@step
def ddl_and_a_migration_work():
    for begin, end in [("SELECT 0", "SELECT 0"), ("BEGIN", "COMMIT")]:
        out = psql(
            "DEVELOPER",
            begin,
            "CREATE TABLE migrated (id int PRIMARY KEY, label text)",
            "INSERT INTO migrated VALUES (1, 'a') RETURNING id",
            "SELECT count(*) FROM migrated WHERE id = 1",
            end,
            "SELECT id FROM migrated",
        )
        assert out.splitlines()[-1] == "1", out
        psql("DIRECT", "DROP TABLE migrated")


# ---- guardrails ----------------------------------------------------------------------------------------------------

@step
def an_agent_is_refused_and_goes_on():
    done = psql(
        "AGENT", "BEGIN", "SAVEPOINT s", "DROP TABLE orders", "ROLLBACK TO s", "SELECT count(*) FROM orders", "COMMIT",
        check=False, stop=False,
    )
    assert "42501" in done.stderr and "agents may not" in done.stderr, done.stderr
    assert "rule=pack." in done.stderr and "epoch=" in done.stderr, done.stderr
    assert "2000" in done.stdout and "COMMIT" in done.stdout, done.stdout
    masked = psql("AGENT", "SELECT ssn FROM customers LIMIT 1")
    assert masked == "***-**-****"


@step
def guardrails_refuse():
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
        done = psql("DEVELOPER", text, check=False)
        assert done.returncode != 0, f"{text} passed: {done.stdout}"
    done = psql("DEVELOPER", "GRANT SELECT ON customers TO PUBLIC", check=False)
    assert "42501" in done.stderr, done.stderr


# ---- approvals -----------------------------------------------------------------------------------------------------

@step
def an_approved_delete_goes_on_in_its_transaction():
    held = Held("BEGIN", "INSERT INTO products VALUES (9001, 'SKU-X', '0', 't', 1, 1)", "DELETE FROM order_items",
                "SELECT count(*) FROM order_items", "ROLLBACK")
    shown = json.loads(writ("approvals", "show", held.id, "--json", token="DBA1").stdout)
    text = json.dumps(shown)
    assert "user:dana" in text and "DELETE FROM order_items" in text and "order_items" in text, text
    refused = writ("approvals", "approve", held.id, token="DEVELOPER", check=False)
    assert refused.returncode == 1, "a requester approved itself"
    writ("approvals", "approve", held.id, token="DBA1")
    out, err = held.end()
    assert "DELETE 4" in out and "ROLLBACK" in out, (out, err)
    assert held.id in err and "NOTICE" in err, err
    assert int(psql("DIRECT", "SELECT count(*) FROM order_items")) > 0


@step
def a_statement_of_the_extended_protocol_is_held_too():
    # pgbench sends it with Parse, Bind and Execute.
    script = os.path.join(DIR, "delete.sql")
    with open(script, "w", encoding="utf-8") as file:
        file.write("BEGIN;\nDELETE FROM order_items;\nROLLBACK;\n")
    before = {a["id"] for a in pending()}
    process = subprocess.Popen([pgbench(), "-n", "-M", "extended", "-f", script, "-c", "1", "-t", "1", url("DEVELOPER")],
                               stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=ENV)
    request = until("a request", lambda: next((a for a in pending() if a["id"] not in before), None))
    writ("approvals", "approve", request["id"], token="DBA1")
    out, err = process.communicate(timeout=60)
    assert "processed: 1/1" in out and request["id"] in err, (out, err)


@step
def a_denied_delete_ends_with_the_reason():
    held = Held("DELETE FROM order_items")
    writ("approvals", "deny", held.id, "--reason", "not on a Friday", token="DBA2")
    out, err = held.end()
    assert "57014" in err and "not on a Friday" in err and out == "", (out, err)


@step
def cancelling_ends_a_held_delete():
    held = Held("DELETE FROM order_items", "SELECT 'still here'")
    held.process.send_signal(signal.SIGINT)
    out, err = held.end()
    assert "57014" in err, (out, err)
    until("the request to end", lambda: held.id not in {a["id"] for a in pending()})


@step
def a_request_times_out():
    policy = os.path.join(DIR, "short.cedar")
    with open(policy, "w", encoding="utf-8") as file:
        file.write(
            '@id("smoke.short")\n@approvers("dba")\n@quorum("1")\n@expires("2s")\n@reason("short")\n'
            'forbid (principal, action == Action::"WithoutApproval", resource)\n'
            'when { !context.bounded };\n'
        )
    writ("policy", "apply", policy, token="ADMIN")
    held = Held("DELETE FROM order_items")
    out, err = held.end()
    assert "57014" in err and "expired" in err, (out, err)


@step
def a_grant_covers_nothing_else():
    connection = psycopg2.connect(url("DEVELOPER"))
    connection.autocommit = True
    before = {a["id"] for a in pending()}
    result = {}

    def attempt():
        try:
            connection.cursor().execute("DELETE FROM order_items WHERE true")
        except psycopg2.Error as error:
            result["error"] = error.pgcode

    thread = threading.Thread(target=attempt)
    thread.start()
    request = until("a request", lambda: next((a for a in pending() if a["id"] not in before), None))
    writ("approvals", "deny", request["id"], "--reason", "x", token="DBA1")
    thread.join(30)
    assert result["error"] == "57014", result
    # The same words with one more blank are another statement: they are held again, not let through.
    held = Held("DELETE FROM order_items  WHERE true")
    assert held.id != request["id"]
    writ("approvals", "deny", held.id, "--reason", "x", token="DBA1")
    assert "57014" in held.end()[1]
    connection.close()


# ---- configuration -------------------------------------------------------------------------------------------------

@step
def a_policy_change_is_effective_within_a_second():
    policy = os.path.join(DIR, "closed.cedar")
    with open(policy, "w", encoding="utf-8") as file:
        file.write('@id("smoke.closed")\n@reason("closed for the smoke test")\n@next_step("wait")\n'
                   'forbid (principal == User::"dana", action == Action::"Write", resource);\n')
    connection = psycopg2.connect(url("DEVELOPER"))
    connection.autocommit = True
    cursor = connection.cursor()
    cursor.execute("UPDATE products SET stock = stock WHERE id = 1")
    writ("policy", "apply", policy, token="ADMIN")
    applied = time.monotonic()

    def refused():
        try:
            cursor.execute("UPDATE products SET stock = stock WHERE id = 1")
            return False
        except psycopg2.errors.InsufficientPrivilege as error:
            return "closed for the smoke test" in str(error)

    until("the policy", refused, 1.0)
    print(f"    {int((time.monotonic() - applied) * 1000)} ms after the command returned", flush=True)
    broken = os.path.join(DIR, "broken.cedar")
    with open(broken, "w", encoding="utf-8") as file:
        file.write("permit (principal, action")
    bad = writ("policy", "apply", broken, token="ADMIN", check=False)
    assert bad.returncode != 0 and "broken.cedar" in bad.stderr, bad.stderr
    assert refused(), "a policy that does not parse changed something"
    with open(policy, "w", encoding="utf-8") as file:
        file.write("// nothing beside the default pack\n")
    writ("policy", "apply", policy, token="ADMIN")
    until("the old policy", lambda: not refused(), 1.0)
    connection.close()


@step
def revoking_ends_what_runs():
    read = "SELECT stock FROM products WHERE id = 1"
    before = psql("ADMIN", read)
    writ("identities", "add", "agent:runaway", "--on-behalf-of", "user:dana", "--group", "agents", token="ADMIN")

    def runaway():
        token = writ("token", "issue", "agent:runaway", token="DEVELOPER").stdout.strip()
        return url("AGENT").replace("//copilot:", "//runaway:").replace(password("AGENT"), token)
    target = runaway()
    until("the agent to be known", lambda: run(["psql", target, "-X", "-c", "SELECT 1"], check=False).returncode == 0)
    command = ["psql", target, "-X", "-c",
               "UPDATE products SET stock = stock + 1 WHERE id = 1 AND pg_sleep(3) IS NOT NULL"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as running:
        asleep = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        until("the statement to run", lambda: psql("DIRECT", asleep) == "1")
        writ("identities", "disable", "agent:runaway", token="ADMIN")
        told = time.monotonic()
        _, err = running.communicate(timeout=20)
        print(f"    {int((time.monotonic() - told) * 1000)} ms after the command returned", flush=True)
    assert running.returncode != 0 and "revoked" in err, err
    until("the server to stop", lambda: psql("DIRECT", asleep) == "0", 2.0)
    assert psql("ADMIN", read) == before, "the statement went on behind a connection that was gone"
    writ("identities", "enable", "agent:runaway", token="ADMIN")
    fresh = runaway()
    until("the agent to be back", lambda: run(["psql", fresh, "-X", "-c", "SELECT 1"], check=False).returncode == 0)
    over = run(["psql", target, "-X", "-c", "SELECT 1"], check=False)
    assert over.returncode == 2 and "the token was ended" in over.stderr, over


# ---- what approvals are bound to -------------------------------------------------------------------------------------

smoke_binding.add(step, sys.modules[__name__])


# ---- guardrails beyond the default pack ----------------------------------------------------------------------------

apply_policy = smoke_guardrails.add(step, sys.modules[__name__])
smoke_results.add(step, sys.modules[__name__], apply_policy)
smoke_ways.add(step, sys.modules[__name__], apply_policy)
smoke_storms.add(step, sys.modules[__name__], smoke_pooling.add(step, sys.modules[__name__]))


# ---- operators -------------------------------------------------------------------------------------------------------

smoke_operations.add(step, sys.modules[__name__])


# ---- the start of connections ---------------------------------------------------------------------------------------

smoke_startup.add(step, sys.modules[__name__])
smoke_hostile.add(step, sys.modules[__name__])
smoke_logins.add(step, sys.modules[__name__])
smoke_install.add(step, sys.modules[__name__])


# ---- bad input -----------------------------------------------------------------------------------------------------

@step
def bad_credentials_and_names_are_told():
    def fails(target, *expected):
        done = run(["psql", target, "-X", "-c", "SELECT 1"], check=False)
        assert done.returncode == 2, (done.stdout, done.stderr)
        for text in expected:
            assert text in done.stderr, (text, done.stderr)

    good = url("DEVELOPER")
    token = password("DEVELOPER")
    fails(good.replace(token, "hunter2"), "not a Writ token", "writ login")
    head, body, signature = token.split(".")
    fails(good.replace(token, f"{head}.{body}.{'A' * len(signature)}"), "signature")
    short = json.loads(writ("token", "issue", "--valid", "1s", "--json", token="DEVELOPER").stdout)["token"]
    until("the token to end", lambda: run(["psql", good.replace(token, short), "-X", "-c", "SELECT 1"],
                                          check=False).returncode == 2)
    fails(good.replace(token, short), "expired", "writ login")
    fails(good.replace(token, ENV["WRIT_TOKEN_DEVELOPER"]), "is for control-plane, not for edge/prod", "writ connect")
    fails(good.replace("/shop?", "/nowhere?"), "nowhere", "writ databases list")
    fails(good.replace("//dana:", "//ada:"), "user:dana")
    fails(url("AUDITOR"), "FATAL")
    fails(good.replace("sslmode=verify-full", "sslmode=disable"), "TLS")


@step
def no_process_list_shows_a_token():
    assert os.stat(ENV["PGSERVICEFILE"]).st_mode & 0o777 == 0o600
    for service, who in [("developer", "dana"), ("admin", "ada"), ("agent", "copilot")]:
        assert run(["psql", f"service={service}", "-X", "-A", "-t", "-c", r"\echo :USER"]).stdout.strip() == who
    assert run(["psql", "service=lake", "-X", "-A", "-t", "-c", "SELECT 1"]).stdout.strip() == "1"
    # What `writ connect` has is for the control plane; it gets what the edge takes by itself.
    connected = writ("connect", "shop", "--", "-X", "-A", "-t", "-c", "SELECT count(*) > 0 FROM products", token="DEVELOPER")
    assert connected.stdout.strip() == "t", connected
    refused = writ("connect", "nowhere", "--", "-X", token="DEVELOPER", check=False)
    assert refused.returncode == 1 and "writ databases list" in refused.stderr, refused


@step
def people_get_in_by_invitation():
    home = {"XDG_CONFIG_HOME": os.path.join(DIR, "home"), "WRIT_TOKEN": ""}

    def log_in(invitation):
        return subprocess.run([WRIT, "login", "--invitation"], input=invitation, env={**ENV, **home}, capture_output=True,
                              text=True, timeout=60)
    writ("identities", "add", "user:ivy", "--group", "developers", token="ADMIN")
    invitation = writ("identities", "invite", "user:ivy", token="ADMIN").stdout
    assert "You are user:ivy" in log_in(invitation).stdout
    assert log_in(invitation).returncode == 1, "twice"
    assert json.loads(writ("whoami", "--json", env=home).stdout)["principal"] == "user:ivy"
    connected = writ("connect", "shop", "--", "-X", "-A", "-t", "-c", "SELECT ssn FROM customers LIMIT 1", env=home)
    assert connected.stdout.strip() == "***-**-****", connected
    # An approver takes two administrators; `user:admin` is the other one here.
    writ("identities", "add", "user:otto", "--group", "dba", token="ADMIN")
    invited = json.loads(writ("identities", "invite", "user:otto", "--json", token="ADMIN").stdout)
    refused = log_in(invited["invitation"])
    assert refused.returncode == 1 and f"writ identities confirm {invited['name']}" in refused.stderr, refused
    assert writ("identities", "confirm", invited["name"], token="ADMIN", check=False).returncode == 1
    back = writ("cluster", "recover", "--config", os.path.join(DIR, "control-plane.toml"), "user:admin").stdout
    assert "You are user:admin" in log_in(back).stdout
    writ("identities", "confirm", invited["name"], env=home)
    assert "You are user:otto" in log_in(invited["invitation"]).stdout


@step
def a_token_brings_no_other_of_its_kind():
    for who in ["DEVELOPER", "AGENT"]:
        refused = writ("token", "issue", "--for", "control-plane", token=who, check=False)
        assert refused.returncode == 1, refused
    assert writ("token", "issue", token="AGENT", check=False).returncode == 1
    for audience in ["edge/prod", "lake"]:
        token = writ("token", "issue", "--for", audience, token="DEVELOPER").stdout.strip()
        refused = run([WRIT, "whoami"], check=False, WRIT_TOKEN=token)
        assert refused.returncode == 1 and f"is for {audience}" in refused.stderr, refused


@step
def garbage_and_oversize_are_survived():
    for name in ["WRIT_EDGE", "WRIT_LAKE"]:
        host, port = ENV[name].split(":")
        for data in [b"GET / HTTP/1.1\r\n\r\n", bytes(range(256)) * 64, b"\xff" * 8, b"\0\0\0\x08\x04\xd2\x16\x2f" + b"x" * 100]:
            with socket.create_connection((host, int(port)), timeout=5) as s:
                s.sendall(data)
                try:
                    s.shutdown(socket.SHUT_WR)
                except OSError:
                    pass  # the edge has closed it already
                s.settimeout(15)
                try:
                    while s.recv(4096):
                        pass
                except ConnectionError:
                    pass
    connection = psycopg2.connect(url("DEVELOPER"))
    connection.autocommit = True
    cursor = connection.cursor()
    try:
        cursor.execute("SELECT '" + "x" * (100 * 1024 * 1024) + "'")
        raise AssertionError("100 MB passed")
    except psycopg2.Error as error:
        assert error.pgcode == "54000", (error.pgcode, error)
    cursor.execute("SELECT 1")
    assert cursor.fetchone() == (1,)
    connection.close()


@step
def a_taken_port_is_named():
    base = free_port_base()
    with socket.socket() as s:
        s.bind(("127.0.0.1", base + 1))
        s.listen()
        other = os.path.join(DIR, "other")
        done = run([WRIT, "dev", "--data-dir", other, "--port-base", str(base), "--detach"], check=False)
        assert done.returncode == 1 and str(base + 1) in done.stderr, done.stderr


# ---- outages -------------------------------------------------------------------------------------------------------

def kill(plane, how=signal.SIGKILL):
    pid = int(ENV[f"WRIT_PID_{plane}"])
    os.kill(pid, how)
    until("the process to end", lambda: not os.path.exists(f"/proc/{pid}") or "Z" in open(f"/proc/{pid}/stat").read().split(")")[1][:3])


def bring_back(plane):
    writ("dev", "start", plane, "--data-dir", DIR)
    read_env()


@step
def queries_go_on_without_the_control_plane():
    with psycopg2.connect(url("DEVELOPER")) as connection:
        kill("CONTROL_PLANE")
        with connection.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM orders")
            assert cursor.fetchone() == (2000,)
    connection.close()
    assert psql("DEVELOPER", "SELECT count(*) FROM orders") == "2000"
    assert psql("DEVELOPER", "SELECT ssn FROM customers LIMIT 1") == "***-**-****"
    kill("EDGE")
    bring_back("edge")
    assert psql("DEVELOPER", "SELECT count(*) FROM orders") == "2000", "started from the last known good configuration"
    done = psql("DEVELOPER", "DELETE FROM order_items", check=False)
    assert done.returncode != 0 and "control plane" in done.stderr, done.stderr
    bring_back("control-plane")
    assert psql("DEVELOPER", "SELECT count(*) FROM orders") == "2000"


@step
def logins_that_come_at_once_count_each_other():
    kill("EDGE")
    writ("dev", "start", "edge", "--data-dir", DIR, env={"WRIT_EDGE_SESSIONS_MAX": "5"})
    read_env()

    def connect(_):
        try:
            return psycopg2.connect(url("DEVELOPER"))
        except psycopg2.OperationalError as error:
            assert "most sessions, 5" in str(error), error
            return None

    with concurrent.futures.ThreadPoolExecutor(40) as pool:
        open_now = [c for c in pool.map(connect, range(40)) if c]
    assert len(open_now) == 5, len(open_now)
    open_now[0].close()
    until("its place to be free", lambda: connect(None))
    kill("EDGE")
    bring_back("edge")


@step
def queries_go_on_without_the_lake():
    kill("LAKE")
    psql("DEVELOPER", "SELECT 'while the lake is away'")
    bring_back("lake")
    until("the record", lambda: lake("SELECT * FROM statements WHERE statement_text LIKE '%while the lake is away%' "
                                     "AND actor_user = 'user:dana'"))


@step
def an_unreachable_database_is_told():
    add = writ("databases", "add", "gone", "--environment", "prod", "--owner", "nobody", "--host", "127.0.0.1",
               "--port", "1", "--dbname", "x", "--username", "x", token="ADMIN", check=False)
    assert add.returncode == 0, add.stderr
    done = run(["psql", url("DEVELOPER").replace("/shop?", "/gone?"), "-X", "-c", "SELECT 1"], check=False)
    assert done.returncode == 2 and "gone cannot be reached" in done.stderr, done.stderr
    writ("databases", "remove", "gone", token="ADMIN")


@step
def every_statement_is_in_the_lake_once_after_a_kill():
    psql("DIRECT", "CREATE TABLE marks (n int)")
    until("the table", lambda: psql("DEVELOPER", "SELECT count(*) FROM marks", check=False).returncode == 0)
    stop = threading.Event()

    def load(worker):
        n = worker * 1_000_000
        while not stop.is_set():
            try:
                connection = psycopg2.connect(url("DEVELOPER"))
                connection.autocommit = True
                cursor = connection.cursor()
                while not stop.is_set():
                    n += 1
                    cursor.execute(f"INSERT INTO marks VALUES ({n})")
            except psycopg2.Error:
                time.sleep(0.05)

    workers = [threading.Thread(target=load, args=(w,)) for w in range(1, 5)]
    for worker in workers:
        worker.start()
    for _ in range(3):
        goal = int(psql("DIRECT", "SELECT count(*) FROM marks")) + 100
        until("load", lambda: int(psql("DIRECT", "SELECT count(*) FROM marks")) >= goal)
        kill("EDGE")
        bring_back("edge")
    stop.set()
    for worker in workers:
        worker.join(30)
    reached = {int(n) for n in psql("DIRECT", "SELECT n FROM marks").split()}

    def recorded():
        rows = lake("SELECT statement_text FROM statements WHERE effect = 'forwarded' "
                    "AND statement_text LIKE 'INSERT INTO marks VALUES (%'")
        found = [int(r["statement_text"].split("(")[1].rstrip(")")) for r in rows]
        assert len(found) == len(set(found)), "a statement is in the lake twice"
        return reached <= set(found)

    until("all statements in the lake", recorded, 30.0)
    gaps = lake("SELECT source, count(*) AS n, max(seq) - min(seq) + 1 AS span FROM records GROUP BY source")
    assert gaps and all(g["n"] == g["span"] for g in gaps), gaps
    print(f"    {len(reached)} statements over 3 kills, each in the lake once", flush=True)
    psql("DIRECT", "DROP TABLE marks")


@step
def a_full_spool_stops_statements_and_loses_nothing():
    kill("LAKE")
    kill("EDGE")
    writ("dev", "start", "edge", "--data-dir", DIR, env={"WRIT_EDGE_SPOOL_BYTES_MAX": str(100 * 1024 * 1024)})
    read_env()
    connection = psycopg2.connect(url("DEVELOPER"))
    connection.autocommit = True
    cursor = connection.cursor()
    padding = "x" * 900_000
    passed, refused = 0, None
    while refused is None:
        try:
            cursor.execute(f"SELECT 'spool {passed}', length('{padding}')")
            passed += 1
        except psycopg2.Error as error:
            refused = error
    assert refused.pgcode == "58000" and "audit spool is full" in str(refused), refused
    assert passed > 20, passed
    assert psql("ADMIN", "SELECT 1") == "1", "who has not filled it goes on"
    bring_back("lake")

    def works():
        try:
            cursor.execute("SELECT 'room again'")
            return True
        except psycopg2.Error:
            return False

    until("room in the spool", works, 60.0)
    count = "SELECT count(*) AS n FROM statements WHERE statement_text LIKE 'SELECT ''spool %' AND effect = 'forwarded'"
    until("all of them in the lake", lambda: int(lake(count)[0]["n"]) == passed, 60.0)
    print(f"    full after {passed} statements of 900 KB", flush=True)
    connection.close()
    kill("EDGE")
    bring_back("edge")


# ---- audit ---------------------------------------------------------------------------------------------------------

@step
def the_auditor_asks_who_read_the_ssn():
    waits = []
    for _ in range(3):
        asked = time.monotonic()
        lake(f"SELECT statement_text FROM statements WHERE statement_text LIKE '%smoke asks at {asked}%'")
        # A question takes its own time, whatever is in the lake.
        asking = time.monotonic() - asked
        marker = f"smoke {time.time()}"
        psql("DEVELOPER", f"SELECT ssn AS \"{marker}\" FROM customers WHERE ssn <> '000-12-3456' LIMIT 1")
        written = time.monotonic()
        kept = f"SELECT statement_text FROM statements WHERE statement_text LIKE '%{marker}%'"
        (row,) = until("the record", lambda kept=kept: lake(kept))
        waits.append(int((time.monotonic() - written - asking) * 1000))
        assert row["statement_text"].endswith("WHERE ssn <> '…' LIMIT 1"), row
    # The best of three: what else the machine does is not the lake's.
    assert min(waits) < 2000, waits
    print(f"    queryable after {waits} ms", flush=True)
    out = run(["psql", ENV["WRIT_LAKE_URL"], "-X", "-A", "-t", "-c",
               "SELECT DISTINCT a.actor_user, a.masked FROM access a JOIN statements s ON s.statement_id = a.statement_id "
               # A cursor was opened while its owner was let see more, for a moment.
               "WHERE a.relation_name = 'customers' AND a.column_name = 'ssn' AND s.statement_text NOT LIKE 'DECLARE%' "
               "ORDER BY 1, 2"]).stdout
    assert "user:dana|t" in out and "user:ada|f" in out and "user:dana|f" not in out, out
    for command in ["\\dt", "\\d statements", "\\l"]:
        described = run(["psql", ENV["WRIT_LAKE_URL"], "-X", "-c", command]).stdout
        assert described.strip(), command
    auditors = urllib.parse.urlsplit(ENV["WRIT_LAKE_URL"]).password

    def lake_as_dana(token):
        target = ENV["WRIT_LAKE_URL"].replace("audrey", "dana").replace(auditors, token)
        whose = "SELECT DISTINCT actor_user FROM statements WHERE actor_kind = 'user'"
        return run(["psql", target, "-XAt", "-c", whose], check=False)
    own = lake_as_dana(writ("token", "issue", "--for", "lake", token="DEVELOPER").stdout.strip())
    assert own.stdout.split() == ["user:dana"], own
    denied = lake_as_dana(ENV["WRIT_TOKEN_DEVELOPER"])
    assert denied.returncode == 2 and "is for control-plane, not for lake" in denied.stderr, denied
    # Without a URL, `writ` gets what the lake takes by itself.
    asked = writ("audit", "sql", "SELECT 1 AS one", "--json", token="AUDITOR", env={"WRIT_LAKE_URL": ""})
    assert json.loads(asked.stdout) == [{"one": "1"}], asked.stdout
    ready = json.loads(writ("audit", "ask", "readers", "table=customers", "column=ssn", "--json", token="AUDITOR").stdout)
    assert {"user:dana", "user:ada"} <= {row["actor_user"] for row in ready["rows"]} and "FROM access" in ready["sql"], ready
    assert "readers" in writ("audit", "ask").stdout


@step
def the_auditor_follows_the_lake():
    tail = subprocess.Popen([WRIT, "audit", "tail", "--json"], stdout=subprocess.PIPE, text=True, env=ENV)
    lines = []
    reader = threading.Thread(target=lambda: lines.extend(iter(tail.stdout.readline, "")))
    reader.start()
    marker = f"tail {time.time()}"

    def seen():
        psql("DEVELOPER", f"SELECT '{marker}'")
        return [line for line in lines if marker in line]

    try:
        line = json.loads(until("the statement", seen)[0])
        assert line["actor_user"] == "user:dana" and line["decision"] == "allow", line
    finally:
        tail.kill()
        reader.join(10)


@step
def the_log_of_the_control_plane_is_readable():
    lines = [json.loads(line) for line in writ("cluster", "events", "--json", token="ADMIN").stdout.splitlines()]
    events = lines[0] if len(lines) == 1 and isinstance(lines[0], list) else lines
    numbers = [e["seq"] for e in events]
    assert numbers == list(range(1, len(numbers) + 1)), numbers
    assert all(b["previous_hash"] == a["hash"] for a, b in zip(events, events[1:]))
    secret = psql_password()
    assert secret not in json.dumps(events), "a credential is in the log"


def psql_password():
    return re.search(r"//[^:]+:([^@]+)@", ENV["WRIT_DIRECT_URL"]).group(1)


@step
def metrics_and_health_answer():
    assert edge_says("/livez") == "ok\n" and edge_says("/readyz") == "ok\n"
    assert "writ_edge_statements_total" in edge_says("/metrics")


@step
def tampering_is_found():
    def verify(directory):
        return writ("audit", "verify", directory, "--key", os.path.join(DIR, "lake/keys/checkpoint.pub"), check=False)

    def intact():
        done = verify(os.path.join(DIR, "lake"))
        return done.returncode == 0 and done.stdout
    until("an intact lake", intact)
    until("everything sealed", lambda: re.search(r": (\d+) records .* (\d+) records sealed", intact() or "") and True)
    copy = os.path.join(DIR, "copy")

    def tampered(change):
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(os.path.join(DIR, "lake"), copy)
        name = change(sorted(glob.glob(f"{copy}/tables/records/*.parquet"), key=os.path.getsize))
        done = verify(copy)
        assert done.returncode == 1 and os.path.basename(name) in done.stdout, (name, done.stdout, done.stderr)

    def flip(files):
        with open(files[-1], "r+b") as file:
            file.seek(os.path.getsize(files[-1]) // 2)
            byte = file.read(1)
            file.seek(-1, 1)
            file.write(bytes([byte[0] ^ 1]))
        return files[-1]

    def remove(files):
        os.remove(files[-1])
        return files[-1]

    tampered(flip)
    tampered(remove)


smoke_lake.add(step, sys.modules[__name__])
smoke_late.add(step, sys.modules[__name__])
smoke_takeover.add(step, sys.modules[__name__])
smoke_traces.add(step, sys.modules[__name__])
smoke_lake.add_last(step, sys.modules[__name__])
smoke_operations.add_last(step, sys.modules[__name__])
smoke_cluster.add_last(step, sys.modules[__name__])
smoke_regions.add_last(step, sys.modules[__name__])
if os.environ.get("SMOKE_LANE") == "masking":
    STEPS.clear()
    smoke_masking.add(step, sys.modules[__name__])
collector = None


def main():
    base = free_port_base()
    global collector
    collector, variables = smoke_traces.start(DIR)
    ENV.update(variables)
    started = time.monotonic()
    run([WRIT, "dev", "--data-dir", DIR, "--port-base", str(base), "--separate", "--detach"], timeout=200)
    read_env()
    print(f"writ dev is ready after {time.monotonic() - started:.1f} s", flush=True)
    only = os.environ.get("SMOKE_ONLY")
    steps = [f for f in STEPS if not only or f.__name__ in only.split(",")]
    return smoke_runner.run_all(sys.modules[__name__], steps)


def stop(code):
    if collector:
        collector.stop()
    if os.environ.get("SMOKE_KEEP"):
        print(f"kept {DIR}")
        return
    subprocess.run([WRIT, "dev", "stop", "--data-dir", DIR], env=ENV, capture_output=True, timeout=60)
    if code == 0:
        shutil.rmtree(DIR, ignore_errors=True)
    else:
        print(f"logs are in {DIR}/log")


if __name__ == "__main__":
    code = 1
    try:
        code = 1 if main() else 0
    except BaseException:
        traceback.print_exc()
    try:
        stop(code)
    except BaseException:
        traceback.print_exc()
        code = 1
    smoke_runner.end(code)
