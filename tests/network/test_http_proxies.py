"""The console, the API and MCP behind nginx; clients that share an address; and outgoing requests through HTTPS_PROXY."""

import base64
import contextlib
import http.client
import json
import socket
import ssl
import urllib.parse

import psycopg2
import pytest

from agents.delegation import Delegation, from_lake
from approvals.helpers import deny, wait_for_edge, writ_json
from console.browsing import new_page, open_console, shows
from console.receivers import Receiver, channels
from sso.people import Employee
from testkit import tools
from testkit.browser import authenticate
from testkit.dev import PATIENCE_SECONDS, until

from .relays import OutgoingProxy

NGINX, OFFICE, HOME, FORGER = "127.0.1.1", "127.0.2.1", "127.0.3.1", "127.0.4.1"
# The numbers of nginx's spare ports.
CONSOLE, API, MCP = range(3)
OUTSIDE = "hooks.invalid"
LOGIN_BURST, FAILURES_OF_NETWORK_MAX = 100, 50
OFFICE_ONLY = f'''@id("test.office-only")
forbid (principal, action == Action::"Read", resource == Table::"shop/public/customers")
unless {{ context has client && context.client == ip("{OFFICE}") }};
'''


@pytest.fixture(scope="module")
def dev(new_dev):
    """An instance behind nginx. Only its `proxy` can reach the HTTPS server `outside`."""
    tools.nodejs()
    dev = new_dev()
    certificate, key = dev.work / "outside.pem", dev.work / "outside.key"
    dev.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=outside", "-keyout", key, "-out", certificate,
             "-addext", f"subjectAltName=DNS:{OUTSIDE},DNS:localhost", "-addext", "basicConstraints=critical,CA:FALSE"])
    (tls := ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)).load_cert_chain(certificate, key)
    dev.outside = Receiver(tls=tls)
    dev.proxy, console = OutgoingProxy(dev.outside.server_port), f"http://127.0.0.1:{dev.spare_port(CONSOLE)}"
    dev.env.update(WRIT_CONTROL_PLANE_TRUSTED_PROXIES=NGINX, WRIT_EDGE_TRUSTED_PROXIES=NGINX, WRIT_CONTROL_PLANE_CONSOLE_URL=console)
    dev.start("--oidc", "--separate")
    # `writ dev --oidc` may download packages, so only the control plane gets the proxy.
    dev.proxy_env = {"HTTPS_PROXY": f"http://writ:secret@127.0.0.1:{dev.proxy.port}", "NO_PROXY": "localhost", "SSL_CERT_FILE": str(certificate)}
    dev.kill("CONTROL_PLANE")
    dev.bring_back("control-plane", **dev.proxy_env)
    dev.ports = {number: urllib.parse.urlsplit(dev.env[name]).port for number, name in enumerate(["WRIT_CONSOLE", "WRIT_API_URL", "WRIT_MCP_URL"])}
    dev.env["WRIT_CONSOLE"] = console
    start_nginx(dev)
    dev.apply_policy(OFFICE_ONLY)
    return dev


def start_nginx(dev):
    """Starts nginx with its default buffering, timeouts, HTTP version and Host header."""
    paths = "".join(f"{it}_temp_path nginx-{it};" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    servers = "".join(f"server {{ listen 127.0.0.1:{dev.spare_port(it)}; location / {{ proxy_pass http://127.0.0.1:{port}; }} }}"
                      for it, port in dev.ports.items())
    (dev.work / "nginx.conf").write_text(f"""daemon off; master_process off; pid nginx.pid; events {{}}
        http {{ access_log off; {paths} proxy_bind {NGINX}; proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; {servers} }}""")
    dev.spawn("nginx", tools.nginx(), "-p", dev.work, "-c", "nginx.conf", "-e", "stderr")
    until("nginx", lambda: socket.create_connection(("127.0.0.1", dev.spare_port(MCP))), ignore=OSError).close()


def send(dev, client, listener, path, body=None, token=None):
    """Sends a request that claims to be from OFFICE. FORGER bypasses nginx. Returns the status and the body."""
    port = dev.ports[listener] if client == FORGER else dev.spare_port(listener)
    headers = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream", "X-Forwarded-For": OFFICE}
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, PATIENCE_SECONDS, (client, 0))) as connection:
        connection.request("POST" if body else "GET", path, body and json.dumps(body), headers | ({"Authorization": f"Bearer {token}"} if token else {}))
        response = connection.getresponse()
        return response.status, response.read().decode()


def mcp_query(dev, client, token, sql="SELECT 1"):
    return send(dev, client, MCP, "/mcp", {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "query", "arguments": {"sql": sql}}}, token)


# ---- client addresses ----------------------------------------------------------------------------------------------

def test_policy_and_records_use_the_address_of_an_mcp_client(dev):
    token, clients = Delegation(dev, "a test").token, [OFFICE, HOME, FORGER]
    answers = [mcp_query(dev, it, token, "SELECT count(*) AS forwarded FROM customers")[1] for it in clients]
    assert '"isError":false' in answers[0] and all("test.office-only" in it for it in answers[1:]), answers
    recorded = lambda: from_lake(dev, "SELECT client_address FROM statements WHERE statement_text LIKE '%AS forwarded%'")
    until("the records", lambda: {it["client_address"].split(":")[0] for it in recorded()} == set(clients), interval=0.5)


