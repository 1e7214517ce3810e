"""The Helm chart against a real API server, and the cluster that its Pods form."""

import json

import pytest

from testkit import tools
from testkit.dev import until
from testkit.paths import ROOT

from .kubernetes import Cluster, PodRunner, programs
from .sandbox import run

pytestmark = pytest.mark.timeout(900)

CHART = ROOT / "deploy/helm/writ"
BUCKET = "--set=lake.bucket=s3://audit/writ"
PODS = {"writ-control-plane-0", "writ-control-plane-1", "writ-control-plane-2", "writ-edge-prod-0", "writ-edge-prod-1", "writ-lake-0"}


@pytest.fixture
def cluster(network, tmp_path):
    return Cluster(network, tmp_path)


def test_mistakes_in_the_values_are_named():
    def problem(*options):
        return run(programs() / "helm", "template", "writ", CHART, "--kube-version=1.34.0", *options, check=False).stderr

    assert problem(BUCKET) == ""
    assert "set lake.bucket" in problem()
    for key in ("controlPlane.replica", "environments.prod.existingSecrets", "edge.options.session_max"):
        assert key.split(".")[-1] in problem(BUCKET, f"--set={key}=1")


def test_proxies_and_the_public_address_of_the_lake_reach_the_configuration():
    manifests = run(programs() / "helm", "template", "writ", CHART, "--kube-version=1.34.0", BUCKET,
                    "--set=lake.hostName=lake,lake.publicAddress=audit.example.com:443,controlPlane.options.trusted_proxies={10.0.1.0/24}").stdout
    for line in 'lake_public_address = "audit.example.com:443"', 'host_names = ["lake","audit.example.com","localhost"]', 'trusted_proxies = ["10.0.1.0/24"]':
        assert line in manifests


def test_the_witness_policy_becomes_a_file_of_the_lake(tmp_path):
    (tmp_path / "policy").write_text("log KEY\nquorum one\n")
    command = programs() / "helm", "template", "writ", CHART, "--kube-version=1.34.0", BUCKET
    assert "witness" not in run(*command).stdout
    manifests = run(*command, f"--set-file=lake.witnessPolicy={tmp_path / 'policy'}").stdout
    assert 'witness_policy = "/etc/writ/witnesses.policy"' in manifests and '\n  witnesses.policy: "log KEY\\nquorum one\\n"' in manifests


def test_each_mysql_database_gets_a_port_of_the_edges_service():
    manifests = run(programs() / "helm", "template", "writ", CHART, "--kube-version=1.34.0", BUCKET,
                    "--set=environments.prod.mysqlPorts.orders=3306,environments.prod.mysqlPorts.wiki=3307").stdout
    for line in 'mysql_listen = ["orders=0.0.0.0:3306","wiki=0.0.0.0:3307"]', "{name: mysql-3307, port: 3307}", "{name: mysql-3307, containerPort: 3307}":
        assert line in manifests


