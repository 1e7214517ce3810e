"""Login, refresh and workload identity, against the real provider of `writ dev --oidc`."""

import concurrent.futures
import json
import os
import re
import shutil
import signal
import subprocess
import time
import urllib.parse
import urllib.request

import psycopg2
import pytest

from testkit import browser
from testkit.dev import SSN, until

from .issuer import TokenIssuer, signed
from .people import Employee, Machine, connect, events, is_closed, logged_in, one, second_administrator_approves

TOKEN_SECONDS = 12

READ_SSN = "SELECT ssn FROM customers WHERE id = 1"


def test_a_user_logs_in_with_chromium_and_runs_a_query(dev, chromium):
    user, page = Employee(dev, ["Engineering", "admins"]), chromium.new_page()
    process, log, url = user.start_login()
    assert "code_challenge_method=S256" in url
    page.goto(url)
    page.get_by_role("button", name=user.email).click()
    page.get_by_text("You are logged in to Writ").wait_for()
    assert process.wait(30) == 0 and f"You are {user.id}." in log.read_text(), log.read_text()
    assert json.loads(user.writ("whoami", "--json").stdout)["groups"] == ["developers"]
    assert user.query(READ_SSN) == "***-**-****"
    recorded = f"SELECT masked FROM access WHERE actor_user = '{user.id}' AND column_name = 'ssn'"
    assert until("the statement in the lake", lambda: dev.lake(recorded), 60, interval=0.5) == [{"masked": "t"}]
    assert any(user.subject in event for event in events(dev, "logged_in"))


def test_a_user_logs_in_with_a_device_code(dev, chromium):
    user, page = Employee(dev), chromium.new_page()
    process, log, url = user.start_login("--device")
    page.goto(url)
    page.get_by_role("button", name="Yes, continue").click()
    page.get_by_role("button", name=user.email).click()
    page.get_by_text("You are logged in").wait_for()
    assert process.wait(30) == 0, log.read_text()
    assert user.query("SELECT count(*) FROM orders") == "2000"


def test_a_foreign_or_replayed_redirect_is_refused(dev):
    user = Employee(dev)
    process, _, url = user.start_login()
    redirect = browser.authenticate(url, user.subject)
    assert browser.visit(redirect.replace("state=", "state=x")) == 400
    assert browser.visit(redirect) == 200 and process.wait(30) == 0
    used = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(redirect).query))
    for changes, reason in [({}, "invalid_grant"), ({"iss": "https://evil.example"}, "did not come from sample")]:
        thief = Employee(dev)
        process, log, url = thief.start_login()
        asked = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(url).query))
        assert browser.visit(f"{asked['redirect_uri']}?{urllib.parse.urlencode({**used, 'state': asked['state'], **changes})}") == 403
        assert process.wait(30) == 1 and reason in log.read_text(), log.read_text()
        assert any(reason in event for event in events(dev, "command_refused"))


def test_policy_can_demand_a_recent_second_factor(dev):
    dev.apply_policy("""@id("test.second-factor") permit (principal in Group::"developers", action == Action::"Unmasked", resource)
                        when { context.amr.contains("mfa") && context.acr == "two-factors" && context.now - context.auth_time < 28800 };""")
    user = Employee(dev)
    user.log_in(mfa=True)
    assert SSN.fullmatch(user.query(READ_SSN))
    user.log_in(mfa=False)
    assert user.query(READ_SSN) == dev.psql("DEVELOPER", READ_SSN) == "***-**-****"
    dev.apply_policy("")


@pytest.mark.parametrize("options, is_accepted", [([], False), (["--any-local-user"], True)])
def test_the_local_password_works_for_another_user_only_if_that_is_allowed(dev, options, is_accepted):
    user = Employee(dev)
    user.log_in()
    listener, settings = user.listen(*options)
    connect(settings).close()
    as_nobody = ["runuser" if os.geteuid() == 0 else "sudo", "-u", "nobody", "--"]
    target = "host={host} port={port} dbname={database} user={user} password={password}".format(**settings)
    done = subprocess.run([*as_nobody, "psql", "-XAt", target, "-c", "SELECT 1"], capture_output=True, text=True, cwd="/", timeout=60)
    assert (done.stdout == "1\n") == is_accepted, done.stderr
    assert ("--any-local-user" in done.stderr) != is_accepted, done.stderr
    listener.terminate()


