"""Runs the commands of the everyday guides on an installation made by `writ init` and `writ join`, without dev.env.

Each person has their own machine and login. A command that is added to one of these pages must be run here, or listed in NOT_RUN.
"""

import contextlib
import datetime
import os
import re
import shutil
import signal
import subprocess
import textwrap

from docs.test_readme_tour import commands_in, missing_lines
from mysql.servers import Server, mysql_programs
from mysql.wire import Connection
from testkit import install_guide
from testkit.dev import PATIENCE_SECONDS, until
from testkit.paths import ROOT, VERIFY_EVIDENCE

# These need `writ dev`, an identity provider, AWS or another program.
NOT_RUN = re.compile(r"dev\.env|^export WRIT_TOKEN=|^claude |^duckdb |login --fresh|rds-iam")


class Page:
    """A page's commands. `run` selects the first one that contains a text, preferring one that has not run."""

    def __init__(self, path):
        self.text = (ROOT / f"docs/{path}.md").read_text(encoding="utf-8")
        self.commands = commands_in(re.sub(r"\n +(?=\{\"name\")", " ", self.text))  # curl's JSON argument has two lines.
        self.unused = [command for command in self.commands if not NOT_RUN.search(command.line)]

    def block(self, language):
        return textwrap.dedent(re.search(rf"```{language}\n(.*?) *```", self.text, re.S)[1])

    def take(self, text, replacements=None):
        """Returns a command without the sample logins of `writ dev`, and its expected output."""
        command = next((command for command in self.unused + self.commands if text in command.line), None)
        assert command, f"the page has no command with {text!r}"
        self.unused = [other for other in self.unused if other is not command]
        line = re.sub(r"^WRIT_TOKEN=\S+ ", "", command.line).replace("psql service=developer", "writ connect shop --")
        for old, new in (replacements or {}).items():
            assert old in line, line
            line = line.replace(old, str(new))
        return line, command.output

    def run(self, machine, text, replacements=None):
        line, expected = self.take(text, replacements)
        output = machine.output(f"exec 2>&1; {line}")
        assert not missing_lines(expected, output), output
        return output


def shows(machine, line, text):
    """Repeats a command until it prints the text, because configuration and records travel asynchronously."""
    def attempt():
        output = machine.output(line)
        assert text in output, output
        return True
    until(line, attempt, interval=0.3, ignore=AssertionError)


@contextlib.contextmanager
def second_terminal(machine, line):
    """Starts a command. Yields its process, and a function that returns its output so far."""
    log = machine.home / "terminal.log"
    with open(log, "w", encoding="utf-8") as file:
        process = subprocess.Popen(line, shell=True, cwd=machine.home, env=machine.env, stdin=subprocess.DEVNULL,
                                   stdout=file, stderr=file, start_new_session=True)
    try:
        yield process, log.read_text
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def request_id(output):
    assert "apr-" in output, output
    return re.search(r"apr-\w+", output)[0]


@contextlib.contextmanager
def held(machine, line, expected=(), status=0):
    """Yields the request that a command waits for, and then checks how the command ends."""
    with second_terminal(machine, line) as (process, output):
        yield until(line, lambda: request_id(output()), ignore=AssertionError)
        assert process.wait(PATIENCE_SECONDS) == status and not missing_lines(expected, output()), output()


def psql(statement):
    return f'writ connect shop -- -Atc "{statement}"'


def install(site):
    site.dev.kill("EDGE")  # Only the PostgreSQL server of `writ dev` is used.
    site.dev.as_superuser("DROP OWNED BY shop_restricted, shop_writer; DROP ROLE shop_restricted, shop_writer; ALTER ROLE shop_app NOCREATEROLE")
    first = site("cp1")
    first.output(f"writ init control-plane --host cp1.example.org --lake lake.example.org --admin ada --port-base {site.block}")
    first.write("writ.yaml", install_guide.block("yaml"))
    first.output("writ apply -f writ.yaml")
    lake, edge = install_guide.JOIN_TOKEN.findall(first.output("writ join-token lake edge --environment prod"))
    site("lake").output(f"writ join {lake}")
    site("writ").output(f"writ join {edge} --host writ.example.org --credential shop", site.password)
    harden = "writ databases harden shop --apply --admin-username postgres"
    until("the roles", lambda: first.output(harden, site.dev.superuser_password()), interval=0.5, ignore=AssertionError)
    for name in "ada", "dora", "audrey":
        site(name).output("writ join", first.output(f"writ identities invite user:{name}"))
        site.confirm_key(name)
    shows(site("dora"), psql("SELECT email FROM customers LIMIT 1"), "***@***.***")


