"""Unmodified MySQL clients, drivers and Writ's own commands, against the sample shop."""

import json
import os
import pathlib
import shutil
import signal
import subprocess
import urllib.parse

import pytest

from testkit import tools
from testkit.dev import SSN, until

from .servers import as_writer, direct, login_error, mysql_programs, url_of
from .wire import Connection

PROGRAMS = pathlib.Path(__file__).parent / "programs"
MASKED_READ = "SELECT id, ssn FROM customers WHERE id = 1"
MASKED_ROW = "1\t***-**-****\n"


def login_variables(dev, who="DEVELOPER"):
    parts = urllib.parse.urlsplit(url_of(dev, who))
    return {"MYSQL_TCP_PORT": str(parts.port), "MYSQL_USER": parts.username, "MYSQL_PWD": urllib.parse.unquote(parts.password)}


def python_drivers():
    """Returns an interpreter with the drivers and the ORMs. mysqlclient is Debian's, because it has no wheel."""
    tools.debian("python3-mysqldb")
    return tools.venv("mysql", "pymysql", "mysql-connector-python==9.*", "django==4.2.*", "sqlalchemy", "alembic", system_packages=True)


def node_command():
    return ["env", f"NODE_PATH={tools.npm('mysql', 'mysql2')}/node_modules", "node", PROGRAMS / "mysql2.cjs"]


def php_command():
    tools.debian("php-cli", "php-mysql")
    return ["php", "-d", "memory_limit=512M", PROGRAMS / "pdo.php"]


def jdbc_command():
    tools.debian("libmariadb-java", *([] if shutil.which("javac") else ["default-jdk-headless"]))
    return ["java", "-cp", "/usr/share/java/mariadb-java-client.jar", PROGRAMS / "Jdbc.java"]


@pytest.fixture(params=["pymysql", "mysqlclient", "connector", "connector-pure", "mysql2", "pdo", "jdbc"])
def driver(request):
    others = {"mysql2": node_command, "pdo": php_command, "jdbc": jdbc_command}
    return others[request.param]() if request.param in others else [python_drivers(), PROGRAMS / "drivers.py", request.param]


def test_a_driver_reads_masks_and_runs_transactions_and_large_packets(dev, driver):
    assert dev.run(driver, **login_variables(dev)).stdout.splitlines() == ["1 ***-**-**** 1900-01-01", "1 it's \\ ü 🙂", "Linen blanket", "17000000", "1227"]


@pytest.fixture(params=["mariadb", "mysql"])
def programs(request, dev):
    """The command lines of a client and of its dump program."""
    common = ["--no-defaults", "--host=127.0.0.1", "--user=dana", f"--ssl-ca={dev.env['WRIT_CA']}"]
    if request.param == "mariadb":
        return [[name, *common, "--ssl-verify-server-cert"] for name in ("mariadb", "mariadb-dump")]
    return [[mysql_programs() / name, *common, "--ssl-mode=VERIFY_IDENTITY"] for name in ("mysql", "mysqldump")]


def test_a_held_command_runs_after_its_approval(dev, programs):
    command, variables = [*programs[0], "shop", "-Ne", "UPDATE products SET stock = stock + 1; SELECT ROW_COUNT()"], login_variables(dev)
    assert dev.run([*programs[0], "-Ne", MASKED_READ], **variables).stdout == MASKED_ROW
    held = dev.run(command, check=False, **variables)
    request = next(it["id"] for it in dev.pending() if it["id"] in held.stderr)
    dev.writ("approvals", "approve", request, token="DBA1")
    assert dev.run(command, **variables).stdout == "120\n"


def test_ctrl_c_cancels_the_statement(dev, programs):
    def is_running():
        return as_writer(dev, "SELECT id FROM information_schema.processlist WHERE info LIKE 'SELECT count(*), sleep%'")

    client = subprocess.Popen([*programs[0], "-e", "SELECT count(*), sleep(100) FROM products"], env={**dev.env, **login_variables(dev)}, stderr=subprocess.PIPE, text=True)
    until("the statement", is_running)
    client.send_signal(signal.SIGINT)
    assert "1317" in client.communicate(timeout=60)[1]
    assert not is_running()


