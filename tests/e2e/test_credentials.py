"""Tokens and invitations: what they are valid for, and the errors for invalid ones."""

import json
import os
import subprocess

from testkit.dev import until


def test_bad_tokens_and_unknown_databases_get_actionable_errors(dev):
    def fails(target, *expected):
        done = dev.run(["psql", target, "-X", "-c", "SELECT 1"], check=False)
        assert done.returncode == 2, (done.stdout, done.stderr)
        for text in expected:
            assert text in done.stderr, (text, done.stderr)

    good = dev.url("DEVELOPER")
    token = dev.password("DEVELOPER")
    fails(good.replace(token, "hunter2"), "not a Writ token", "writ login")
    head, body, signature = token.split(".")
    fails(good.replace(token, f"{head}.{body}.{'A' * len(signature)}"), "signature")
    short = json.loads(dev.writ("token", "issue", "--valid", "1s", "--json", token="DEVELOPER").stdout)["token"]
    until("the token to end", lambda: dev.run(["psql", good.replace(token, short), "-X", "-c", "SELECT 1"],
                                              check=False).returncode == 2)
    fails(good.replace(token, short), "expired", "writ login")
    fails(good.replace(token, dev.env["WRIT_TOKEN_DEVELOPER"]), "is for control-plane, not for edge/prod", "writ connect")
    fails(good.replace("/shop?", "/nowhere?"), "nowhere", "writ databases list")
    fails(good.replace("//dana:", "//ada:"), "user:dana")
    fails(dev.url("AUDITOR"), "FATAL")
    fails(good.replace("sslmode=verify-full", "sslmode=disable"), "TLS")


def test_service_files_and_writ_connect_need_no_token_on_the_command_line(dev):
    assert os.stat(dev.env["PGSERVICEFILE"]).st_mode & 0o777 == 0o600
    for service, who in [("developer", "dana"), ("admin", "ada"), ("agent", "copilot")]:
        assert dev.run(["psql", f"service={service}", "-X", "-A", "-t", "-c", r"\echo :USER"]).stdout.strip() == who
    assert dev.run(["psql", "service=lake", "-X", "-A", "-t", "-c", "SELECT 1"]).stdout.strip() == "1"
    # What `writ connect` has is for the control plane; it gets what the edge takes by itself.
    connected = dev.writ("connect", "shop", "--", "-X", "-A", "-t", "-c", "SELECT count(*) > 0 FROM products", token="DEVELOPER")
    assert connected.stdout.strip() == "t", connected
    # psql's shell is its child. Every token starts with these characters.
    psql_file = lambda name: dev.writ("connect", "shop", "--", "-X", "-c", rf"\! cat /proc/$PPID/{name}", token="DEVELOPER").stdout
    arguments = psql_file("cmdline")
    assert "-X" in arguments and "eyJ" not in arguments and "eyJ" in psql_file("environ")
    refused = dev.writ("connect", "nowhere", "--", "-X", token="DEVELOPER", check=False)
    assert refused.returncode == 1 and "writ databases list" in refused.stderr, refused


def test_a_user_logs_in_with_a_single_use_invitation(dev):
    home = {"XDG_CONFIG_HOME": os.path.join(dev.dir, "home"), "WRIT_TOKEN": ""}

    def log_in(invitation):
        return subprocess.run([dev.binary, "login", "--invitation"], input=invitation, env={**dev.env, **home}, capture_output=True,
                              text=True, timeout=60)
    dev.writ("identities", "add", "user:ivy", "--group", "developers", token="ADMIN")
    invitation = dev.writ("identities", "invite", "user:ivy", token="ADMIN").stdout
    assert "You are user:ivy" in log_in(invitation).stdout
    assert log_in(invitation).returncode == 1, "twice"
    assert json.loads(dev.writ("whoami", "--json", env=home).stdout)["principal"] == "user:ivy"
    connected = dev.writ("connect", "shop", "--", "-X", "-A", "-t", "-c", "SELECT ssn FROM customers LIMIT 1", env=home)
    assert connected.stdout.strip() == "***-**-****", connected

    saved = dev.dir / "home/writ"
    key = (saved / "login.toml").read_text().split("key = ")[1].split()[0]
    dev.writ("identities", "add", "user:ian", token="ADMIN")
    assert "You are user:ian" in log_in(dev.writ("identities", "invite", "user:ian", token="ADMIN").stdout).stdout
    assert key in (saved / "login.previous.toml").read_text()
    dev.writ("logout", env=home)
    assert list(saved.glob("login*.toml")) == []


def test_a_token_cannot_renew_itself_or_be_used_for_another_audience(dev):
    for who in ["DEVELOPER", "AGENT"]:
        refused = dev.writ("token", "issue", "--for", "control-plane", token=who, check=False)
        assert refused.returncode == 1, refused
    assert dev.writ("token", "issue", token="AGENT", check=False).returncode == 1
    for audience in ["edge/prod", "lake"]:
        token = dev.writ("token", "issue", "--for", audience, token="DEVELOPER").stdout.strip()
        refused = dev.run([dev.binary, "whoami"], check=False, WRIT_TOKEN=token)
        assert refused.returncode == 1 and f"is for {audience}" in refused.stderr, refused