def connecting(page, site):
    dana = site("dana")
    page.run(dana, "writ join", {"ADDRESS": site("ada").output("writ identities invite user:dana")})
    site.confirm_key("dana")
    assert "user:dana" in page.run(dana, "whoami")
    assert "shop" in page.run(dana, "databases list")
    query = "SELECT email FROM customers LIMIT 1"
    assert "***@" in dana.output(page.take("connect shop")[0], query)
    assert "500" in page.run(dana, "count(*)")
    with second_terminal(dana, page.take("--listen", {"5433": site.block + 10})[0]) as (_, output):
        password = until("the settings", lambda: re.search(r"password +(\w+)\n", output()))[1]
        assert "***@" in dana.output(f"psql postgres://dana:{password}@127.0.0.1:{site.block + 10}/shop", query)
    page.run(dana, "cp ")
    assert "***@" in dana.output(page.take("PGPASSWORD")[0] + "\n" + page.take("sslrootcert", {"7401": site.block + 1})[0], query)
    dana.write("cleanup.sql", "ALTER TABLE products ADD COLUMN weight int;\n")
    with held(dana, page.take("approvals request")[0], ["The whole script was committed."]) as request:
        site("dora").output(f"writ approvals approve {request}")


def database_roles(page, site):
    ada = site("ada")
    site.dev.as_superuser("ALTER ROLE shop_writer PASSWORD 'changed'")
    assert "--admin-username" in ada.run(page.take("--apply")[0]).stderr  # shop_app cannot create roles.
    page.run(ada, "--admin-username", {"…": site.dev.superuser_password()})
    for _ in "the schema report", "the list of problems":
        page.run(ada, "--check")
    assert "prod/shop" not in site("cp1").output("writ apply -f writ.yaml --dry-run")
    shows(site("dana"), psql("SELECT current_user"), "shop_writer")


def safe_views(page, site):
    ada, dana, query = site("ada"), site("dana"), psql("SELECT 'found ' || (people > 0) FROM reporting.signups")
    site.dev.as_superuser("CREATE SCHEMA reporting AUTHORIZATION shop_app")
    site.dev.direct("CREATE VIEW reporting.signups AS SELECT count(*) AS people FROM customers WHERE email NOT LIKE '%@test.invalid'")
    shows(ada, page.take("--reason")[0] + " 2>&1", "test.invalid")
    shows(dana, query, "found true")
    page.run(ada, "--reset")
    until("the withdrawal", lambda: dana.run(query).returncode)
    site.dev.direct("DROP SCHEMA reporting CASCADE")


def approving(page, site):
    dana, dora, update = site("dana"), site("dora"), psql("UPDATE products SET weight = 1")
    with second_terminal(dora, page.take("watch")[0]) as (_, watched), held(dana, update, ["… add a WHERE clause…"], 1) as request:
        until("the request to be printed", lambda: request in watched())
        assert request in page.run(dora, "list")
        assert "SET weight" in page.run(dora, "show", {"ID": request})
        assert dana.run(f"writ approvals approve {request}").returncode == 1
        page.run(dora, "deny", {"ID": request})
    for text, replacements in ("approve ID", {}), ("approve ID", {}), ("--sessions", {"37": 1}):
        with held(dana, update, ["UPDATE 120"]) as request:
            page.run(dora, text, {**replacements, "ID": request})
    dana.write("drop.sql", "DROP TABLE payments;\n")
    request = request_id(dana.output("writ approvals request --file drop.sql --database shop 2>&1"))
    dora.output(f"writ approvals approve {request}")
    assert "revoked" in page.run(dora, "revoke", {"ID": request})


def migrations(page, site):
    with held(site("dana"), *page.take("writ migrate")) as request:
        page.run(site("ada"), "show", {"apr-…": request})
        page.run(site("ada"), "approve", {"apr-…": request})
    page.run(site("ada"), "show", {"apr-…": request})
    with held(site("dana"), *page.take("--may-drop")) as request:
        page.run(site("ada"), "approve", {"apr-…": request})


