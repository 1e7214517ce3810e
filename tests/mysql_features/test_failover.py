"""New sessions follow the writable one of a database's servers, and a DBA sees a replica's lag."""

import pytest

from mysql.servers import Server, connect, login_error, url_of
from mysql.wire import QUERY, Connection
from testkit.dev import until

pytestmark = pytest.mark.timeout(600)

SECRET = "219-09-9999"


def as_root(server, *statements):
    with Connection(server.root_url) as root:
        return [root.rows(it) for it in statements][-1]


def add_database(dev, *servers):
    """Gives the database of `writ dev` other hosts."""
    hosts = ",".join(f"127.0.0.1:{server.port}" for server in servers)
    [password_file] = dev.dir.glob("**/*.password")
    dev.writ("databases", "add", "app", "--engine", "mysql", "--environment", "prod", "--owner", "dba", "--host", hosts, "--username", "app", "--no-roles",
             "--password-file", password_file, "--tls", "disable" if servers[0].kind == "mariadb" else "require", token="ADMIN", check=False)


def server_of_new_session(dev):
    with connect(dev, "ADMIN") as session:
        return int(session.value("SELECT @@server_id"))


def wait_for_server(dev, number):
    until(f"a session on server {number}", lambda: server_of_new_session(dev) == number, interval=0.2, ignore=(Exception,))


@pytest.fixture(scope="module", params=["mariadb", "mysql"])
def pair(request, new_dev):
    """A primary and its replica, and the instance that serves them."""
    dev = new_dev()
    primary = Server(dev, request.param, 0, has_binary_log=True)
    replica = Server(dev, request.param, 1)
    if request.param == "mariadb":
        [(file, position, *_)] = as_root(primary, "SHOW MASTER STATUS")
        start = f"CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {primary.port}, MASTER_USER = 'root', MASTER_LOG_FILE = '{file}', MASTER_LOG_POS = {position}"
    else:
        [(file, position, *_)] = as_root(primary, "SHOW BINARY LOG STATUS")
        start = (f"CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {primary.port}, SOURCE_USER = 'root', SOURCE_SSL = 1, "
                 f"SOURCE_LOG_FILE = '{file}', SOURCE_LOG_POS = {position}")
    as_root(replica, start, "START REPLICA", "SET GLOBAL read_only = 1")

    monitor = "SLAVE MONITOR" if request.param == "mariadb" else "REPLICATION CLIENT"
    as_root(primary, f"GRANT {monitor} ON *.* TO app", "CREATE TABLE app.people (ssn varchar(11) PRIMARY KEY)", "CREATE TABLE app.notes (id int PRIMARY KEY)")
    until("the replica", lambda: len(as_root(replica, "SHOW TABLES FROM app")) == 2)

    dev.start("--database-url", primary.url)
    yield dev, primary, replica
    dev.stop(check=False)
    for server in primary, replica:
        server.process.kill()


def test_a_dba_sees_the_lag_of_a_replica_and_no_error_text(pair):
    dev, primary, replica = pair
    add_database(dev, replica)
    wait_for_server(dev, 2)

    def status(who):
        with connect(dev, who) as session:
            return session.query("SHOW REPLICA STATUS")

    def lag(reply):
        [position] = [at for at, column in enumerate(reply.columns) if b"Seconds_Behind" in column]
        return reply.rows[0][position]

    until("the lag", lambda: lag(status("DBA1").ok()) == "0", interval=0.2)
    assert status("DEVELOPER").error.number == 1227

    for server in replica, primary:
        as_root(server, f"INSERT INTO app.people VALUES ('{SECRET}')")
    until("the error, with its value", lambda: SECRET in str(as_root(replica, "SHOW REPLICA STATUS")) + str(replica_errors(replica)), interval=0.2)
    shown = status("DBA1").ok().rows
    assert "1062" in shown[0] and SECRET not in str(shown) and "binlog" not in str(shown)

    if replica.kind == "mariadb":
        with connect(dev, "DBA1") as session:
            [channel] = session.rows("SHOW ALL SLAVES STATUS")
        assert "1062" in channel and SECRET not in str(channel)


def replica_errors(replica):
    """MySQL has the text of a worker's error only here."""
    return as_root(replica, "SELECT * FROM performance_schema.replication_applier_status_by_worker") if replica.kind == "mysql" else []


def test_new_sessions_follow_a_switchover_and_a_crash(pair):
    dev, first, second = pair
    add_database(dev, second, first)
    wait_for_server(dev, 1)

    with connect(dev, "ADMIN") as old:
        as_root(first, "SET GLOBAL read_only = 1")
        as_root(second, "STOP REPLICA", "SET GLOBAL read_only = 0", "CREATE TABLE app.only_second (id int PRIMARY KEY)")
        assert server_of_new_session(dev) == 2
        with connect(dev, "ADMIN") as new:
            until("the new server's catalog", lambda: not new.query("INSERT INTO only_second VALUES (1)").error, interval=0.2)

            # A cancellation goes to the session's own server.
            old.send(QUERY, "SELECT sleep(100)")
            until("the statement", lambda: "sleep(100)" in str(as_root(first, "SHOW PROCESSLIST")))
            new.rows(f"KILL QUERY {old.id}")
            until("its end", lambda: "sleep(100)" not in str(as_root(first, "SHOW PROCESSLIST")), seconds=30)

    # The former primary becomes writable by mistake. Sessions stay with the current one.
    as_root(first, "SET GLOBAL read_only = 0")
    assert server_of_new_session(dev) == 2

    with connect(dev, "ADMIN") as idle:
        second.process.kill()
        second.process.wait()
        assert idle.socket.recv(1) == b"", "a driver finds its connection closed, and connects again"
    wait_for_server(dev, 1)


def test_a_new_list_with_two_writable_servers_is_not_served(pair):
    dev, first, second = pair
    if second.process.poll() is not None:
        second.start()
    for server in first, second:
        as_root(server, "SET GLOBAL read_only = 0")

    add_database(dev, first, second)
    until("the refusal", lambda: login_error(url_of(dev, "ADMIN")), interval=0.2)
    until("the reason", lambda: "turn on read_only on all but one" in str(dev.log_tails()), interval=0.2)

    as_root(first, "SET GLOBAL read_only = 1")
    wait_for_server(dev, 2)
