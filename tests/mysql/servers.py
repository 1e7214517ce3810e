"""Private MariaDB and MySQL servers, and `writ dev` in front of them."""

import json
import os
import re
import time

from testkit import tools
from testkit.dev import role_password, until

from .wire import Connection, ServerError

# The first two spare ports are those of `writ dev --mysql`.
SERVER_PORT = 2
PASSWORD = "not-a-secret"


def install_mariadb():
    tools.debian("mariadb-server-core", "mariadb-client")


def mysql_programs():
    """Returns the directory of MySQL's own server and clients."""
    return tools.conda("mysql-8.4", "mysql-server=8.4", "mysql-client=8.4")


class Server:
    """A server with the database `app`, and an account of that name with all privileges on it. `kind` is "mariadb" or "mysql"."""

    def __init__(self, dev, kind, number=0, has_binary_log=False):
        self.kind = kind
        self.name = f"{kind}-{number}"
        self.port = port = dev.spare_port(SERVER_PORT + number)
        # A server that starts deletes the temporary tables of any other server in its tmpdir.
        temporary = dev.work / f"{self.name}-tmp"
        temporary.mkdir()
        options = ["--no-defaults", f"--datadir={dev.work / self.name}", f"--tmpdir={temporary}", *(["--user=root"] if os.geteuid() == 0 else [])]
        if kind == "mariadb":
            install_mariadb()
            options += ["--innodb-log-file-size=16M"]
            dev.run(["mariadb-install-db", *options, "--skip-test-db", "--auth-root-authentication-method=normal"])
            self.command = ["/usr/sbin/mariadbd", *options]
        else:
            self.command = [mysql_programs() / "mysqld", *options, "--mysqlx=0"]
            dev.run([*self.command, "--initialize-insecure"], timeout=300)
        self.command += [f"--port={port}", "--bind-address=127.0.0.1", f"--socket={dev.work}/{self.name}.sock", "--innodb-flush-log-at-trx-commit=0",
                         "--innodb-stats-auto-recalc=0", f"--server-id={number + 1}", "--log-bin=binlog" if has_binary_log else "--skip-log-bin"]
        self.dev, self.root_url, self.url = dev, f"mysql://root@127.0.0.1:{port}/", f"mysql://app:{PASSWORD}@127.0.0.1:{port}/app"
        self.start()
        with Connection(self.root_url) as root:
            for statement in ("CREATE DATABASE app CHARACTER SET utf8mb4", f"CREATE USER app IDENTIFIED BY '{PASSWORD}'", "GRANT ALL ON app.* TO app"):
                root.query(statement).ok()

    def create_operator(self):
        """Creates the account with which `harden_as_operator` sets up the limited accounts."""
        with Connection(self.root_url) as root:
            root.rows(f"CREATE USER operator IDENTIFIED BY '{PASSWORD}'")
            root.rows("GRANT ALL ON *.* TO operator WITH GRANT OPTION")

    def serve_with_accounts(self, schema, *sensitive_columns):
        """Runs the statements of `schema`, and starts `writ dev` with limited accounts. Waits for the tags of the columns."""
        with Connection(self.url) as session:
            for statement in schema:
                session.query(statement).ok()

        dev = self.dev.start("--database-url", self.url)
        wait_until_classified(dev, "app", *sensitive_columns)
        self.create_operator()
        turn_on_accounts(dev)
        return dev

    def start(self):
        self.process = self.dev.spawn(self.name, *self.command)
        until("the server", lambda: Connection(self.root_url), 120, ignore=(OSError, ServerError)).socket.close()


def connect(dev, who="DEVELOPER", **options):
    """Connects a sample principal to the MySQL database. "DIRECT" bypasses the edge."""
    return Connection(url_of(dev, who), **options)


def url_of(dev, who):
    return dev.env["WRIT_MYSQL_DIRECT_URL" if who == "DIRECT" else f"WRIT_MYSQL_URL_{who}"]


def direct(dev, *statements):
    """Runs statements without the edge, and returns the rows of the last one."""
    with connect(dev, "DIRECT") as session:
        return [session.rows(it) for it in statements][-1]


def harden(dev, *options, **more):
    return dev.writ("databases", "harden", "app", *options, token="ADMIN", **more)


def harden_as_operator(dev, *options, **more):
    options = [*options, "--admin-username", "operator", "--admin-password-variable", "WRIT_CREDENTIAL_ADMIN"]
    return harden(dev, "--apply", *options, env={"WRIT_CREDENTIAL_ADMIN": PASSWORD}, **more)


def turn_on_accounts(dev):
    """Turns the limited accounts on, and returns the notes. If that needs an approval, a second run creates them."""
    return harden_as_operator(dev).stderr + harden_as_operator(dev).stderr


def account_of(dev, who):
    with connect(dev, who) as session:
        return session.value("SELECT CURRENT_USER()").split("@")[0]


def connect_directly_as(dev, account):
    """Connects a limited account without the edge."""
    database = "shop-mysql" if account.startswith("shop_") else "app"
    password = role_password(url_of(dev, "DIRECT"), f"{account}\0prod/{database}")
    return Connection(re.sub("//.*@", f"//{account}:{password}@", url_of(dev, "DIRECT")))


def as_writer(dev, sql):
    """Runs a statement as the sample shop's writer account, which sees and may stop the connections of masked sessions."""
    with connect_directly_as(dev, "shop_writer") as session:
        return session.rows(sql)


def administrator_password(dev):
    return (dev.dir / "secrets/mariadb.admin.password").read_text().strip()


def as_administrator(dev, *statements):
    """Runs statements with all privileges on the MariaDB of `writ dev --mysql`."""
    with Connection(re.sub("//.*@", f"//shop_admin:{administrator_password(dev)}@", url_of(dev, "DIRECT"))) as session:
        return [session.rows(it) for it in statements][-1]


def login_error(url, **options):
    """Returns the error of a login, or `None` if it succeeds."""
    try:
        Connection(url, **options).socket.close()
    except ServerError as error:
        return error
    return None


def apply_policy(dev, text):
    """Replaces the custom policy, and waits until the edge enforces it. A marker rule stays, and keeps DBA1 from connecting."""
    name, path = f"marker.{time.monotonic_ns()}", dev.dir / "guardrails.cedar"
    marker = f'@id("{name}") @reason("{name}")\nforbid (principal == User::"dbora", action == Action::"Connect", resource);\n'
    path.write_text(text + marker, encoding="utf-8")
    dev.writ("policy", "apply", "--allow-unknown", path, token="ADMIN")
    until("the policy", lambda: name in str(login_error(url_of(dev, "DBA1"))))


def wait_until_classified(dev, database, *columns):
    """Waits until each `SCHEMA.TABLE.COLUMN` has a tag from its values or its name."""
    def tagged():
        rows = json.loads(dev.writ("databases", "classify", database, "--json", token="ADMIN").stdout)
        return {row["column"] for row in rows if row["holds"] != "unclassified"}
    until("the classification", lambda: tagged() >= set(columns), interval=0.2)


def approve(dev, reply):
    """Approves the request that an error names, and returns its ID."""
    dev.writ("approvals", "approve", request_id(reply), token="DBA1")
    return request_id(reply)


def request_id(reply):
    """Returns the ID of the approval request that an error names."""
    assert reply.error and reply.error.number == 1227, reply
    return re.search(r"apr-\w+", reply.error.message)[0]
