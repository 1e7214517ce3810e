"""Runs the commands of the administrators' guides by the rules of test_guides.py. The pages share one installation.

Identity providers and receivers are stand-ins. The machines have no systemd and no user `writ`; tests/release covers those.
"""

import json
import os
import re
import shlex
import shutil
import socket
import ssl
import time
import tomllib

import pytest

from console import slack as stand_in
from console.receivers import MailServer, Receiver
from sso.issuer import LoginIssuer, TokenIssuer, signed
from testkit import tools
from testkit.dev import PATIENCE_SECONDS, until

from .test_guides import Page, held, install, psql, second_terminal, shows

COUNT_ORDERS = psql("SELECT count(*) FROM orders")
NO_SUDO = {"sudo -u writ ": ""}
# Offsets in the site's block of ports.
HTTP, CONSOLE = 12, 13


@pytest.fixture
def programs(monkeypatch):
    tools.debian("curl")
    python = tools.venv("openapi", "schemathesis>=4,<5", "openapi-python-client")
    monkeypatch.setenv("PATH", os.path.dirname(python), prepend=":")


def inline(page, command):
    """Returns a command that the page gives in running text."""
    assert f"`{command}`" in page.text
    return command


def refused(machine, line, message):
    done = machine.run(line)
    assert done.returncode != 0 and message in done.stdout + done.stderr, done


def configure(site, text, **addresses):
    """Sets a page's options with this site's addresses and certificate, and restarts the control plane."""
    first, options = site("cp1"), tomllib.loads(text)
    local = {"http_cert_file": f"{first.home}/web.pem", "http_key_file": f"{first.home}/web.key", **addresses}
    assert local.keys() <= options.keys()
    first.set_options("control-plane", options | local)
    first.restart("control-plane")


def open_http_listener(site):
    address = f"{site('cp1').host}:{site.block + HTTP}"
    configure(site, Page("guides/scim").block("toml"), http_listen=address)
    return f"https://{address}"


def without_login(site, name, **variables):
    """Returns a machine that knows only the cluster's address and certificates."""
    first, machine = site("cp1"), site(name)
    machine.env.update(WRIT_CONTROL_PLANE=f"https://{first.host}:{site.block}", WRIT_CA=f"{first.home}/root/var/lib/writ/control-plane/ca.pem",
                       SSL_CERT_FILE=f"{first.home}/web.pem", CURL_CA_BUNDLE=f"{first.home}/web.pem", **variables)
    return machine


def log_in(site, issuer, name, *groups):
    issuer.set_claims({"sub": f"id-{name}", "preferred_username": name, "groups": groups})
    return without_login(site, name).run("writ login --device")


def monitoring(page, site):
    shows(site("cp1"), inline(page, "writ doctor"), "shop")
    for name, port in ("writ", 7405), ("cp1", 7406), ("lake", 7407):
        assert str(port) in page.text
        for path in "/livez", "/readyz", "/readyz?exclude=databases", "/metrics":
            site(name).output(f"curl -fsS 'http://{name}.example.org:{site.block + port - 7400}{inline(page, path)}'")


def identities(page, site):
    ada, nina, as_nina = site("ada"), site("nina"), {"user:dana": "user:nina"}  # writ.yaml already has Dana.
    page.run(ada, "add user", as_nina)
    nina.output(page.take("writ join")[0], ada.output(page.take("invite", as_nina)[0]))
    assert (nina.home / ".config/writ/login.toml").stat().st_mode & 0o777 == 0o600
    shows(nina, COUNT_ORDERS, "2000")

    page.run(ada, "add service")
    token, password = (ada.output(page.take(text)[0]) for text in ("token issue", "password set"))
    connect = f"psql -h writ.example.org -p {site.block + 1} -d shop -c 'SELECT count(*) FROM orders' -U"
    shows(ada, f"PGPASSWORD={token} {connect} billing", "2000")
    shows(ada, f"PGPASSWORD={shlex.quote(password)} {connect} service:billing", "2000")
    page.run(ada, "token revoke ID", {"ID": re.search(r"(\S+) +service:billing", page.run(ada, "token list"))[1]})
    until("the revocation", lambda: ada.run(f"PGPASSWORD={token} {connect} billing").returncode)
    page.run(ada, "add agent")
    shows(site("dana"), page.take("agent run", {"claude": "psql -c 'SELECT count(*) FROM orders'"})[0], "2000")
    site("dana").output(inline(page, "writ token issue agent:copilot --for edge/prod"))

    page.run(ada, "--all", as_nina)
    assert nina.run("writ whoami").returncode
    nina.output("writ join", ada.output(page.take("invite", as_nina)[0]))
    shows(nina, COUNT_ORDERS, "2000")
    page.run(ada, "disable", as_nina)
    assert nina.run("writ whoami").returncode

    invitation = site("cp1").output(page.take("recover", NO_SUDO)[0])
    assert "user:ada" in site("spare").output("writ join", invitation)
    others = len(page.run(ada, "review").splitlines()) - 1  # Without a terminal, it prints a CSV file.
    ada.output(f"script -qec '{page.take('review')[0]}' /dev/null", "keep\n" * others + "yes\n")
    assert "access_review" in ada.output("writ cluster events --json")