def test_clients_keep_working_across_token_lifetimes_and_a_key_rotation(dev):
    user = Employee(dev)
    user.log_in()
    first_token = user.writ("token", "issue").stdout.strip()
    listener, settings = user.listen()
    with pytest.raises(psycopg2.OperationalError, match="wrong local password"):
        connect(settings, password="guess")
    held = connect(settings)
    watcher = dev.spawn("watch", dev.binary, "approvals", "watch", **user.env)
    provider_keys = lambda: urllib.request.urlopen(f"{dev.env['WRIT_OIDC_ISSUER']}/jwks", timeout=30).read()
    old_keys = provider_keys()
    os.kill(int(dev.env["WRIT_PID_OIDC"]), signal.SIGHUP)
    until("the provider's new key", lambda: provider_keys() != old_keys)
    end = time.monotonic() + 2.5 * TOKEN_SECONDS

    def repeat(work):
        while time.monotonic() < end:
            work()
            time.sleep(0.2)  # Paces the load; nothing depends on it.

    def reconnect():
        connection = connect(settings)
        assert one(connection) == one(held) == 2000
        connection.close()

    # The commands compete with the listener for the single-use refresh token.
    with concurrent.futures.ThreadPoolExecutor() as pool:
        list(pool.map(repeat, [reconnect, lambda: user.writ("whoami")]))
    assert watcher.poll() is None, (dev.work / "watch.log").read_text()
    old = dev.url("DEVELOPER").replace("dana:" + dev.password("DEVELOPER"), f"{urllib.parse.quote(user.email)}:{first_token}")
    assert "expired" in dev.run(["psql", old, "-Xc", "SELECT 1"], check=False).stderr
    listener.terminate()
    listener.wait(30)
    listener, again = user.listen()
    assert again["password"] == settings["password"]
    watcher.terminate()
    listener.terminate()


