"""Single sign-on with Glewlwyd, a provider that shares no code with the sample provider."""

import contextlib
import json
import sqlite3
import urllib.error
import urllib.parse
import urllib.request

import pytest

from testkit import browser, tools
from testkit.dev import until

from .people import Machine
from .provisioning import principal

# Also the initial password of Glewlwyd's administrator.
PASSWORD = "password"
CONFIGURATION = """
port={port}
bind_address="127.0.0.1"
external_url="http://127.0.0.1:{port}"
login_url="login.html"
api_prefix="api"
log_mode="console"
log_level="DEBUG"
cookie_secure=0
hash_algorithm="SHA512"
user_module_path="{modules}/user"
client_module_path="{modules}/client"
user_auth_scheme_module_path="{modules}/scheme"
plugin_module_path="{modules}/plugin"
database={{ type="sqlite3"; path="{database}"; }}
"""
CLIENT = {"client_id": "writ", "confidential": False, "enabled": True, "scope": [], "authorization_type": ["code", "refresh_token"]}
OIDC = {
    "jwt-type": "rsa", "jwt-key-size": "256", "access-token-duration": 3600, "refresh-token-duration": 3600, "code-duration": 600,
    "auth-type-code-enabled": True, "auth-type-refresh-enabled": True, "pkce-allowed": True, "pkce-required": True,
    "allowed-scope": ["openid"], "subject-type": "public", "email-claim": "mandatory",
    "claims": [{"name": "groups", "user-property": "groups", "type": "string", "mandatory": True}],
}


class Session:
    """A browser that has logged in to Glewlwyd. It makes the same API calls as Glewlwyd's pages."""

    def __init__(self, api, username):
        self.api, self.browser = api, urllib.request.build_opener(urllib.request.HTTPCookieProcessor(), browser.StopAtCallback)
        self.call("POST", "auth", {"username": username, "password": PASSWORD})

    def call(self, method, path, body):
        request = urllib.request.Request(f"{self.api}/{path}", json.dumps(body).encode(), {"Content-Type": "application/json"}, method=method)
        self.browser.open(request, timeout=60).close()

    def authorize(self, url):
        self.call("PUT", "auth/grant/writ", {"scope": "openid"})
        with pytest.raises(urllib.error.HTTPError, match="302") as redirect:
            self.browser.open(f"{url}&g_continue", timeout=60)
        browser.visit(redirect.value.headers["Location"])


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start()


def start_glewlwyd(dev):
    """Starts Glewlwyd with users that have the property `groups`. Returns its administrator's session."""
    tools.debian("libcbor0.8", "libconfig9", "libhoel1.4", "libiddawc1.1", "liboath0")
    root, port = tools.unpacked("glewlwyd") / "usr", dev.spare_port(0)
    database, configuration = dev.work / "glewlwyd.db", dev.work / "glewlwyd.conf"
    users = {"use-glewlwyd-connection": True, "data-format": {"groups": {"multiple": True, "read": True, "write": True}}}
    with contextlib.closing(sqlite3.connect(database, isolation_level=None)) as connection:
        connection.execute("PRAGMA synchronous = OFF")
        connection.executescript((root / "share/dbconfig-common/data/glewlwyd/install/sqlite3").read_text())
        connection.execute("UPDATE g_user_module_instance SET gumi_parameters = ?", [json.dumps(users)])
        connection.execute("UPDATE g_scope SET gs_password_required = 1")
    configuration.write_text(CONFIGURATION.format(port=port, modules=root / "lib/glewlwyd", database=database))
    dev.spawn("glewlwyd", root / "bin/glewlwyd", f"--config-file={configuration}")
    return until("Glewlwyd", lambda: Session(f"http://127.0.0.1:{port}/api", "admin"), ignore=OSError)


@pytest.fixture(scope="module")
def provider(dev):
    admin = start_glewlwyd(dev)
    issuer, key = f"{admin.api}/oidc", tools.run("openssl", "genrsa", "2048")
    admin.call("POST", "mod/plugin", {"module": "oidc", "name": "oidc", "parameters": {
        **OIDC, "iss": issuer, "key": key, "cert": tools.run("openssl", "rsa", "-pubout", input=key)}})
    admin.call("POST", "client", CLIENT)
    dev.writ("identity-providers", "add", "glewlwyd", "--issuer", issuer, "--client-id", "writ", "--name-claim", "email", token="ADMIN")
    for theirs, ours in ("Engineering", "developers"), ("Data Team", "analysts"):
        dev.writ("identity-providers", "map", "glewlwyd", theirs, ours, token="ADMIN")
    return admin


def account(name, *groups):
    return {"username": name, "password": PASSWORD, "email": f"{name}@example.com", "enabled": True, "scope": ["openid"], "groups": groups}


def log_in(dev, provider, name, *groups):
    provider.call("POST", "user", account(name, *groups))
    machine = Machine(dev)
    process, log, url = machine.start("login", until_output=r"(http://\S+\?\S+)\n")
    # Glewlwyd compares the port too, and another test may be using the default one.
    provider.call("PUT", "client/writ", {**CLIENT, "redirect_uri": urllib.parse.parse_qs(urllib.parse.urlsplit(url[1]).query)["redirect_uri"]})
    Session(provider.api, name).authorize(url[1])
    assert process.wait(60) == 0, log.read_text()
    return machine


def test_a_login_gets_the_mapped_groups_and_a_renewal_updates_them(dev, provider):
    machine = log_in(dev, provider, "erin", "Engineering", "Data Team", "Sales")
    assert sorted(principal(dev, "user:erin@example.com")["groups"]) == ["analysts", "developers"]
    assert machine.query("SELECT ssn FROM customers WHERE id = 1") == "***-**-****"

    provider.call("PUT", "user/erin", account("erin", "Data Team"))
    machine.expire_token()
    machine.writ("whoami")
    assert principal(dev, "user:erin@example.com")["groups"] == ["analysts"]


def test_an_unmapped_group_gives_no_access(dev, provider):
    machine = log_in(dev, provider, "sam", "admins")
    assert principal(dev, "user:sam@example.com")["groups"] == []
    refused = machine.writ("connect", "shop", "--", "-c", "SELECT 1", check=False)
    assert refused.returncode != 0 and "there is no database `shop`" in refused.stderr, refused


def test_a_deleted_user_gets_no_grace_period(dev, provider):
    machine = log_in(dev, provider, "tom", "Engineering")
    machine.expire_token()
    machine.writ("whoami")

    provider.call("DELETE", "user/tom", {})
    machine.expire_token()
    refused = machine.writ("whoami", check=False)
    assert refused.returncode != 0 and "refused the login" in refused.stderr, refused