def cookbook(page, site):
    ada = site("ada")
    site.dev.direct(page.block("sql"))
    shows(site("dana"), psql("SELECT count(*) FROM hr.employees"), "100")
    shows(ada, "writ policy sees user:dana shop", "pii.salary")
    ada.output(inline(page, "writ identities add user:sam --group support"))
    ada.output("writ identities add user:ivy --group interns && writ identities add user:pia --group pricing")
    ada.output("writ identities add user:anna --group analysts")
    (ada.home / "policies").mkdir()
    ada.output(inline(page, "writ policy snapshot policies/"))
    recipes = re.findall(r"```cedar\n(.*?)```.*?```yaml\n(.*?)```", page.text, re.S)
    assert len(recipes) == page.text.count("```cedar")
    for rules, cases in recipes:
        ada.write("policies/recipe.cedar", rules)
        ada.write("policies/recipe.test.yaml", cases)
        assert " 0 failed" in ada.output("writ policy test policies/")


def api(page, site):
    people = {"ADMIN": "ada", "DEVELOPER": "dana", "DBA1": "dora", "AUDITOR": "audrey"}
    tokens = {f"WRIT_TOKEN_{role}": site(name).output(inline(page, "writ token print")) for role, name in people.items()}
    script = without_login(site, "script", WRIT_API_URL=f"{open_http_listener(site)}/api/v1", **tokens)
    assert "shop" in page.run(script, "/databases")
    page.run(script, "/principals")
    page.run(script, "generate")
    assert "APPROVAL_STATUS_USED" in script.output("python -", page.block("python"))
    site("ada").output("writ databases remove crm")
    assert "user:eve" in page.run(script, "/events")


def console(page, site):
    address, browser = f"{site('cp1').host}:{site.block + CONSOLE}", without_login(site, "browser")

    def sign_in():
        link = site("audrey").output(page.take("writ console")[0] + " --print")
        assert "<title>Dashboard" in browser.output(f"curl -sSL -c cookies '{link}'")
        return link

    sign_in()
    configure(site, page.block("toml"), console_listen=address, console_url=f"https://{address}", lake_sql=f"lake.example.org:{site.block + 3}")
    assert sign_in().startswith(f"https://{address}/")
    shows(browser, f"curl -fsSL -b cookies https://{address}/audit", "dora")
    assert "dora" not in browser.output(f"curl -sSL https://{address}/audit")


def single_sign_on(page, site):
    ada, issuer = site("ada"), LoginIssuer(site.dev)
    page.run(ada, "add okta", {"https://acme.okta.com": issuer.url, "0oa1b2c3d4": "writ"})
    page.run(ada, "Engineering")
    page.run(ada, "Database Team")
    log_in(site, issuer, "kim", "Engineering", "Database Team").check_returncode()
    assert "dba" in site("kim").output("writ whoami")
    shows(site("kim"), COUNT_ORDERS, "2000")
    site("kim").output(inline(page, "writ logout"))
    assert site("kim").run("writ whoami").returncode
    assert "identity-providers link" in log_in(site, issuer, "devi", "Engineering").stderr
    page.run(ada, "link", {"dana": "devi", "00u1a2b3c4": "id-devi"})
    log_in(site, issuer, "devi", "Engineering").check_returncode()
    ada.output("writ identity-providers remove okta")
    assert site("devi").run("writ whoami").returncode


def scim(page, site):
    ada, issuer = site("ada"), LoginIssuer(site.dev)
    ada.output(f"writ identity-providers add okta --issuer {issuer.url} --client-id writ")
    provider = without_login(site, "provider", WRIT_SCIM_URL=f"{open_http_listener(site)}/scim/v2", WRIT_SCIM_TOKEN=ada.output(page.take("scim-token")[0]))
    users, _ = page.take("curl")
    user = {"schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": "lee", "externalId": "id-lee"}
    created = json.loads(provider.output(f"{users} -f --json @-", json.dumps(user)))
    assert "id-lee" in provider.output(users)
    log_in(site, issuer, "lee").check_returncode()
    assert "user:lee" in site("lee").output("writ whoami")
    provider.output(f"{users}/{created['id']} -f -X PUT --json @-", json.dumps({**user, "active": False}))
    assert site("lee").run("writ whoami").returncode
    ada.output("writ identity-providers remove okta")


