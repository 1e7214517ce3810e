"""`writ init`, `writ join` and `writ doctor`, without the package. tests/release runs the same guide under systemd."""

import datetime
import json
import re
import socket
import tomllib
from concurrent.futures import ThreadPoolExecutor

from network.relays import Relay
from testkit import install_guide
from testkit.dev import until


def findings(machine):
    return {(finding["check"], finding["status"]): finding for finding in json.loads(machine.run("writ doctor --json").stdout)}


def test_production_takes_at_most_ten_commands(site):
    assert len(install_guide.commands("For production")) <= 10
    install_guide.follow("For production", site, site.password, site.dev.superuser_password())
    first = site("cp1")
    until("three voters", lambda: "3 voters" in findings(first).get(("control plane", "ok"), {}).get("message", ""))
    assert len(json.loads(first.output("writ identities list --json"))) == 8
    assert sorted(node["kind"] for node in json.loads(first.output("writ edges list --json"))) == ["edge", "edge", "lake"]
    site.confirm_key("laptop")
    site.add_second_administrator(first)

    with ThreadPoolExecutor() as threads:
        report = threads.submit(site("laptop").output, "writ migrate shop --reason first -- psql -c 'CREATE TABLE migrated ()' 2>&1")
        [request] = until("the request", lambda: json.loads(first.output("writ approvals list --json")))
        first.output(f"writ approvals approve {request['id']}")
        assert "table migrated: added" in report.result()

    # The leader learns of a backup that another node made.
    assert ("backup", "warn") in findings(first)
    site("cp2").output("writ cluster backup backup")
    until("the backup to count", lambda: ("backup", "ok") in findings(first))

    # Dana's invitation and Ada's login named only the first node. They have learned the others.
    first.services["control-plane"].kill()
    until("a new leader", lambda: site("cp3").run("writ join-token control-plane").returncode == 0, 30, 0.5)
    assert "user:dana" in site("laptop").output("writ whoami")
    until("the failure", lambda: "node 1" in findings(first).get(("control plane", "fail"), {}).get("message", ""))


def test_a_failed_setup_names_its_fix_and_leaves_nothing_behind(site):
    first, second = site("cp1"), site("edge1")

    def refused(machine, line, message):
        before, done = machine.files(), machine.run(line)
        assert done.returncode != 0 and message in done.stderr, done
        assert machine.files() == before

    with socket.create_server((first.host, 7403)):
        refused(first, "writ init --host cp1.example.org", "stop the program that uses the port")
    refused(first, "writ init --host cp1.example.org --environment 'no spaces'", "not allowed in an identifier")
    first.output("writ init control-plane --host cp1.example.org")
    assert first.run("writ init --host cp1.example.org").stderr.startswith("writ: the control-plane is already set up")

    first.output("writ environments add prod")
    token = first.output("writ join-token edge --environment prod")
    join = f"writ join {token} --host edge1.example.org --no-start"
    refused(second, f"writ join {token[:-9]}", "truncated")
    with socket.create_server((second.host, 7401)):
        refused(second, join, "7401")
    second.output(join)  # None of the failures used the token.
    refused(site("edge2"), f"writ join {token} --host edge2.example.org", "already used; get a new one")

    config = second.home / "root/etc/writ/edge.toml"
    config.write_text(config.read_text() + "drain_secnds = 5\n")
    assert "did you mean `drain_seconds`?" in second.run("writ edge").stderr
    assert "drain_secnds" in findings(second)["this machine", "fail"]["message"]


def test_a_token_does_not_work_on_another_cluster_at_the_same_address(site):
    genuine, impostor, user = site("genuine"), site("impostor"), site("laptop")
    genuine.output("writ init control-plane --host cp1.example.org")
    invitation = genuine.output("writ identities invite user:admin")
    genuine.stop("control-plane")
    impostor.output("writ init control-plane --host cp1.example.org")
    assert "is not the cluster that issued this token" in user.run(f"writ join {invitation}").stderr
    assert "user:admin" in user.output("writ join", input=impostor.output("writ identities invite user:admin"))


def listening_ports(machine, service):
    """Returns the ports in a service's configuration, after connecting to each."""
    config = tomllib.loads((machine.home / f"root/etc/writ/{service}.toml").read_text())
    addresses = [value.split(":") for name, value in config.items() if name.endswith("listen")]
    for host, port in addresses:
        socket.create_connection((host, port)).close()
    return {int(port) for _, port in addresses}