def test_a_statement_can_be_cancelled_through_the_local_port(dev):
    user = Employee(dev)
    user.log_in()
    listener, settings = user.listen()
    connection = connect(settings)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        running = pool.submit(one, connection, "SELECT pg_sleep(60)")
        until("the statement to run", lambda: dev.direct("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1")
        connection.cancel()
        assert isinstance(running.exception(20), psycopg2.errors.QueryCanceled)
    listener.terminate()


def test_a_refused_refresh_ends_the_access_and_an_outage_does_not(dev):
    leaver, colleague = Employee(dev), Employee(dev)
    listeners, sessions = [], []
    for user in leaver, colleague:
        user.log_in()
        listener, settings = user.listen()
        listeners.append(listener)
        sessions.append(connect(settings))
    provider = int(dev.env["WRIT_PID_OIDC"])
    os.kill(provider, signal.SIGSTOP)
    try:
        until("the outage to be noticed", lambda: any("no response within" in event for event in events(dev, "command_refused")), 60, 0.5)
        assert not any(map(is_closed, sessions))
    finally:
        os.kill(provider, signal.SIGCONT)
    for listener in listeners:
        listener.terminate()
    # A request that timed out may still have used up the refresh token, so these logins start afresh.
    for index, user in enumerate([leaver, colleague]):
        user.log_in()
        listeners[index], settings = user.listen()
        sessions[index] = connect(settings)
    leaver.set_account(None)
    until("the leaver's session to end", lambda: is_closed(sessions[0]), 60, 0.2)
    refused = leaver.writ("whoami", check=False)
    assert refused.returncode != 0 and "writ login" in refused.stderr, refused.stderr
    assert not is_closed(sessions[1])
    dev.writ("token", "revoke", "--all", colleague.id, token="ADMIN")
    until("the colleague's session to end", lambda: is_closed(sessions[1]))
    until("the refresh to be refused", lambda: any(colleague.id in event and "was revoked" in event for event in events(dev, "command_refused")), 60, 0.5)
    assert colleague.writ("whoami", check=False).returncode != 0
    for listener in listeners:
        listener.terminate()


def test_groups_follow_the_provider(dev):
    user = Employee(dev, ["Support"])
    user.log_in()
    groups = lambda: json.loads(user.writ("whoami", "--json").stdout)["groups"]
    assert groups() == []
    second_administrator_approves(dev, "identity-providers", "map", "sample", "Support", "support")
    until("the mapping to apply", lambda: groups() == ["support"], 60, 0.5)
    second_administrator_approves(dev, "identity-providers", "unmap", "sample", "Support", "support")
    assert groups() == []
    user.set_account({"email": user.email})
    assert "no `groups` claim" in user.log_in(check=False).stdout


def test_a_wrong_issuer_is_reported_when_it_is_added(dev):
    issuer = dev.env["WRIT_OIDC_ISSUER"].replace("127.0.0.1", "localhost")
    add = ["identity-providers", "add", "other", "--issuer", issuer, "--client-id", "writ"]
    assert "configure exactly that" in dev.writ(*add, token="ADMIN", check=False).stderr
    assert "requires membership in admins" in dev.writ(*add, token="DEVELOPER", check=False).stderr


def test_the_first_administrator_comes_from_the_configuration(dev):
    admin, port, data = Employee(dev, []), dev.spare_port(0), dev.work / "new-cluster"
    config = dev.work / "new-cluster.toml"
    config.write_text(f'data_dir = "{data}"\nlisten = "127.0.0.1:{port}"\nhost_names = ["localhost"]\n'
                      f'oidc_issuer = "{dev.env["WRIT_OIDC_ISSUER"]}"\noidc_client_id = "writ"\nfirst_admin = "{admin.email}"\n')
    server = dev.spawn("new-cluster", dev.binary, "control-plane", "--config", config)
    until("the control plane", lambda: "serving requests" in (dev.work / "new-cluster.log").read_text(), 60)
    admin.env.update(WRIT_CONTROL_PLANE=f"https://localhost:{port}", WRIT_CA=str(data / "ca.pem"))
    admin.log_in()
    assert "get developers" in admin.writ("identity-providers", "map", "sso", "Engineering", "developers").stdout
    server.terminate()


def assert_waits_outlast_their_tokens(dev, machine):
    (file := dev.work / "change.sql").write_text("ALTER TABLE products DROP stock")
    commands = {"Platform": ["migrate", "shop", "--reason", "a test", "--", "psql", "-c", "ALTER TABLE orders ADD height int"],
                "Database Team": ["approvals", "request", "--file", file, "--database", "shop", "--wait"]}
    waits = {approver: machine.start(*command, until_output=r"apr-\w+") for approver, command in commands.items()}
    token = machine.writ("token", "issue").stdout.strip()
    until("the first tokens to expire", lambda: "expired" in dev.run(
        ["psql", re.sub("//[^@]*@", f"//ci:{token}@", dev.url("DEVELOPER")), "-c", ""], check=False).stderr, 60, 1)
    for approver, (process, log, _) in waits.items():
        logged_in(dev, approver).writ("approvals", "approve", re.search(r"apr-\w+", log.read_text())[0])
        assert process.wait(120) == 0, log.read_text()


def test_a_workload_logs_in_with_its_platforms_token(dev):
    server, other_key = TokenIssuer(dev), dev.work / "other.key"
    issuer, key = server.url, server.key
    dev.run(["openssl", "genrsa", "-out", other_key, "2048"])
    dev.writ("identities", "add", "service:ci", token="ADMIN")
    second_administrator_approves(dev, "identity-providers", "add-workload", "deploy", "--issuer", issuer, "--audience", "writ",
                                  "--claim", "sub=repo:acme/*", "--service", "service:ci")
    claims = {"iss": issuer, "aud": "writ", "sub": "repo:acme/shop", "exp": int(time.time()) + 600}
    token_file = dev.work / "workload.jwt"
    token_file.write_text(signed(key, claims) + "\n")
    job = Machine(dev, WRIT_WORKLOAD_TOKEN_FILE=str(token_file))
    assert job.query("SELECT count(*) FROM orders") == "2000"
    assert "minutes at most" in job.writ("token", "issue", "--valid", "1d", check=False).stderr
    assert job.writ("token", "issue", "--for", "control-plane", check=False).returncode == 1
    for token, reason in [
        (signed(other_key, claims), "signature does not match"),
        (signed(key, {**claims, "exp": int(time.time()) - 1}), "has expired"),
        (signed(key, {**claims, "aud": "another"}), "no workload rule matches"),
        (signed(key, {**claims, "sub": "repo:evil/shop"}), "no workload rule matches"),
    ]:
        assert reason in Machine(dev, WRIT_WORKLOAD_TOKEN=token).writ("whoami", check=False).stderr
        assert any(reason in event for event in events(dev, "command_refused"))
    server.documents["/job?v=2&audience=writ"] = {"value": signed(key, claims)}
    github = Machine(dev, ACTIONS_ID_TOKEN_REQUEST_URL=f"{issuer}/job?v=2", ACTIONS_ID_TOKEN_REQUEST_TOKEN="of the job",
                     WRIT_WORKLOAD_TOKEN=signed(key, {**claims, "exp": int(time.time()) - 1}))
    assert_waits_outlast_their_tokens(dev, github)
    dev.writ("identity-providers", "remove-workload", "deploy", token="ADMIN")
    assert "no workload rule matches" in job.writ("whoami", check=False).stderr
    server.shutdown()


def test_logout_ends_the_sessions_and_revokes_copies_of_the_login(dev):
    user, thief = Employee(dev), Machine(dev)
    user.log_in()
    listener, settings = user.listen()
    session = connect(settings)
    assert one(session) == 2000
    shutil.copytree(user.config, thief.config)
    assert "sessions of this login have ended" in user.writ("logout").stdout
    until("the session to end", lambda: is_closed(session))
    thief.expire_token()
    assert "writ login" in thief.writ("whoami", check=False).stderr
    listener.terminate()


def test_the_second_administrator_sees_the_whole_proposal(dev):
    claim = "sub=repo:acme/" + "a-long-name-" * 8 + ":*"
    dev.writ("identities", "add", "service:long", token="ADMIN")
    other = logged_in(dev, "Platform")
    request = dev.requested("identity-providers", "add-workload", "long", "--issuer", dev.env["WRIT_OIDC_ISSUER"], "--audience", "writ",
                            "--claim", claim, "--service", "service:long")
    assert claim.removeprefix("sub=") in other.writ("approvals", "show", request).stdout
