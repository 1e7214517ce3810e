"""Key files that are wrapped by a real Vault and by moto's KMS, on installations made by `writ init` and `writ join`."""

import hmac
import json
import re
import signal
import subprocess
import time
import urllib.request

import pytest

from credentials.vault import VaultServer
from testkit import tools
from testkit.dev import until

from .test_guides import Page, install, psql, second_terminal, shows

PAGE = "guides/key-wrapping"
EMAIL = psql("SELECT email FROM customers LIMIT 1")
SERVICES = {"cp1": "control-plane", "lake": "lake", "writ": "edge"}

pytestmark = pytest.mark.timeout(600)


class Transit(VaultServer):
    """Vault with the guide's key and policy."""

    def __init__(self, dev):
        super().__init__(dev, port_number=8)
        self.call("sys/mounts/transit", {"type": "transit"})
        self.call("transit/keys/writ", {})
        self.call("sys/policies/acl/edge", {"policy": Page(PAGE).block("hcl")})
        self.issue_token()
        self.options = {"wrapping_key": "vault-transit:transit/writ", "vault_address": self.url, "vault_token_file": str(self.token_file)}
        self.flags = " ".join(f"--{name.replace('_', '-')} {value}" for name, value in self.options.items())


class Kms:
    def __init__(self, dev):
        self.url = f"http://127.0.0.1:{dev.spare_port(7)}"
        self.process = dev.spawn("moto", tools.venv("moto", "moto[server]"), "-m", "moto.server", "-p", dev.spare_port(7))
        self.arn = until("moto", lambda: self.call("CreateKey"), ignore=OSError)["KeyMetadata"]["Arn"]
        self.variables = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_ENDPOINT_URL_KMS": self.url}

    def call(self, operation, **body):
        headers = {"X-Amz-Target": f"TrentService.{operation}", "Content-Type": "application/x-amz-json-1.1",
                   "Authorization": "AWS4-HMAC-SHA256 Credential=test/20270101/eu-west-1/kms/aws4_request, SignedHeaders=host, Signature=0"}
        with urllib.request.urlopen(urllib.request.Request(self.url, json.dumps(body).encode(), headers)) as response:
            return json.loads(response.read() or "{}")


@pytest.fixture(scope="module")
def vault(dev):
    return Transit(dev)


@pytest.fixture(scope="module")
def kms(dev):
    return Kms(dev)


def data_dir(machine, service):
    return machine.home / "root/var/lib/writ" / service


def disk(machine):
    """Returns the bytes of all of a machine's files."""
    return b"".join(path.read_bytes() for path in (machine.home / "root").rglob("*") if path.is_file())


def plain_secrets(site):
    """Returns the keys of an installation that does not wrap them, by machine, as they are stored."""
    keys = data_dir(site("cp1"), "control-plane") / "keys"
    seed = bytes.fromhex((keys / "encryption.seed").read_text())
    disclosure_key = hmac.digest(hmac.digest(seed, b"writ vault: disclosure index", "sha256"), b"prod", "sha256")
    return {"cp1": [b"PRIVATE KEY", *(path.read_bytes() for path in keys.glob("*.seed"))],
            "lake": [b"PRIVATE KEY", (data_dir(site("lake"), "lake") / "keys/checkpoint.key").read_bytes()],
            "writ": [b"PRIVATE KEY", (data_dir(site("writ"), "edge") / "mask.key").read_bytes(), disclosure_key]}


def failed_start(machine, service):
    done = subprocess.run(machine.services[service].args, env=machine.env, capture_output=True, text=True, timeout=90)
    assert done.returncode != 0
    return done.stderr