def test_joining_nodes_inherit_the_ports_of_the_cluster(site):
    first, base = site("cp1"), site.block
    first.output(f"writ init control-plane --host cp1.example.org --lake lake.example.org --port-base {base}")
    first.output("writ environments add prod")
    tokens = install_guide.JOIN_TOKEN.findall(first.output("writ join-token lake edge edge --environment prod"))
    site("lake").output(f"writ join {tokens[0]}")
    site("edge1").output(f"writ join {tokens[1]} --host edge1.example.org")
    site("edge2").output(f"writ join {tokens[2]} --host edge2.example.org --port-base {base + 10}")
    assert listening_ports(first, "control-plane") == {base, base + 6, base + 8}
    assert listening_ports(site("lake"), "lake") == {base + 2, base + 3, base + 7}
    assert listening_ports(site("edge1"), "edge") == {base + 1, base + 5}
    assert listening_ports(site("edge2"), "edge") == {base + 11, base + 15}
    until("the lake to answer", lambda: first.output("writ audit sql 'SELECT 1'"), interval=0.5, ignore=AssertionError)


def test_users_reach_the_lake_at_its_public_address(site):
    server, relay = site("writ"), Relay(site.block + 3, site.address("writ"))
    server.env["WRIT_CONTROL_PLANE_LAKE_PUBLIC_ADDRESS"] = f"localhost:{relay.port}"
    server.output(f"writ init --host writ.example.org --alt-name localhost --admin ada --port-base {site.block}")
    site("ada").output("writ join", server.output("writ identities invite user:ada"))
    until("the lake to answer", lambda: site("ada").output("writ audit sql 'SELECT 1'"), interval=0.5, ignore=AssertionError)
    assert relay.accepted
    assert "certificate" in site("ada").run(f"WRIT_LAKE=127.0.0.1:{relay.port} writ audit sql 'SELECT 1'").stderr


def test_commands_find_the_edge_and_the_lake_on_custom_ports(site):
    def shows(machine, line, text):
        until(line, lambda: text in machine.output(line), interval=0.5, ignore=AssertionError)

    server, ada, dana, base = site("writ"), site("ada"), site("dana"), site.block
    init = f"writ init --host writ.example.org --admin ada --credential shop --port-base {base} --edge-port"
    assert "is the port of another service" in server.run(f"{init} {base + 3}", site.password).stderr
    server.output(f"{init} {base + 12}", site.password)
    assert listening_ports(server, "edge") == {base + 12, base + 5}
    server.write("writ.yaml", install_guide.block("yaml").replace("dora", "ada"))  # Ada is also a DBA.
    server.output("writ apply -f writ.yaml")
    ada.output("writ join", server.output("writ identities invite user:ada"))
    dana.output("writ join", server.output("writ identities invite user:dana"))
    site.confirm_key("dana")
    shows(dana, "writ connect shop -- -c 'SELECT email FROM customers LIMIT 1'", "***@***.***")

    for machine in server, ada:
        shows(machine, "writ audit ask readers table=customers", "dana")
    ada.write("new.cedar", '@id("no-reads") forbid (principal == User::"dana", action == Action::"Read", resource);')
    assert "no-reads" in ada.run("writ policy plan new.cedar").stdout

    end = datetime.datetime.now(datetime.UTC)
    until("an anchor", lambda: ada.output("writ evidence anchor"), interval=0.5, ignore=AssertionError)
    shows(ada, f"writ evidence export --framework soc2 --from {end - datetime.timedelta(days=1):%F} --to {end:%FT%TZ} --out pack", "pack")
    ada.output(f"writ evidence verify pack --key {server.home}/root/var/lib/writ/lake/keys/checkpoint.pub")

    with ThreadPoolExecutor() as threads:
        threads.submit(dana.run, "writ connect shop -- -c 'ALTER TABLE customers ADD COLUMN nickname text'")
        [request] = until("the request", lambda: json.loads(ada.output("writ approvals list --json")))
        until("the table's recent users", lambda: re.search(r"dana: \d+ statement", ada.output(f"writ approvals show {request['id']}")))
        ada.output(f"writ approvals deny {request['id']} --reason test")