@pytest.mark.parametrize("option", ["--single-transaction", "--lock-tables"])
def test_a_developers_dump_has_masks_and_restores(dev, programs, option):
    dump = dev.run([*programs[1], option, "--no-tablespaces", "shop", "customers", "orders"], **login_variables(dev)).stdout
    assert "***-**-****" in dump and not SSN.search(dump) and "sk_live" not in dump
    server = urllib.parse.urlsplit(url_of(dev, "DIRECT"))
    restore = ["mariadb", "--no-defaults", f"--host={server.hostname}", f"--port={server.port}", f"--user={server.username}", "shop"]
    renamed = dump.replace("`customers`", "`restored_c`").replace("`orders`", "`restored_o`").replace("`orders_", "`restored_")
    subprocess.run(restore, input=renamed, text=True, check=True, env={**os.environ, "MYSQL_PWD": server.password})
    assert direct(dev, "SELECT count(*) FROM restored_o JOIN restored_c c ON c.id = customer_id") == [("2000",)]
    direct(dev, "DROP TABLE restored_o, restored_c")


def test_writ_connect_runs_the_client(dev):
    assert dev.writ("connect", "shop-mysql", "--", "-Ne", MASKED_READ, token="DEVELOPER").stdout == MASKED_ROW
    refused = dev.writ("connect", "shop-mysql", "--", "-e", "SELECT 1", token="AUDITOR", check=False)
    assert refused.returncode == 1 and "auditors" not in refused.stdout


def test_a_local_port_needs_its_password(dev):
    port = dev.spare_port(3)
    dev.spawn("listen", dev.binary, "connect", "shop-mysql", "--listen", port, "--json", WRIT_TOKEN=dev.env["WRIT_TOKEN_DEVELOPER"], XDG_CONFIG_HOME=str(dev.work))
    # The log also gets the command's notes, which follow the settings.
    settings, _ = until("the settings", lambda: json.JSONDecoder().raw_decode((dev.work / "listen.log").read_text()), ignore=ValueError)
    password = settings["password"]
    with Connection(f"mysql://anybody:{password}@127.0.0.1:{port}/shop-mysql") as session:
        assert session.rows(MASKED_READ) == [tuple(MASKED_ROW.split())]
    for wrong in ("", "x" + password):
        assert "wrong local password" in str(login_error(f"mysql://dana:{wrong}@127.0.0.1:{port}/shop"))


def test_an_agents_program_connects_under_its_delegation(dev):
    script = f'mariadb -Ne "{MASKED_READ}"; psql -XAtc "SELECT 2"; mariadb -e "DROP TABLE payments"'
    done = dev.writ("agent", "run", "--agent", "copilot", "--purpose", "a test", "--", "sh", "-c", script, token="DEVELOPER", check=False)
    assert done.stdout == MASKED_ROW + "2\n" and "ERROR 1227" in done.stderr, done


def test_commands_know_the_engine(dev):
    listed = json.loads(dev.writ("databases", "list", "--json", token="DEVELOPER").stdout)
    assert {it["name"]: it["engine"] for it in listed} == {"shop": "postgresql", "shop-mysql": "mysql"}
    server = urllib.parse.urlsplit(url_of(dev, "DIRECT"))
    add = ["databases", "add", "second", "--engine", "mysql", "--environment", "prod", "--owner", "dba", "--host", f"{server.hostname}:{server.port}",
           "--dbname", "shop", "--username", server.username, "--password-file", "mysql.password", "--tls", "disable", "--no-roles"]
    assert "pool" in dev.writ(*add, "--pooling", "transaction", token="ADMIN", check=False).stderr
    added = dev.writ(*add, token="ADMIN")
    assert "has reached it" in added.stdout and "mysql_listen" in added.stderr
    assert "no edge has a port for prod/second" in dev.writ("doctor", token="ADMIN", check=False).stdout
    dev.writ("databases", "remove", "second", token="ADMIN")