def templates(page, site):
    site("dana").write("retitle.yaml", page.block("yaml"))
    page.run(site("dora"), "approve", {"apr-…": request_id(page.run(site("dana"), "propose"))})
    assert "retitle_products" in page.run(site("dora"), "list")
    line, [expected] = page.take("UPDATE")
    shows(site("dana"), f"timeout --signal INT 10 {line}", expected)  # It is held if the template has not reached the edge.
    page.run(site("dora"), "revoke")


def temporary_access(page, site):
    dana, (query, _) = site("dana"), page.take("SELECT email")
    real = site.dev.direct("SELECT email FROM customers LIMIT 1")
    request = request_id(page.run(dana, "access request"))
    page.run(site("dora"), "approve", {"apr-…": request})
    shows(dana, query, real)
    assert request in page.run(dana, "list")
    page.run(dana, "revoke", {"apr-…": request})
    shows(dana, query, "***@")
    page.run(site("ada"), "on-call")
    request = request_id(page.run(dana, "--emergency"))
    shows(dana, query, real)
    page.run(dana, "revoke", {"apr-…": request})
    shows(dana, query, "***@")


def agents(page, site):
    edge, ada, dana = site("writ"), site("ada"), site("dana")
    page.run(ada, "identities add")
    edge.write("root/etc/writ/edge.toml", f'mcp_listen = "writ.example.org:{site.block + 11}"\n' + (edge.home / "root/etc/writ/edge.toml").read_text())
    edge.restart("edge")
    dana.write("call.sh", page.take("curl", {"WRIT_TOKEN_AGENT": "WRIT_TOKEN"})[0])
    for program in "psql -c 'SELECT count(*) FROM orders'", "sh call.sh":
        shows(dana, page.take("agent run", {"claude": program})[0], "2000")
    for text in "classify shop", "products.title", "support_tickets.subject":
        page.run(ada, text)
    site("audrey").write("agents.sql", page.block("sql").replace("< current_date", "< current_date + 1"))
    shows(site("audrey"), 'writ audit sql --json "$(cat agents.sql)"', "fix VAT rounding")


def changes(page, site):
    ada, dana, tier = site("ada"), site("dana"), "SELECT loyalty_tier FROM customers WHERE id = 2"
    site.dev.direct("DROP SCHEMA writ CASCADE", "UPDATE customers SET loyalty_tier = 'gold' WHERE id = 2")  # `writ dev` has installed it.
    page.run(ada, "enable")
    dana.output(psql("UPDATE customers SET loyalty_tier = 'none' WHERE id = 2"))
    number = {"7512": re.search(r"^ *(\d+) ", page.run(dana, "list"), re.M)[1]}
    assert "gold → none" in dana.output(page.take("changes show", number)[0])
    assert number["7512"] in page.run(dana, "--row")

    with held(dana, psql("UPDATE products SET stock = 0"), status=1) as request:
        assert "→ 0" in site("dora").output(page.take("--sample", {"apr-…": request})[0])
        site("dora").output(f"writ approvals deny {request} --reason careless")
    with held(dana, *page.take("undo", number)) as request:
        site("dora").output(f"writ approvals approve {request}")
    assert site.dev.direct(tier) == "gold"

    assert "no such changes" in dana.run(page.take("--delegation", {"dlg-…": "dlg-0"})[0]).stderr
    page.run(ada, "--keep")
    assert "erased" in page.run(ada, "erase")


def audit(page, site):
    audrey = site("audrey")
    site("dana").output(psql("SELECT ssn FROM customers LIMIT 1"))
    shows(audrey, page.take("readers")[0], "dana")
    page.run(audrey, "activity")
    page.run(audrey, "unapproved")


def policy(page, site):
    ada = site("ada")
    (ada.home / "policies").mkdir()
    ada.write("policies/rules.cedar", '@id("no-reads") forbid (principal == User::"dora", action == Action::"Read", resource);')
    ada.write("policies/rules.test.yaml", page.block("yaml"))
    for text in "check", "explain", "snapshot", "policy test":
        page.run(ada, text)
    plan = page.run(ada, "plan")
    assert "no-reads" in plan
    page.run(ada, "--replaces", {"DIGEST": re.search(r"\b[0-9a-f]{12,64}\b", plan)[0]})
    until("the rule", lambda: "no-reads" in site("dora").run(psql("SELECT count(*) FROM orders")).stderr)
    assert "ada" in page.run(site("audrey"), "history")
    assert "no-reads" in page.run(site("audrey"), "diff")
    page.run(ada, "rollback")
    shows(site("dora"), psql("SELECT count(*) FROM orders"), "2000")


