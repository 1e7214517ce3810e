"""The forms in which identity providers send groups. A login never succeeds with its groups dropped."""

import functools
import json
import subprocess
import urllib.parse

import pytest

from testkit import browser

from .issuer import LoginIssuer
from .people import Machine
from .provisioning import principal, scim

pytestmark = [pytest.mark.control]

GROUP_ID = "0c7d51e2-3b7a-4f0e-9d55-6a1f2b8c4e90"
NESTED = "resource_access.writ.example.roles"


@pytest.fixture(scope="module")
def provider(dev):
    """Returns a function that gives the provider with a groups claim of that name."""
    @functools.cache
    def added(claim="groups"):
        issuer = LoginIssuer(dev)
        administer = lambda *args: dev.writ("identity-providers", *args, token="ADMIN").stdout
        administer("add", issuer.name, "--issuer", issuer.url, "--client-id", "writ", "--groups-claim", claim)
        for theirs, ours in ("Engineering", "developers"), (GROUP_ID, "analysts"), ("42", "analysts"), ("CN=Data,DC=example", "analysts"):
            administer("map", issuer.name, theirs, ours)
        issuer.scim_token = json.loads(administer("scim-token", issuer.name, "--json"))["token"]
        return issuer

    return added


class Account(Machine):
    """A new account at a stand-in provider."""

    def __init__(self, dev, issuer):
        super().__init__(dev)
        self.issuer, self.email = issuer, f"{self.name}@example.com"

    def set_claims(self, claims, **options):
        self.issuer.set_claims({"sub": self.name, "email": self.email, "email_verified": True, **claims}, **options)

    def log_in(self, claims, check=True):
        process, log, url = self.start("login", "--provider", self.issuer.name, until_output=r"http://\S+\?(\S+)\n")
        request = dict(urllib.parse.parse_qsl(url[1]))
        self.set_claims({**claims, "nonce": request["nonce"]})
        browser.visit(request["redirect_uri"] + "?" + urllib.parse.urlencode({"code": "code", "state": request["state"]}))
        done = subprocess.CompletedProcess(process.args, process.wait(60), stderr=log.read_text())
        assert not check or done.returncode == 0, done.stderr
        return done

    def groups(self):
        return principal(self.dev, f"user:{self.email}")["groups"]


@pytest.mark.parametrize("value, groups", [
    pytest.param("Engineering", ["developers"], id="one string"),
    pytest.param("CN=Data,DC=example", ["analysts"], id="one name with a comma"),
    pytest.param([42, "Engineering"], ["analysts", "developers"], id="a number"),
    pytest.param([{"value": GROUP_ID, "display": "Engineering"}], ["analysts", "developers"], id="value and display"),
    pytest.param([{"id": 42}, {"name": "Engineering"}], ["analysts", "developers"], id="id or name"),
    pytest.param({"displayName": "Engineering"}, ["developers"], id="one object"),
    pytest.param({"Engineering": {"1001": "example.com"}}, ["developers"], id="the keys of Zitadel"),
    pytest.param([{"id": "7", "name": GROUP_ID}], [], id="a name that imitates a mapped UUID"),
    pytest.param([], [], id="no groups"),
])
def test_a_known_form_grants_the_mapped_groups(dev, provider, value, groups):
    user = Account(dev, provider())
    user.log_in({"groups": value})
    assert user.groups() == groups


def test_a_claim_is_found_by_its_exact_name_or_else_by_its_path(dev, provider):
    user, nested = Account(dev, provider(NESTED)), {"resource_access": {"writ": {"roles": ["42"]}, "writ.example": {"roles": ["Engineering"]}}}
    user.log_in(nested)
    assert user.query("SELECT count(*) FROM orders") == "2000" and user.groups() == ["developers"]
    user.log_in({**nested, NESTED: ["42"]})
    assert user.groups() == ["analysts"]
    assert f"sent no `{NESTED}` claim" in user.log_in({"resource_access": {}}, check=False).stderr


@pytest.mark.parametrize("value", [
    pytest.param(True, id="a boolean"),
    pytest.param([["Engineering"]], id="a list in a list"),
    pytest.param(["42", {"title": "Engineering"}], id="one unknown element"),
    pytest.param({"roles": ["Engineering"]}, id="the parent of the list"),
    pytest.param({"writ": {"roles": ["Engineering"]}}, id="the resource_access of Keycloak"),
    pytest.param("Sales, Engineering", id="separated by commas"),
    pytest.param(["Sales,Engineering"], id="separated by commas in a list"),
    pytest.param('["Engineering"]', id="JSON in a string"),
])
def test_an_unknown_form_refuses_the_login(dev, provider, value):
    done = Account(dev, provider()).log_in({"groups": value}, check=False)
    assert done.returncode != 0 and "is not a list of groups" in done.stderr


@pytest.mark.parametrize("claim, unknown", [
    pytest.param("groups", {"groups": [{"title": "Engineering"}]}, id="the claim"),
    pytest.param(NESTED, {"resource_access": [{"writ.example": {"roles": ["Engineering"]}}]}, id="a parent of the claim"),
])
def test_a_scim_user_may_lack_the_claim_but_is_refused_for_an_unknown_form(dev, provider, claim, unknown):
    user, token = Account(dev, provider(claim)), provider(claim).scim_token
    member = scim(dev, "POST", "/Users", {"userName": user.email, "externalId": user.name}, token=token)["id"]
    scim(dev, "POST", "/Groups", {"displayName": "42", "members": [{"value": member}]}, token=token)
    user.log_in({})
    assert user.groups() == ["analysts"]
    done = user.log_in(unknown, check=False)
    assert done.returncode != 0 and f"`{claim}` claim" in done.stderr


def test_login_and_renewal_accept_durations_as_strings(dev, provider):
    user = Account(dev, provider())
    user.set_claims({"groups": ["Engineering"]}, duration=str)
    user.writ("login", "--device", "--provider", user.issuer.name)
    user.set_claims({"groups": ["42"]}, duration=str)
    user.expire_token()
    user.writ("whoami")
    assert user.groups() == ["analysts"]


def test_an_unknown_form_refuses_a_renewal(dev, provider):
    user = Account(dev, provider())
    user.log_in({"groups": ["Engineering"]})
    user.set_claims({"groups": True})
    user.expire_token()
    assert user.writ("whoami", check=False).returncode != 0


def test_an_administrator_chooses_the_scopes_and_parameters_of_a_login(dev):
    issuer = LoginIssuer(dev)
    add = lambda *options: dev.writ("identity-providers", "add", issuer.name, "--issuer", issuer.url, "--client-id", "writ", *options, token="ADMIN", check=False)

    def asked(*options):
        process, _, url = Machine(dev).start("login", "--provider", issuer.name, *options, until_output=r"http://\S+\?(\S+)\n")
        process.terminate()
        return urllib.parse.parse_qs(url[1])

    add("--preset", "google", "--auth-param", "hd=example.com", "--omit-scope", "profile")
    assert asked().items() >= {"access_type": ["offline"], "prompt": ["consent"], "hd": ["example.com"], "scope": ["openid email offline_access"]}.items()
    assert asked("--fresh")["prompt"] == ["login"]
    add("--preset", "keycloak")
    assert asked()["scope"] == ["openid email profile"]
    add("--preset", "entra")
    assert 'subject from "oid"' in dev.writ("identity-providers", "list", token="ADMIN").stdout
    assert "Writ controls" in add("--auth-param", "redirect_uri=https://evil.example").stderr
    assert "cannot be omitted" in add("--omit-scope", "openid").stderr
