"""The forms in which identity providers send groups. A login never succeeds with its groups dropped."""

import functools
import json
import re
import subprocess
import urllib.parse

import pytest

from testkit import browser

from .issuer import LoginIssuer
from .people import Machine
from .provisioning import principal, scim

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
        for theirs, ours in ("Engineering", "developers"), (GROUP_ID, "analysts"), ("42", "analysts"), ("id:77", "analysts"), ("CN=Data,DC=example", "analysts"):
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

    def provision(self):
        self.scim_id = scim(self.dev, "POST", "/Users", {"userName": self.email, "externalId": self.name}, token=self.issuer.scim_token)["id"]
        return self

    def push_group(self, name, **attributes):
        scim(self.dev, "POST", "/Groups", {"displayName": name, "members": [{"value": self.scim_id}], **attributes}, token=self.issuer.scim_token)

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
    pytest.param([{"id": 77, "name": "Sales"}], ["analysts"], id="an ID that is not a UUID"),
    pytest.param([{"name": GROUP_ID}], ["analysts"], id="an ID in an object that has only a name"),
    pytest.param(["77"], ["analysts"], id="a plain ID"),
    pytest.param([{"id": "7", "name": "77"}, {"id": "8", "name": "id:77"}], [], id="names that imitate a mapped ID"),
    pytest.param(["id:77"], [], id="a plain name that imitates a mapping"),
    pytest.param([], [], id="no groups"),
])
def test_a_supported_claim_format_grants_the_mapped_groups(dev, provider, value, groups):
    user = Account(dev, provider())
    user.log_in({"groups": value})
    assert user.groups() == groups


@pytest.mark.parametrize("group", [{"id": 42, "name": "Sales"}, {"id": 7, "name": "42"}], ids=["the ID", "a name that imitates it"])
def test_a_login_is_refused_if_a_mapping_uses_an_id_as_a_name(dev, provider, group):
    done = Account(dev, provider()).log_in({"groups": [group]}, check=False)
    assert done.returncode != 0 and 'can map "id:42"' in done.stderr


def test_a_mapping_matches_either_the_id_or_the_name_of_a_scim_group(dev, provider):
    user = Account(dev, provider()).provision()
    user.push_group("77", externalId="Engineering")
    user.push_group("id:77")
    assert user.groups() == []
    user.push_group("Sales", externalId="77")
    assert user.groups() == ["analysts"]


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
def test_an_unsupported_claim_format_refuses_the_login(dev, provider, value):
    done = Account(dev, provider()).log_in({"groups": value}, check=False)
    assert done.returncode != 0 and "is not a list of groups" in done.stderr


@pytest.mark.parametrize("claim, unknown", [
    pytest.param("groups", {"groups": [{"title": "Engineering"}]}, id="the claim"),
    pytest.param(NESTED, {"resource_access": [{"writ.example": {"roles": ["Engineering"]}}]}, id="a parent of the claim"),
])
def test_a_scim_user_may_lack_the_claim_but_is_refused_for_an_unknown_form(dev, provider, claim, unknown):
    user = Account(dev, provider(claim)).provision()
    user.push_group("42")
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


def test_an_unsupported_claim_format_refuses_a_renewal(dev, provider):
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


def test_a_withheld_group_refuses_logins_and_renewals_only_if_it_may_restrict(dev, provider):
    """The last test of this module, because it turns the two-administrator rule on."""
    for group in "interns", "readers", "support", "pii-readers", "auditors", "dba":
        dev.writ("identity-providers", "map", provider().name, group, group, token="ADMIN")
    dev.apply_policy("""@id("restricts") forbid (principal in Group::"interns", action == Action::"Export", resource);
                        @id("built-in") forbid (principal in Group::"auditors", action == Action::"Write", resource);
                        @id("grants") permit (principal in Group::"support", action == Action::"Read", resource);""")
    dev.writ("databases", "add", "crm", "--environment", "prod", "--owner", "dba", "--host", "db.invalid", "--username", "app",
             "--role", "group:readers=reader", token="ADMIN", check=False)  # It is added, but unreachable.
    dev.add_second_administrator()
    user, claims = Account(dev, provider()).provision(), {"groups": ["Engineering"]}
    user.push_group("support")
    user.push_group("pii-readers")
    user.push_group("dba")
    user.log_in(claims)
    assert user.groups() == ["developers"]

    def renew():
        user.set_claims(claims)
        user.expire_token()
        return user.writ("whoami", check=False)

    assert renew().returncode == 0
    user.push_group("interns")
    for done in renew(), user.log_in(claims, check=False):
        assert done.returncode != 0 and "membership of interns is not approved" in done.stderr, done.stderr
    dev.approved(*re.search(r"`writ (identities groups .*?)`", done.stderr)[1].split())
    user.log_in(claims)
    assert user.groups() == ["developers", "interns"]

    user.push_group("readers")
    assert "membership of readers is not approved" in user.log_in(claims, check=False).stderr
    user.log_in({"groups": ["Engineering", "readers"]})
    assert user.groups() == ["developers", "interns", "readers"]

    user.push_group("auditors")
    assert "membership of auditors is not approved" in user.log_in({"groups": ["Engineering", "readers"]}, check=False).stderr