def workload_identity(page, site):
    ada, issuer, now = site("ada"), TokenIssuer(site.dev), int(time.time())
    page.run(ada, "identities add")
    page.run(ada, "add-workload", {"https://token.actions.githubusercontent.com": issuer.url})
    ada.output("writ identities add user:alan --group admins")
    site("alan").output("writ join", ada.output("writ identities invite user:alan"))
    site.confirm_key("alan")
    claims = {"iss": issuer.url, "aud": "writ", "sub": "repo:acme/shop:ref:refs/heads/main", "iat": now, "exp": now + 600}
    job = without_login(site, "job", WRIT_WORKLOAD_TOKEN=signed(issuer.key, claims))
    job.write("migration.sql", "ALTER TABLE products ADD COLUMN weight int;\n")
    with held(job, page.take("migrate shop")[0], ["ALTER TABLE"]) as request:
        assert ada.run(f"writ approvals approve {request}").returncode == 1  # Ada is the rule's author.
        site("alan").output(f"writ approvals approve {request}")
    page.run(ada, "remove-workload")
    assert job.run("writ whoami").returncode


def notifications(page, site):
    ada, chat, pager, mail = site("ada"), Receiver(), Receiver(), MailServer()
    ada.output(page.take("--slack")[0] + " --allow-private", chat.url)
    page.run(ada, "channels test")
    assert chat.accepted()
    add_mail, _ = page.take("--email", {"mail.example.com:587": "127.0.0.1:587 --allow-private"})
    ada.output("bash -ec " + shlex.quote(f"{page.take('read -rs')[0]}; {add_mail}"), "password\n")
    page.run(ada, "--email", {"smtp://writ@mail.example.com:587": f"{mail.url} --no-tls --allow-private --replace"})
    added = page.run(ada, "--webhook", {"https://hooks.example.com/writ": f"{pager.url} --allow-private"})
    assert ada.output("writ channels secret pager") in added
    ada.output("writ channels test pager")
    pager.wait("channel.test")
    with held(site("dana"), psql("UPDATE products SET title = title"), ["UPDATE 120"]) as request:
        until("the messages", lambda: f"/approvals/{request}" in str(chat.accepted()) and mail.delivered)
        site("dora").output(f"writ approvals approve {request}")
    assert "dba-mail" in page.run(ada, "list")


def disclosures(page, site):
    ada, audrey = site("ada"), site("audrey")
    ada.output(psql("SELECT email FROM customers WHERE id = 1"))
    shows(audrey, page.take("disclosed")[0], "Certain: 1 statement")
    assert "pii.email" in page.run(audrey, "exposure")
    assert "pii.national_id" in page.run(audrey, "audit index")
    assert "service:billing" in page.run(ada, "--add-tag")


def alerts(page, site):
    ada, audrey = site("ada"), site("audrey")
    assert "break-glass" in page.run(audrey, "detections list")
    page.run(ada, "disable")
    ada.output("mkdir rules")
    ada.write("rules/night-work.sql", page.block("sql"))
    assert "night-work would raise" in page.run(ada, "detections test")
    page.run(ada, "detections show")
    assert "night-work: added" in page.run(ada, "detections apply")
    listing = page.take("alerts list")[0]
    number = until("the alert of Ada's read", lambda: re.search(r"(\d+) +low +user:ada read customers", audrey.output(listing)), 120, 1)[1]
    assert "first-unmasked-access" in page.run(audrey, "alerts show", {"show 1": f"show {number}"})
    page.run(audrey, "alerts close", {"close 1": f"close {number}"})
    assert "first-unmasked-access" in page.run(audrey, "detection_runs")


def access_reviews(page, site):
    ada = site("ada")
    ada.output("writ identities groups user:dana developers dba")
    assert "Review 1 has started" in page.run(ada, "reviews start")
    assert re.search(r"dba +user:dana +not since", page.run(ada, "reviews list"))
    assert "stays in auditors" in page.run(ada, "reviews keep")
    assert "is removed from dba" in page.run(ada, "reviews remove")
    assert "auditors for admins" in page.run(ada, "reviews settings")