def test_an_installation_wraps_its_keys_and_outlasts_the_key_service(site, vault, kms):
    install(site)
    first, edge, lake, dora = site("cp1"), site("writ"), site("lake"), site("dora")
    secrets = plain_secrets(site)
    assert all(secret in disk(site(name)) for name in SERVICES for secret in secrets[name]), "the control"

    # Each region has its own wrapping key.
    edge.env.update(kms.variables)
    for name, service in SERVICES.items():
        site(name).set_options(service, {"wrapping_key": f"aws-kms:{kms.arn}"} if service == "edge" else vault.options)
        site(name).restart(service)
    shows(dora, EMAIL, "***@")
    first.output("writ cluster rotate-keys")
    assert [(name, secret) for name in SERVICES for secret in secrets[name] if secret in disk(site(name))] == []
    assert first.output("writ cluster recover user:ada")

    # A node without the option, or with a key that it may not use, stops and changes nothing.
    edge.stop("edge")
    stored = (data_dir(edge, "edge") / "data-key.json").read_bytes()
    config = edge.home / "root/etc/writ/edge.toml"
    text = config.read_text()
    config.write_text(re.sub(r"wrapping_key.*\n", "", text))
    assert f"wrapped with aws-kms:{kms.arn}" in failed_start(edge, "edge")
    config.write_text(text)
    kms.call("DisableKey", KeyId=kms.arn)
    assert "check that the key is enabled" in failed_start(edge, "edge")
    assert (data_dir(edge, "edge") / "data-key.json").read_bytes() == stored
    kms.call("EnableKey", KeyId=kms.arn)

    # A restart moves the data key to another wrapping key, or to a new version.
    edge.set_options("edge", vault.options)
    edge.restart("edge")
    kms.call("DisableKey", KeyId=kms.arn)
    vault.call("transit/keys/writ/rotate", {})
    for name, service in SERVICES.items():
        site(name).restart(service)
    vault.call("transit/keys/writ/config", {"min_decryption_version": 2})
    kms.call("EnableKey", KeyId=kms.arn)

    # During an outage, running nodes serve and write new key files. One that starts waits.
    vault.process.send_signal(signal.SIGSTOP)
    try:
        first.output("writ cluster rotate-keys")
        shows(dora, EMAIL, "***@")
        assert "is unavailable" in first.run("writ cluster recover user:ada").stderr
        lake.stop("lake")
        with second_terminal(lake, "writ lake") as (_, output):
            until("the lake to wait", lambda: "cannot start yet" in output())
            dora.output(psql("SELECT 1 AS during_the_outage"))
            vault.process.send_signal(signal.SIGCONT)
            shows(site("audrey"), """writ audit sql "SELECT statement_text FROM statements WHERE actor_user = 'user:dora'" """, "during_the_outage")
            shows(site("audrey"), "writ audit verify", "intact")
    finally:
        vault.process.send_signal(signal.SIGCONT)
    assert all(b"PRIVATE KEY" not in disk(site(name)) for name in SERVICES)


def leader_of(machines):
    status = json.loads(machines[0].output("writ --json cluster status"))
    voters = [it["id"] for it in status["members"] if it["role"] == "voter"]
    assert len(voters) == len(machines) and status["leader"]
    return machines[status["leader"] - 1]


def test_no_key_is_lost_when_the_leader_crashes_during_a_rotation(site, vault, kms):
    page, first, spare = Page(PAGE), site("cp1"), site("spare")
    example = "--wrapping-key aws-kms:arn:aws:kms:eu-west-1:111122223333:alias/writ"
    first.output(page.take("writ init", {example: f"{vault.flags} --host cp1.example.org --port-base {site.block}"})[0])
    machines = [first, site("cp2"), site("cp3")]
    for machine in *machines[1:], spare:
        machine.env.update(kms.variables)
    for machine in machines[1:]:
        machine.output(page.take("writ join", {"TOKEN": first.output("writ join-token control-plane"), example: f"--wrapping-key aws-kms:{kms.arn} --host {machine.host}"})[0])

    # The crashes fall before, in and after the steps of the rotation.
    for delay in 0.1, 0.2, 0.4, 0.8:
        leader = until("a leader", lambda: leader_of(machines), interval=0.3, ignore=AssertionError)
        with second_terminal(first, "writ cluster rotate-keys") as (rotation, _):
            time.sleep(delay)
            leader.services["control-plane"].kill()
            leader.restart("control-plane")
            rotation.wait(120)

        # Every node has the current key, because the leader accepts its proof.
        until("a rotation", lambda: first.output("writ cluster rotate-keys"), interval=0.5, ignore=AssertionError)
        for machine in machines:
            until("the proof", lambda: machine.output("writ cluster recover user:admin"), interval=0.5, ignore=AssertionError)
    shows(first, "writ audit verify", "intact")

    # A backup does not depend on the wrapping key, and a restore uses that of its own machine.
    recovery_key = first.output("writ cluster backup backup")
    options = {"data_dir": str(data_dir(spare, "control-plane")), "listen": f"{spare.host}:{site.block}", "host_names": [spare.host], "wrapping_key": f"aws-kms:{kms.arn}"}
    spare.write("restored.toml", "".join(f"{name} = {json.dumps(value)}\n" for name, value in options.items()))
    spare.output(f"writ cluster restore {first.home}/backup --config restored.toml --without-lake", recovery_key)
    spare.start(["writ", "control-plane", "--config", str(spare.home / "restored.toml")])
    assert spare.output("writ cluster recover user:admin --config restored.toml")
    assert all(b"PRIVATE KEY" not in disk(machine) for machine in (*machines, spare))