@pytest.mark.parametrize("client", [HOME, FORGER])
@pytest.mark.parametrize("listener", [CONSOLE, API], ids=["console", "api"])
def test_a_flood_of_login_calls_limits_only_its_sender(dev, listener, client):
    api = urllib.parse.urlsplit(dev.env["WRIT_API_URL"]).path
    call = (CONSOLE, "/login/sso") if listener == CONSOLE else (API, f"{api}/workload-logins", {"token": "forged"})
    [usual] = {send(dev, client, *call)[0] for _ in range(LOGIN_BURST)}
    status, text = until("the limit", lambda: (answer := send(dev, client, *call))[0] != usual and answer, interval=0)
    assert status == 429 and f"too many login requests from {client}" in text.lower()
    assert {send(dev, OFFICE, *call)[0] for _ in range(10)} == {usual}
    assert send(dev, client, API, f"{api}/whoami", token=dev.env["WRIT_TOKEN_ADMIN"])[0] == 200
    until("the limit to end", lambda: send(dev, client, *call)[0] == usual)


def test_a_right_credential_is_accepted_after_the_failures_of_other_names(dev):
    def log_in(user, password):
        try:
            return psycopg2.connect(dev.url("DEVELOPER"), user=user, password=password).close() or "accepted"
        except psycopg2.OperationalError as error:
            return str(error)

    # A name that has logged in from this address would be exempt anyway.
    dev.writ("identities", "add", "service:new", token="ADMIN")
    password = writ_json(dev, "identities", "password", "set", "service:new", token="ADMIN")["password"]
    agent = Delegation(dev, "a test", who="DBA1")
    wait_for_edge(dev)
    for number in range(FAILURES_OF_NETWORK_MAX):
        assert "too many" not in log_in(f"stranger{number}", "forged")
        assert mcp_query(dev, "127.0.5.1", "forged")[0] != 200
    assert log_in("service:new", password) == log_in("dboris", dev.password("DBA2")) == "accepted"
    assert '"isError":false' in mcp_query(dev, "127.0.5.1", agent.token)[1]
    assert "too many logins failed" in log_in("stranger", "forged")
    assert "password authentication failed" in log_in("service:new", "wrong")


# ---- the console ---------------------------------------------------------------------------------------------------

def test_eight_visible_tabs_update_also_after_the_first_is_closed(dev, chromium):
    tabs = [open_console(dev, chromium, "DBA1", "/inbox")]
    with contextlib.closing(tabs[0].context) as window:
        for _ in range(7):
            tabs.append(window.new_page())
            tabs[-1].goto("/inbox")
        # Without timers, only the stream can cause an update.
        for tab in tabs:
            assert tab.url.startswith(dev.env["WRIT_CONSOLE"]) and tab.evaluate("document.visibilityState") == "visible"
            tab.evaluate("() => { for (let id = setTimeout(() => {}); id > 0; id--) clearTimeout(id); window.setTimeout = () => 0; }")
        for table, column in ("products", "stock"), ("orders", "status"):
            held = dev.hold(f"UPDATE {table} SET {column} = {column}")
            for tab in tabs:
                shows(tab, f"rows in {table}")
            deny(dev, held)
            tabs.pop(0).close()


def test_two_tabs_sign_in_at_once_and_both_can_vote(dev, chromium):
    dba, first = Employee(dev, ["Database Team"]), new_page(dev, chromium)
    with contextlib.closing(first.context) as window:
        tabs = {first: dev.hold("UPDATE products SET title = title"), window.new_page(): dev.hold("UPDATE order_items SET line = line")}
        starts = [tab.request.get(f"/login/sso?next=/approvals/{held.id}", max_redirects=0).headers["location"] for tab, held in tabs.items()]
        for (tab, held), start in zip(tabs.items(), starts):
            tab.goto(authenticate(start, dba.subject))
            tab.wait_for_url(f"{dev.env['WRIT_CONSOLE']}/approvals/{held.id}")
        for tab, held in tabs.items():
            with tab.expect_response(lambda it: it.request.method == "POST") as vote:
                tab.get_by_role("button", name="Approve: ").click()
            assert vote.value.status < 400, tab.inner_text("main")
            assert held.end()[0].startswith("UPDATE")


# ---- outgoing requests ---------------------------------------------------------------------------------------------

def notify(dev, url, *options):
    """Sends a test message. Returns whether it was delivered, and the requests that the proxy got."""
    dev.proxy.requests.clear()
    commands = ("add", "hook", "--webhook", url, "--event", "audit.gap", "--replace", *options), ("test", "hook")
    return all(channels(dev, *it, check=False).returncode == 0 for it in commands), dev.proxy.requests


def test_a_notification_reaches_a_host_that_only_the_proxy_knows(dev):
    is_delivered, requests = notify(dev, f"https://{OUTSIDE}/hook")
    assert is_delivered and dev.outside.requests[-1]["path"] == "/hook"
    assert requests[0].startswith(f"CONNECT {OUTSIDE}:443") and base64.b64encode(b"writ:secret").decode() in requests[0]
    is_delivered, requests = notify(dev, "https://wrong-name.invalid/hook")
    assert requests and not is_delivered


def test_the_proxy_gets_no_exempt_unencrypted_or_refused_target(dev):
    for url in f"https://localhost:{dev.outside.server_port}/", Receiver().url:
        assert notify(dev, url, "--allow-private") == (True, [])
    for url in "https://10.0.0.1/", "https://169.254.0.1/":
        assert notify(dev, url) == (False, [])


def test_an_audit_stream_uses_the_proxy(dev):
    stream = dev.spawn("stream", dev.binary, "audit", "stream", "--all", "--to", f"https://{OUTSIDE}/events", "--cursor", dev.work / "cursor",
                       "--receiver-ca", dev.work / "outside.pem", WRIT_TOKEN=dev.env["WRIT_TOKEN_AUDITOR"], **dev.proxy_env)
    until("the events", lambda: any(it["path"] == "/events" and b"payments" in it["body"] for it in dev.outside.requests))
    stream.terminate()