def slack(page, site):
    stand_in.install()
    ada, server = site("ada"), stand_in.Slack()
    line, _ = page.take("--slack-app", {"C0123456789": f"{stand_in.CONVERSATION} --slack-api {server.api_url} --allow-private"})
    ada.output(line, f"{stand_in.BOT_TOKEN}\n{stand_in.APP_TOKEN}\n")
    page.run(ada, "channels test")
    assert "Test message" in stand_in.texts(server.messages) and "not linked" in server.command("U1", "unlink")


def siem(page, site):
    first, tls = site("cp1"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(first.home / "web.pem", first.home / "web.key")
    page.run(first, "identities add")
    forwarder = without_login(site, "forwarder", WRIT_TOKEN=first.output(page.take("token issue")[0]), WRIT_LAKE=f"{site('lake').host}:{site.block + 3}")
    del forwarder.env["WRIT_CONTROL_PLANE"]
    forwarder.write("token", "Bearer collector")
    collector, options = Receiver(tls=tls), f" --all --receiver-ca {first.home}/web.pem"
    line, _ = page.take("https:", {"collector.example.org": f"127.0.0.1:{collector.server_port}"})
    with second_terminal(forwarder, line + options) as (process, output):
        until("the events", lambda: "FROM customers" in str(collector.requests) or process.poll() is not None)
        assert "Bearer collector" in str(collector.requests), output()
    with tls.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as syslog:
        syslog.settimeout(PATIENCE_SECONDS)
        line, _ = page.take("syslog", {"siem.example.org:6514": f"127.0.0.1:{syslog.getsockname()[1]}"})
        with second_terminal(forwarder, line + options), syslog.accept()[0] as connection:
            assert b"FROM customers" in connection.makefile("rb").read()

    site("dana").output("writ run --job weekly-report -- true")
    catalog = Receiver(tls=tls)
    line, _ = page.take("openlineage", {"lineage.example.org": f"127.0.0.1:{catalog.server_port}"})
    with second_terminal(forwarder, line + options) as (process, output):
        until("the run's events", lambda: "weekly-report" in str(catalog.requests) or process.poll() is not None)
        assert "weekly-report" in str(catalog.requests), output()


def key_rotation(page, site):
    old_login = f"WRIT_TOKEN={site('dana').output('writ token print')} writ whoami"
    for _ in range(2):
        page.run(site("ada"), "rotate-keys")
    site("dana").output(old_login)
    page.run(site("ada"), "--finish")
    assert site("dana").run(old_login).returncode
    for name in "cp1", "ada", "dana", "dora", "audrey":
        site(name).output(inline(page, "writ login"))
    shows(site("dana"), COUNT_ORDERS, "2000")
    shows(site("audrey"), "writ audit sql 'SELECT DISTINCT kind FROM control_events'", "keys_retired")


def edge_names(site):
    return {node["id"] for node in json.loads(site("ada").output("writ edges list --json")) if node["kind"] == "edge"}


def operate_edges(page, site):
    ada, dana, [name] = site("ada"), site("dana"), edge_names(site)
    assert name in page.run(ada, "edges list")
    with second_terminal(dana, psql("SELECT pg_sleep(100)")) as (process, output):
        top = page.take("edges top", {"[EDGE]": name})[0] + " --json"
        [session] = until("the session", lambda: [it["session"] for it in json.loads(ada.output(top))["sessions"] if "pg_sleep" in str(it)])
        page.run(ada, "kill", {"SESSION": session})
        assert process.wait(PATIENCE_SECONDS) and "it blocks the shop" in output()
    page.run(ada, "drain", {"EDGE": name, "[": "", "]": ""})
    assert dana.run(COUNT_ORDERS).returncode
    page.run(ada, "resume", {"EDGE": name})
    shows(dana, COUNT_ORDERS, "2000")

    edge = site("writ")
    old = edge.services["old edge"] = edge.services["edge"]
    edge.start(page.take("--take-over", {"edge.toml": edge.home / "root/etc/writ/edge.toml"})[0].split())
    assert old.wait(PATIENCE_SECONDS) == 0 and dana.output(COUNT_ORDERS) == "2000"

    def join(machine, token):
        line = inline(page, "writ join TOKEN --host NAME --credential shop")
        machine.output(line.replace("NAME", machine.host).replace("TOKEN", token), site.password)
        shows(dana, f"WRIT_EDGE={machine.host}:{site.block + 1} {COUNT_ORDERS}", "2000")
        machine.stop("edge")

    join(site("edge2"), ada.output(page.take("join-token edge")[0]))
    [added] = edge_names(site) - {name}
    join(site("edge3"), ada.output(page.take("--replace", {"edge-1": added})[0]))
    assert edge_names(site) == {name, added}
    ada.output(inline(page, "writ edges remove edge-1").replace("edge-1", added) + " --force")


def restore_control_plane(page, site):
    first, ada, local = site("cp1"), site("ada"), {**NO_SUDO, "/var/backups/writ/": ""}
    key = max(re.findall(r"writ-recovery-[\w-]+", page.run(first, "cluster backup", local)), key=len)
    ada.output("writ identities add user:after-backup")
    query = page.take("audit sql")[0] + page.take("WHERE source", {"5120": 1})[0]
    shows(site("audrey"), query + " --json", "after-backup")
    page.take("systemctl stop")
    first.stop("control-plane")
    shutil.rmtree(first.home / "root/var/lib/writ/control-plane")
    page.run(first, "install -d", {"-o writ -g writ ": "", "/var": "root/var"})
    first.output(page.take("cluster restore", local)[0], key)
    page.take("systemctl start")
    first.start(first.services["control-plane"].args)
    assert "after-backup" in ada.output("writ identities list")
    page.run(first, "declare-restore", NO_SUDO)


def operations(page, site):
    operate_edges(page, site)
    restore_control_plane(page, site)
    for name in "cp2", "cp3":
        site(name).output(f"writ join {site('cp1').output(page.take('join-token control-plane')[0])} --host {name}.example.org")
    until("three voters", lambda: "3 voters" in site("ada").run("writ doctor").stdout, interval=0.5)
    for text in "finalize", "transfer", "cluster remove":
        page.run(site("ada"), text)
    shows(site("dana"), COUNT_ORDERS, "2000")


def two_administrators(page, site):
    ada, dora = site("ada"), site("dora")
    for name in "bob", "bea":
        ada.output(f"writ identities add user:{name}")
        site(name).output("writ join", ada.output(f"writ identities invite user:{name}"))
    key_of = lambda name: dict(zip(["user:bob", "3f2a-91c0-77de-0b14-c5e8-6a02"], site.login_key(name)))
    page.run(site("cp1"), "--local", NO_SUDO | key_of("bob"))
    page.run(ada, "identities groups", {"dboris": "dora"})
    page.run(dora, "identities confirm", key_of("bea"))
    assert re.search("Rule is on +yes", page.run(dora, "show the rule"))
    ada.output("rm policies/*")
    ada.write("policies/mfa.cedar", Page("guides/single-sign-on").block("cedar"))
    ada.write("policies/rules.cedar", '@id("no-reads") forbid (principal == User::"diego", action == Action::"Read", resource);')
    line, expected = page.take("policy apply")
    with held(ada, f"script -qec '{line}' /dev/null", [text.replace("epoch 31", "epoch …") for text in expected]) as request:
        for text in "approvals show", "policy plan":
            assert "no-reads" in page.run(dora, text, {"apr-01m7…": request})
        refused(ada, f"writ approvals approve {request}", "their own change")
        page.run(dora, "approvals approve", {"apr-01m7…": request})
    for text in "--open-groups", "administrators off":
        with held(ada, page.take(text)[0], status=1) as request:
            dora.output(f"writ approvals approve {request}")
    page.run(ada, "administrators on")
    change = "writ identities groups user:diego dba"
    refused(ada, change, "another administrator must approve")
    page.run(site("cp1"), "--single-administrator", NO_SUDO)
    ada.output("writ identities disable user:dora")
    ada.output(change)


# Later pages use the principals of earlier ones. The last two turn the two-administrator rule on.
PAGES = {
    "guides/monitoring": monitoring, "guides/console": console, "guides/identities": identities, "guides/disclosures": disclosures,
    "guides/policy-cookbook": cookbook,
    "guides/api": api, "guides/single-sign-on": single_sign_on, "guides/scim": scim, "guides/notifications": notifications,
    "guides/slack": slack, "guides/alerts": alerts, "guides/access-reviews": access_reviews,
    "guides/siem": siem, "guides/key-rotation": key_rotation, "guides/operations": operations,
    "guides/two-administrators": two_administrators, "guides/workload-identity": workload_identity,
}


def test_the_administrators_guides_work_on_an_installation_with_a_joined_edge(programs, site):
    install(site)
    site("dana").output("writ join", site("ada").output("writ identities invite user:dana"))
    site.confirm_key("dana")
    site("cp1").output("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=web -keyout web.key -out web.pem "
                       "-addext subjectAltName=IP:cp1.example.org,IP:127.0.0.1 -addext basicConstraints=CA:FALSE")
    for path, follow in PAGES.items():
        page = Page(path)
        follow(page, site)
        assert not page.unused, f"{path}.md has commands that this test does not run"
