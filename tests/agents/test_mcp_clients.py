"""The official MCP clients, OAuth and the console, against `writ dev`."""

import base64
import hashlib
import json
import pathlib
import re
import shutil
import socket
import subprocess
import urllib.parse

import pytest

from console.browsing import open_console, shows
from testkit import tools
from testkit.dev import until

from .delegation import counted_table, from_lake, post

PROGRAMS = pathlib.Path(__file__).parent / "programs"
REDIRECT, OTHER_REDIRECT = "http://127.0.0.1:9/back", "https://editor.example/back"
# The other scenarios need the suite's own sample tools, MCP sessions, or resources, prompts, logging, completion,
# sampling or elicitation. Writ has none of those.
CONFORMANCE_SCENARIOS = ["server-initialize", "ping", "tools-list", "dns-rebinding-protection"]


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start()


@pytest.fixture
def python_client():
    return [tools.venv("mcp", "mcp==2.4.1"), PROGRAMS / "task.py"]


@pytest.fixture
def typescript_client():
    return ["node", shutil.copy(PROGRAMS / "task.mjs", tools.npm("mcp", "@modelcontextprotocol/client@2.6.0"))]


@pytest.fixture
def conformance():
    return tools.npm("mcp-conformance", "@modelcontextprotocol/conformance@0.1.16") / "node_modules/.bin"


def start_task(dev, client, transport, table):
    """Starts a client, and returns a function that reads its next result. Over stdio it has only Dana's own login."""
    env = {**dev.env, "WRIT_BINARY": dev.binary, "WRIT_TOKEN": dev.env["WRIT_TOKEN_DEVELOPER"], "XDG_CONFIG_HOME": str(dev.work)}
    if transport == "stdio":
        del env["WRIT_MCP_URL"]
    process = subprocess.Popen([*client, transport, table], env=env, stdout=subprocess.PIPE, text=True)
    return lambda: json.loads(process.stdout.readline())


def until_held(results, table):
    """Checks the results up to the held change, and returns it."""
    assert results() == ["databases", "describe", "query", "propose_change", "wait", "cancel"]
    assert results()["databases"] == ["shop"]
    assert results()["tables"][0]["name"] == f"public.{table}"
    assert results()["rows"] == [[3]]
    assert results()["error"]["code"] == "refused"
    return results()


def run_task(dev, client, transport, table):
    runs, results = counted_table(dev, table), start_task(dev, client, transport, table)
    request = until_held(results, table)["request"]
    dev.writ("approvals", "confirm", request, token="DEVELOPER")
    dev.writ("approvals", "approve", request, token="DBA1")
    assert (results()["command"], runs()) == ("DELETE 3", 1)


@pytest.mark.parametrize("transport", ["http", "stdio"])
def test_the_python_sdk_runs_a_task(dev, python_client, transport):
    run_task(dev, python_client, transport, f"python_{transport}")


@pytest.mark.parametrize("transport", ["http", "stdio"])
def test_the_typescript_client_runs_a_task(dev, typescript_client, transport):
    run_task(dev, typescript_client, transport, f"typescript_{transport}")


def test_the_conformance_suite_passes(dev, conformance):
    port = dev.spare_port(0)
    dev.spawn("with-token", "node", PROGRAMS / "with_token.mjs", port)
    until("the proxy", lambda: socket.create_connection(("127.0.0.1", port)).close() or True, ignore=OSError)
    for scenario in CONFORMANCE_SCENARIOS:
        run = dev.run(["node", conformance / "conformance", "server", "--url", f"http://127.0.0.1:{port}/mcp", "--scenario", scenario])
        assert re.search(r"Passed: ([1-9]\d*)/\1, 0 failed, 0 warnings", run.stdout), run.stdout