def existing_application(page, site):
    ada = site("ada")
    ada.write("writ.yaml", page.block("yaml"))
    for text in "apply -f", "password set", "observe":
        page.run(ada, text)
    shows(ada, "PGPASSWORD=$(writ token issue service:chat --for edge/prod) timeout --signal INT 10 "
               f"psql -h writ.example.org -p {site.block + 1} -U chat shop -c 'UPDATE products SET weight = 2'", "UPDATE 120")
    shows(ada, page.take("suggest")[0] + " && cat policies/chat.cedar", "@exempt_from")
    page.run(ada, "policy apply")
    page.run(ada, "--stop")


def evidence(page, site):
    audrey, end = site("audrey"), datetime.datetime.now(datetime.UTC)
    audrey.write("leavers.csv", page.block(""))
    shutil.copy(VERIFY_EVIDENCE, audrey.home)
    shutil.copy(site("lake").home / "root/var/lib/writ/lake/keys/checkpoint.pub", audrey.home)
    assert "writ-anchor" in page.run(audrey, "anchor")
    period = {"--from 2026-04-01 --to 2026-07-01": f"--from {end - datetime.timedelta(days=1):%F} --to {end:%FT%TZ}"}
    shows(audrey, page.take("export", period)[0], "q2")
    page.run(audrey, "verify-evidence.py")
    assert "dana" in page.run(audrey, "sample")


def mysql(page, site):
    server, edge, dana, port = Server(site.dev, "mysql"), site("writ"), site("dana"), site.block + 12
    with Connection(server.root_url) as root:
        account = page.block("sql").replace("…", "s3cret").strip(";\n").split(";")
        for statement in ["CREATE DATABASE orders", *account, "CREATE USER operator IDENTIFIED BY 'PASSWORD'", "GRANT ALL ON *.* TO operator WITH GRANT OPTION",
                          "CREATE TABLE orders.customers (id int PRIMARY KEY, full_name text, ssn text)", "INSERT INTO orders.customers VALUES (1, 'Ann Lee', '113-17-1000')"]:
            root.rows(statement)
    edge.output("umask 077; printf s3cret >root/etc/writ/credentials/orders.password")
    page.run(site("ada"), "databases add", {"db.example.com": f"{server.url.split('@')[1].split('/')[0]} --tls require", "root": "operator"})
    settings = edge.home / "root/etc/writ/edge.toml"
    settings.write_text(page.block("toml").replace("0.0.0.0:3306", f"{edge.host}:{port}") + settings.read_text())
    edge.restart("edge")
    page.run(site("ada"), "harden", {"root": "operator"})
    dana.env["PATH"] = f"{mysql_programs()}:{dana.env['PATH']}"
    shows(dana, page.take("connect shop-mysql", {"shop-mysql": "orders"})[0], "***-**-****")
    token = "$(writ token issue --for edge/prod)"
    client = page.take("MYSQL_PWD", {"TOKEN": token, "writ.example.com": f"writ.example.org --port {port}"})[0]
    assert "orders_writer" in dana.output(client, "SELECT CURRENT_USER()")
    held = dana.run(client, "UPDATE customers SET id = id + 1").stderr
    assert f"/approvals/{request_id(held)}" in held, held
    site("dora").output(f"writ approvals approve {request_id(held)}")
    dana.output(client, "UPDATE customers SET id = id + 1")


PAGES = {
    "guides/connecting": connecting, "guides/database-roles": database_roles, "guides/safe-views": safe_views,
    "guides/approving": approving, "guides/migrations": migrations, "guides/templates": templates,
    "guides/temporary-access": temporary_access, "guides/agents": agents, "guides/changes": changes,
    "reference/questions": audit,
    "guides/policy": policy, "guides/existing-application": existing_application,
    "guides/evidence": evidence, "guides/mysql": mysql,
}


def test_the_guides_work_on_an_installation_with_a_joined_edge(site):
    install(site)
    for path, follow in PAGES.items():
        page = Page(path)
        follow(page, site)
        assert not page.unused, f"{path}.md has commands that this test does not run"