def test_install_upgrade_and_roll_back(cluster):
    everything = [BUCKET, "--set=serviceMonitor.enabled=true,edge.persistence.enabled=false,edge.maskKeySecret=mask,environments.staging.replicas=1",
                  "--set=controlPlane.console.url=https://writ.example.com,controlPlane.console.existingSecret=tls",
                  "--set=environments.prod.mcpUrl=https://mcp.example.com/mcp,edge.options.spool_bytes_max=4000000000,environments.prod.mysqlPorts.orders=3306",
                  "--set=lake.workers.replicas=2,lake.workers.existingSecret=reader"]
    regions = [[f"--values={CHART}/examples/three-regions.yaml", f"--values={CHART}/examples/{region}.yaml", "--set=multiRegion.caCertificate=PEM"]
               for region in ("east", "central", "west")]
    validate = ["apply", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename=-"]
    for options in (everything, *regions):
        manifests = cluster.helm("template", "writ", CHART, "--kube-version=1.34.0", *options).stdout
        cluster.kubectl(*validate, input=manifests)
    # Controls: the server notices a misspelt field, and a Pod that is not restricted.
    assert "unknown field" in cluster.kubectl(*validate, input=manifests.replace("fsGroup:", "fsGrup:"), check=False).stderr
    assert "PodSecurity" in cluster.kubectl("run", "plain", "--image=writ", check=False).stderr

    cluster.helm("install", "writ", CHART, BUCKET)
    until("the Pods to be admitted", lambda: cluster.pods().keys() == PODS, 60, 1)
    cluster.helm("upgrade", "writ", CHART, BUCKET, "--set=environments.staging.replicas=1,image.tag=next")
    until("the new environment's Pod", lambda: "writ-edge-staging-0" in cluster.pods(), 60, 1)
    assert cluster.pods()["writ-edge-staging-0"]["spec"]["containers"][0]["image"] == "writ:next"
    cluster.helm("rollback", "writ")
    assert cluster.get("statefulset", "writ-edge-staging") is None
    assert cluster.get("statefulset", "writ-lake")["spec"]["template"]["spec"]["containers"][0]["image"] == "writ:0.1.0"


def test_the_pods_form_a_cluster_by_themselves(cluster, podman, network, tmp_path):
    endpoint = f"http://{network.HUB}:9000"
    network.spawn(tmp_path / "s3.log", tools.venv("moto", "moto[server]"), "-m", "moto.server", "--host", network.HUB, "--port", "9000")
    create = f"import urllib.request as it; it.urlopen(it.Request('{endpoint}/audit', method='PUT'))"
    until("the bucket", lambda: network.run(tools.SYSTEM_PYTHON, "-c", create, check=False).returncode == 0, 60, 1)
    keys = {"AWS_ENDPOINT": endpoint, "AWS_ALLOW_HTTP": "true", "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
    cluster.kubectl("create", "secret", "generic", "bucket", *(f"--from-literal={name}={value}" for name, value in keys.items()))
    cluster.helm("install", "writ", CHART, BUCKET, "--set=lake.existingSecret=bucket,environments.prod.replicas=1,lake.workers.replicas=1")
    until("the Pods", lambda: len(cluster.pods()) == 6, 60, 1)
    # The node that creates the cluster starts last.
    pods = {name.removeprefix("writ-"): PodRunner(cluster, podman, pod) for name, pod in sorted(cluster.pods().items(), reverse=True)}
    first, second, edge = pods["control-plane-0"], pods["control-plane-1"], pods["edge-prod-0"]
    until("all Pods to be ready", lambda: all([pod.is_ready() for pod in pods.values()]), 240, 1)

    second.writ("join", input=first.writ("cluster", "recover").stdout)

    def answer(*command):
        return json.loads(second.writ(*command, "--json", check=False).stdout or "null")

    def voters():
        return sorted(member["id"] for member in (answer("cluster", "status") or {}).get("members", []) if member["role"] == "voter")

    def connected():
        return sorted(node["id"] for node in answer("edges", "list") if node["state"] == "up to date") == ["writ-edge-prod-0", "writ-lake-0", "writ-lake-worker-0"]

    until("three voters", lambda: voters() == [1, 2, 3], 60, 1)
    until("the edge and the lake", connected, 60, 1)
    assert f"{pods['lake-worker-0'].host}:7406" in pods["lake-0"].log.read_text()

    assert edge.stop() == 0
    edge.lose_disk()
    edge.sync_volumes()
    used = (edge.directory / "identity/token").read_text()
    edge.start()
    until("the edge to enroll", lambda: any(edge.directory.rglob("identity.pb")), 120, 0.5)
    until("the edge to return without its disk", lambda: edge.is_ready() and connected(), 120, 1)

    def refusal(token, name=edge.name):
        """Starts the edge with another token or name, and returns its log."""
        edge.stop()
        edge.lose_disk()
        edge.sync_volumes()
        (edge.directory / "identity/token").write_text(token)
        edge.log.write_text("")
        own, edge.name = edge.name, name
        edge.start()
        edge.name = own
        return until("a refusal", lambda: "\n".join(line for line in edge.log.read_text().splitlines() if "systemd connection" not in line), 60, 0.5)

    assert "was already used" in refusal(used)
    assert "another audience" in refusal(cluster.token(edge.pod))
    assert "no enrollment rule" in refusal(cluster.kubectl("create", "token", "default", "--audience=writ-node").stdout)
    assert "not bound to a pod" in refusal(cluster.kubectl("create", "token", "writ-edge-prod", "--audience=writ-node").stdout)
    assert "another kind of node" in refusal(cluster.token(pods["lake-0"].pod, "--audience=writ-node"))
    assert "a different node" in refusal(cluster.token(edge.pod, "--audience=writ-node"), name="writ-edge-prod-7")

    # The first node loses its disk. It must not create a second cluster.
    first.stop()
    first.lose_disk()
    until("the instruction", lambda: not first.is_ready() and "writ cluster remove 1" in first.log.read_text(), 120, 1)
    second.writ("cluster", "remove", "1")
    until("the node to return under a new number", lambda: first.is_ready() and voters() == [2, 3, 4], 120, 1)