def test_a_person_authorizes_confirms_reviews_and_stops_an_agent_in_the_console(dev, python_client, chromium):
    runs, results = counted_table(dev, "by_oauth"), start_task(dev, python_client, "oauth", "by_oauth")
    page = open_console(dev, chromium, "DEVELOPER")
    page.goto(results())
    shows(page, "Test editor")
    page.get_by_label("Purpose").fill("empty the <b>test</b> table")
    page.get_by_role("button", name="Allow").click()
    change = until_held(results, "by_oauth")
    page.goto(change["url"])
    shows(page, "empty the <b>test</b> table")
    page.get_by_role("button", name="Confirm: ").click()
    shows(page, "Your confirmation is recorded.")
    dev.writ("approvals", "approve", change["request"], token="DBA1")
    assert (results()["command"], runs()) == ("DELETE 3", 1)
    from_lake(dev, f"SELECT 1 FROM statements s JOIN approvals a USING (approval_id) WHERE approval_id = '{change['request']}' AND used_at IS NOT NULL")
    page.goto("/agents?person=dana")
    row = " ".join(page.get_by_role("row").filter(has_text="DELETE FROM by_oauth").first.inner_text().split())
    assert all(part in row for part in ["empty the <b>test</b> table", "dana confirmed", "dbora approved"]), row
    page.get_by_role("row").filter(has_text="empty the").get_by_role("button", name="Stop", exact=True).click()
    until("the delegation to end", lambda: "empty the" not in dev.writ("agent", "list", token="DEVELOPER").stdout)
    stranger = open_console(dev, chromium, "ANALYST")
    stranger.goto("/agents")
    assert "empty the" not in stranger.content()


class OAuthClient:
    """A registered client, and the browser of its user. A parameter that is changed to `None` is not sent."""

    VERIFIER = "v" * 43

    def __init__(self, dev, page, *redirects):
        self.page, self.csrf = page, page.locator("[name=csrf]").first.input_value()
        client = page.request.post("/oauth/register", data={"redirect_uris": list(redirects)}).json()["client_id"]
        self.common = {"client_id": client, "redirect_uri": redirects[0], "resource": dev.env["WRIT_MCP_URL"]}
        self.destination = None

    def parameters(self, own, changes):
        return {name: value for name, value in {**self.common, **own, **changes}.items() if value is not None}

    def consent_url(self, **changes):
        challenge = base64.urlsafe_b64encode(hashlib.sha256(self.VERIFIER.encode()).digest()).decode().rstrip("=")
        request = {"response_type": "code", "code_challenge": challenge, "code_challenge_method": "S256"}
        return "/oauth/authorize?" + urllib.parse.urlencode(self.parameters(request, changes))

    def consent(self, csrf=None, **changes):
        """Returns the code, or `None` if the request is refused. Sets `destination` to the URL that gets the code."""
        form = {"csrf": csrf or self.csrf, "allow": "true", "purpose": "test", "hours": "1"}
        reply = self.page.request.post(self.consent_url(**changes), form=form)
        if not reply.ok:
            return None
        self.destination, code = re.search(r"url=([^?]+).*code=([^&]+)", reply.headers["refresh"]).groups()
        return code

    def exchange(self, code, **changes):
        form = {"grant_type": "authorization_code", "code": code, "code_verifier": self.VERIFIER}
        return self.page.request.post("/oauth/token", form=self.parameters(form, changes)).json()


@pytest.fixture(scope="module")
def page(dev, chromium):
    return open_console(dev, chromium, "DEVELOPER")


def test_a_code_works_once_and_only_for_the_request_that_it_was_made_for(dev, page):
    client = OAuthClient(dev, page, REDIRECT)
    consent, exchange = client.consent, client.exchange
    for changes in [{"csrf": "x"}, {"resource": "https://evil.example/mcp"}, {"redirect_uri": "https://evil.example/"}, {"code_challenge_method": "plain"}]:
        assert consent(**changes) is None, changes
    for changes in [{"code_verifier": "w" * 43}, {"client_id": "other"}, {"redirect_uri": "http://127.0.0.1:9/other"}]:
        assert exchange(consent(), **changes)["error"] == "invalid_grant"
    assert page.request.get(f"/login/link?code={consent().rpartition('.')[0]}").status == 403
    link = dev.writ("console", "--print", token="DEVELOPER").stdout.strip()
    assert exchange(link.split("code=")[1] + ".digest")["error"] == "invalid_grant"
    code = consent()
    assert post(dev, exchange(code)["access_token"], "tools/list", {})[0] == 200
    assert exchange(code)["error"] == "invalid_grant"


