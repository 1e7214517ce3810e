"""The container image, and the README's tour under podman-compose."""

import json
import pathlib
import re
import subprocess

import pytest

from docs.test_readme_tour import READS_THE_LAKE, REQUEST_ID, commands_in, missing_lines
from testkit import tools
from testkit.dev import until
from testkit.paths import README, ROOT

pytestmark = pytest.mark.timeout(900)

COMPOSE_FILE = ROOT / "deploy/docker/compose.yaml"


@pytest.fixture
def compose(podman, debian_root, network):
    """Starts the Compose project. Its published ports are on the hub of `network`."""
    program = pathlib.Path(tools.venv("compose", "podman-compose==1.6.0")).with_name("podman-compose")
    podman.run("sh", "-c", f"tar -C {debian_root} -c . | podman import - debian-base")
    podman.env["DEBIAN_IMAGE"] = "localhost/debian-base"
    command = [program, "--in-pod=false", "--file", COMPOSE_FILE]
    podman.run(*command, "--podman-build-args=--network=host", "build")
    podman.prefix += ["nsenter", f"--net=/proc/{network.pid}/ns/net"]
    podman.run(*command, "up", "--detach")
    yield command
    print(podman.run("podman", "logs", "writ_writ_1", check=False).stderr)
    podman.run(*command, "down", "--timeout=0")


def test_compose_runs_the_tour(compose, podman, network):
    shell = [*map(str, compose), "exec", "-T", "shop", "tour", "bash", "-c"]
    until("the health check", lambda: podman.run("podman", "healthcheck", "run", "writ_writ_1", check=False).returncode == 0, 180, 1)
    container = json.loads(podman.run("podman", "inspect", "writ_writ_1").stdout)[0]
    assert container["Config"]["User"] == "65532:65532" and container["HostConfig"]["ReadonlyRootfs"]

    # The later sections need `deploy/quickstart --oidc` and `deploy/regions`.
    tour = README.read_text().split("### Personal data is masked")[1].split("### People log in with single sign-on")[0]
    request, held, output = "", None, ""
    for command in commands_in(tour):
        line = re.sub(REQUEST_ID, request, command.line)
        if any("waiting for approval" in text for text in command.output):
            held = subprocess.Popen([*podman.prefix, *shell, line], env=podman.env, stdout=subprocess.PIPE, text=True)
            pending = lambda: re.search(REQUEST_ID, podman.run(*shell, "WRIT_TOKEN=$WRIT_TOKEN_DBA1 writ approvals list").stdout)
            request = until("the request", pending, 60)[0]
            continue

        def attempt():
            done = podman.run(*shell, line, check=False)
            assert not missing_lines(command.output, done.stdout + done.stderr), done
            return done

        output = (until(line, attempt, 60, 1, ignore=AssertionError) if READS_THE_LAKE.search(line) else attempt()).stdout
    assert held.communicate(timeout=60)[0].strip() == "DELETE 4001"

    # The last command printed a link to the console, which must work outside the containers.
    link = re.search(r"http://127.0.0.1:7408/\S+", output)[0]
    fetch = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read().decode())"
    assert "Writ" in network.run(tools.SYSTEM_PYTHON, "-c", fetch, link).stdout

    podman.run("podman", "restart", "writ_writ_1")
    until("the data after a restart", lambda: podman.run(*shell, "psql service=admin -XAtc 'SELECT count(*) FROM order_items'", check=False).stdout.strip() == "0", 120, 1)


def test_variables_alone_configure_a_service(podman, tmp_path):
    start = ["podman", "run", "--network=none", "--read-only", "--cap-drop=all", "--env=WRIT_CONTROL_PLANE_HOST_NAMES=localhost"]
    assert "did you mean WRIT_CONTROL_PLANE_FIRST_ADMIN?" in podman.run(*start, "--env=WRIT_CONTROL_PLANE_FRIST_ADMIN=ada", "writ:0.1.0", "control-plane", check=False).stderr
    podman.run(*start, "--detach", "--name=node", "--env=WRIT_CONTROL_PLANE_FIRST_ADMIN=ada", "writ:0.1.0", "control-plane")
    until("the health check", lambda: podman.run("podman", "healthcheck", "run", "node", check=False).returncode == 0, 60, 1)
    assert podman.run("podman", "exec", "node", "writ", "cluster", "recover", "user:ada").stdout.startswith("writ-invitation-")
    podman.run("podman", "stop", "--time=20", "node")
    assert podman.run("podman", "inspect", "--format={{.State.ExitCode}}", "node").stdout.strip() == "0"
