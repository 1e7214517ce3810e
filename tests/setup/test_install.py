"""`writ init`, `writ join` and `writ doctor`, without the package. tests/release runs the same guide under systemd."""

import json
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from testkit import install_guide
from testkit.dev import until

pytestmark = pytest.mark.control


def findings(machine):
    return {(finding["check"], finding["status"]): finding for finding in json.loads(machine.run("writ doctor --json").stdout)}


def test_production_takes_at_most_ten_commands(site):
    assert len(install_guide.commands("For production")) <= 10
    install_guide.follow("For production", site, site.password)
    first = site("cp1")
    until("three voters", lambda: "3 voters" in findings(first).get(("control plane", "ok"), {}).get("message", ""))
    assert len(json.loads(first.output("writ identities list --json"))) == 8
    assert sorted(node["kind"] for node in json.loads(first.output("writ edges list --json"))) == ["edge", "edge", "lake"]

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
    genuine.services["control-plane"].terminate()
    genuine.services["control-plane"].wait()
    impostor.output("writ init control-plane --host cp1.example.org")
    assert "is not the cluster that issued this token" in user.run(f"writ join {invitation}").stderr
    assert "user:admin" in user.output("writ join", input=impostor.output("writ identities invite user:admin"))