@pytest.mark.parametrize("registered, at_consent, at_exchange", [
    pytest.param([REDIRECT], {"resource": None}, {"resource": None}, id="no resource"),
    pytest.param([REDIRECT, OTHER_REDIRECT], {}, {"redirect_uri": None}, id="no redirect_uri in the token request"),
    pytest.param([REDIRECT], {"redirect_uri": None}, {"redirect_uri": None}, id="no redirect_uri at all"),
    pytest.param([REDIRECT], {"redirect_uri": None}, {}, id="redirect_uri only in the token request"),
    pytest.param(["http://127.0.0.1/back"], {"redirect_uri": REDIRECT}, {"redirect_uri": None}, id="another loopback port"),
    pytest.param(["cursor://editor/back"], {"scope": "openid offline_access"}, {}, id="a private scheme and unknown scopes"),
])
def test_an_unambiguous_oauth_request_gets_a_token(dev, page, registered, at_consent, at_exchange):
    client = OAuthClient(dev, page, *registered)
    token = client.exchange(client.consent(**at_consent), **at_exchange)["access_token"]
    assert client.destination == (at_consent.get("redirect_uri") or registered[0])
    assert post(dev, token, "tools/list", {})[0] == 200


def test_a_token_from_the_consent_page_is_no_database_password(dev, page):
    client = OAuthClient(dev, page, REDIRECT)
    token = client.exchange(client.consent())["access_token"]
    assert post(dev, token, "tools/call", {"name": "query", "arguments": {"database": "shop", "sql": "SELECT 41 + 1"}})[0] == 200, "control"

    refused = dev.run(["psql", "-X", f"postgresql://copilot:{token}@{dev.env['WRIT_EDGE']}/shop", "-c", "SELECT 1"], check=False)
    assert "works only with the MCP server" in refused.stderr


def test_the_consent_page_warns_if_the_client_sends_no_resource(dev, page):
    client, warning = OAuthClient(dev, page, REDIRECT), "did not name its MCP server"
    assert warning in page.request.get(client.consent_url(resource=None)).text()
    assert warning not in page.request.get(client.consent_url()).text()


def test_omitting_an_oauth_parameter_skips_no_other_check(dev, page):
    client = OAuthClient(dev, page, REDIRECT, OTHER_REDIRECT)
    assert client.consent(redirect_uri=None) is None, "two URIs are registered"
    assert client.consent(resource=None, redirect_uri="https://evil.example/") is None
    assert client.consent(resource="/") is None
    client = OAuthClient(dev, page, REDIRECT)
    assert client.consent(redirect_uri=None, resource="https://evil.example/mcp") is None
    assert client.exchange(client.consent(redirect_uri=None), redirect_uri=OTHER_REDIRECT)["error"] == "invalid_grant"
    assert client.exchange(client.consent(), redirect_uri=None, code_verifier="w" * 43)["error"] == "invalid_grant"
    assert client.exchange(client.consent() + "x", redirect_uri=None)["error"] == "invalid_grant"


def test_client_configurations_contain_no_secret(dev):
    for client, key in [("claude-code", "mcpServers"), ("cursor", "mcpServers"), ("vscode", "servers")]:
        assert json.loads(dev.writ("mcp", "config", client, token="DEVELOPER").stdout)[key]["writ"]["args"] == ["mcp"]
        entry = json.loads(dev.writ("mcp", "config", client, "--http", token="DEVELOPER").stdout)
        assert entry == {key: {"writ": {"type": "http", "url": dev.env["WRIT_MCP_URL"]}}}
