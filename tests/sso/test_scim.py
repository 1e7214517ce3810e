"""SCIM provisioning: the compliance suite, the request forms of Okta and Entra ID, and deactivation."""

import json
import os
import ssl
import urllib.error
import urllib.request

import psycopg2
import pytest

from testkit import tools
from testkit.dev import until

from .people import Employee, connect, events, is_closed, second_administrator_approves
from .provisioning import patch, principal, provision, scim, search

ENTERPRISE = "urn:ietf:params:scim:schemas:extension:enterprise:2.0:User"
OBJECT_ID = "8aa1a0c0-c4c3-4bc0-b4a5-2ef676900159"


@pytest.fixture(scope="module")
def scim_cli():
    return os.path.join(os.path.dirname(tools.venv("scim", "scim2-cli==0.6.0", "scim2-tester==0.6.5")), "scim2")


def test_the_compliance_suite_passes(dev, scim_cli):
    done = dev.run([scim_cli, "--url", dev.env["WRIT_SCIM_URL"], "--header", f"Authorization: Bearer {dev.env['WRIT_SCIM_TOKEN']}", "test"], False)
    verdicts = [line.split()[0] for line in done.stdout.splitlines() if line[:1].isupper()]
    assert done.returncode == 0 and verdicts.count("SUCCESS") > 50, done.stdout + done.stderr
    assert not {"ERROR", "CRITICAL", "DEVIATION"} & set(verdicts), done.stdout


def test_okta_style_requests_provision_users_and_groups(dev):
    user = Employee(dev, [])
    assert search(dev, "/Users", filter=f'userName eq "{user.email}"', startIndex=1, count=100)["totalResults"] == 0
    path = provision(dev, user, name={"givenName": "Ann", "familyName": "Lee"}, password="hunter2-secret", groups=[], locale="en")
    [stored] = [event for event in events(dev, "scim_user_set") if user.email in event]
    assert "givenName" in stored and "hunter2" not in stored
    assert search(dev, "/Users", filter=f'userName eq "{user.email.upper()}"')["Resources"] == [scim(dev, "GET", path)]
    assert scim(dev, "PUT", path, {**scim(dev, "GET", path), "displayName": "Ann"})["displayName"] == "Ann"
    member = path.split("/")[-1]
    group = scim(dev, "POST", "/Groups", {"displayName": "Draft", "members": []}, 201)["id"]
    patch(dev, f"/Groups/{group}", {"op": "add", "path": "members", "value": [{"value": member, "display": user.email}]})
    assert principal(dev, user.id)["groups"] == []
    patch(dev, f"/Groups/{group}", {"op": "replace", "value": {"id": group, "displayName": "Engineering"}})
    user.log_in()
    # The edge learns of the group a moment after the control plane.
    assert until("the access", lambda: user.query("SELECT count(*) FROM orders"), ignore=AssertionError) == "2000"
    patch(dev, f"/Groups/{group}", {"op": "remove", "path": f'members[value eq "{member}"]'})
    assert principal(dev, user.id)["groups"] == []
    patch(dev, path, {"op": "replace", "value": {"active": False}})
    assert principal(dev, user.id)["disabled"]


def test_entra_id_style_requests_provision_users_and_groups(dev):
    user = Employee(dev, [])
    path = provision(dev, user, **{ENTERPRISE: {"department": "Sales"}, "roles": [], "meta": {"resourceType": "User"}})
    changed = patch(dev, path, {"op": "Add", "path": 'emails[type eq "work"].value', "value": "a@example.com"},
                    {"op": "Replace", "path": "name.familyName", "value": "Lee"}, {"op": "Add", "value": {"name.givenName": "Ann"}},
                    {"op": "Add", "path": f"{ENTERPRISE}:manager", "value": "7"}, {"op": "Replace", "path": "title", "value": "Dr"})
    assert (changed["emails"], changed["name"]) == ([{"type": "work", "value": "a@example.com"}], {"familyName": "Lee", "givenName": "Ann"})
    assert search(dev, "/Users", filter=f'externalId eq "{user.subject}" and emails[type eq "work"]')["totalResults"] == 1
    group = scim(dev, "POST", "/Groups", {"displayName": "Support", "externalId": OBJECT_ID}, 201)["id"]
    members = [{"$ref": None, "value": changed["id"]}]
    patch(dev, f"/Groups/{group}", {"op": "Add", "path": "members", "value": members})
    found = search(dev, "/Groups", excludedAttributes="members", filter=f'id eq "{group}" and members eq "{changed["id"]}"')["Resources"]
    assert [("members" in it, it["displayName"]) for it in found] == [(False, "Support")]
    second_administrator_approves(dev, "cluster", "two-administrators", "--open-groups", "developers,support")
    second_administrator_approves(dev, "identity-providers", "map", "sample", OBJECT_ID, "support")
    assert principal(dev, user.id)["groups"] == ["support"]
    # A group that is named after the mapped ID grants nothing.
    scim(dev, "POST", "/Groups", {"displayName": OBJECT_ID, "members": members}, 201)
    patch(dev, f"/Groups/{group}", {"op": "Remove", "path": "members", "value": members})
    assert principal(dev, user.id)["groups"] == []
    for text, disabled in ("False", True), ("True", False):
        patch(dev, path, {"op": "Replace", "path": "active", "value": text})
        assert principal(dev, user.id)["disabled"] == disabled
    assert not patch(dev, path, {"op": "Replace", "value": {"urn:ietf:params:scim:schemas:core:2.0:User": {"active": False}}})["active"]
    patch(dev, path, {"op": "Replace", "path": "active", "value": True})
    scim(dev, "DELETE", path, expect=204)
    assert principal(dev, user.id)["disabled"]


def test_deactivation_ends_all_access_of_a_user_and_their_agents(dev):
    user = Employee(dev, ["Engineering", "Compliance"])
    user.log_in()
    path = provision(dev, user)
    second_administrator_approves(dev, "identities", "add", "agent:helper", "--on-behalf-of", user.id)
    listener, settings = user.listen()
    sessions = [connect(settings) for _ in range(3)]
    edge, lake = (psycopg2.extensions.parse_dsn(dev.env[name]) for name in ("WRIT_URL_DEVELOPER", "WRIT_LAKE_URL"))
    issue = lambda *args: user.writ("token", "issue", *args).stdout.strip()
    logins = [{**edge, "user": "helper", "password": issue("agent:helper")}, {**edge, "user": user.email, "password": issue()},
              {**lake, "user": user.email, "password": issue("--for", "lake")}]
    sessions += [until("a login", lambda: connect(login), ignore=psycopg2.OperationalError) for login in logins[:2]]
    until("a login at the lake", lambda: connect(logins[2]), ignore=psycopg2.OperationalError).close()
    assert not any(map(is_closed, sessions))
    patch(dev, path, {"op": "replace", "path": "active", "value": False})
    until("the sessions to end", lambda: all(map(is_closed, sessions)))

    def is_refused(login):
        try:
            connect(login).close()
        except psycopg2.OperationalError as error:
            return "disabled" in str(error)
    until("the edge and the lake to refuse the user", lambda: all(map(is_refused, logins)))
    assert user.writ("whoami", check=False).returncode != 0
    assert "disabled" in user.log_in(check=False).stdout
    listener.terminate()


def test_scim_cannot_take_over_a_user_or_undo_an_administrator(dev):
    assert "already exists in Writ" in scim(dev, "POST", "/Users", {"userName": "ada", "externalId": "x", "active": False}, 409)["detail"]
    user, thief = Employee(dev), Employee(dev)
    path = provision(dev, user)
    patch(dev, path, {"op": "replace", "path": "externalId", "value": thief.subject})
    assert f"You are {thief.id}." in thief.log_in().stdout
    patch(dev, path, {"op": "replace", "path": "active", "value": False})
    assert principal(dev, thief.id)["disabled"], "the user who logs in with the new externalId"
    dev.writ("identities", "disable", user.id, token="ADMIN")
    for active in True, False, True:
        patch(dev, path, {"op": "replace", "path": "active", "value": active})
        assert principal(dev, user.id)["disabled"]


def test_pages_cover_all_users(dev):
    names = {scim(dev, "POST", "/Users", {"userName": f"paged-{number}"}, 201)["userName"] for number in range(25)}
    pages = [search(dev, "/Users", filter='userName sw "paged-"', startIndex=start, count=10) for start in (1, 11, 21)]
    assert [(page["totalResults"], page["itemsPerPage"]) for page in pages] == [(25, 10), (25, 10), (25, 5)]
    assert {user["userName"] for page in pages for user in page["Resources"]} == names
    assert scim(dev, "GET", "/Users?filter=userName%20is%201", expect=400)["scimType"] == "invalidFilter"


def test_bad_requests_are_refused_and_recorded(new_dev):
    # A new instance, because the log records only ten refusals per provider and hour.
    dev = new_dev().start("--oidc")
    dev.add_second_administrator()
    huge = {"displayName": "Everyone", "members": [{"value": f"scim-{number:026}"} for number in range(50_000)]}
    assert "at most 10000 members" in scim(dev, "POST", "/Groups", huge, 400)["detail"]
    scim(dev, "GET", "/Users", expect=401, token=dev.env["WRIT_TOKEN_ADMIN"])
    dev.requested("identity-providers", "scim-token", "sample")
    scim(dev, "GET", "/Users", expect=200)
    token = json.loads(dev.approved("identity-providers", "scim-token", "sample", "--json").stdout)["token"]
    scim(dev, "GET", "/Users", expect=401)
    scim(dev, "GET", "/Users", expect=200, token=token)
    dev.writ("identity-providers", "scim-token", "sample", "--revoke", token="ADMIN")
    scim(dev, "GET", "/Users", expect=401, token=token)
    refusals = events(dev, "command_refused")
    assert (sum("10000 members" in it for it in refusals), sum("SCIM token" in it for it in refusals)) == (1, 3)
    dev.stop()


def test_the_listener_needs_tls_except_on_loopback(dev):
    port, key, certificate, config = dev.spare_port(1), dev.work / "http.key", dev.work / "http.pem", dev.work / "http.toml"
    settings = f'data_dir = "{dev.work}/http"\nlisten = "127.0.0.1:{dev.spare_port(0)}"\nhost_names = ["localhost"]\n'
    config.write_text(f'{settings}http_listen = "0.0.0.0:{port}"\n')
    assert "http_cert_file" in dev.writ("control-plane", "--config", config, check=False).stderr
    dev.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost", "-keyout", key, "-out", certificate])
    config.write_text(f'{settings}http_listen = "127.0.0.1:{port}"\nhttp_cert_file = "{certificate}"\nhttp_key_file = "{key}"\n')
    server = dev.spawn("http", dev.binary, "control-plane", "--config", config)
    until("the control plane", lambda: "serving requests" in (dev.work / "http.log").read_text(), 60)
    with pytest.raises(urllib.error.HTTPError, match="401"):
        urllib.request.urlopen(f"https://localhost:{port}/scim/v2/Users", context=ssl.create_default_context(cafile=certificate), timeout=30)
    server.terminate()


def test_a_login_survives_a_key_rotation_only_if_it_is_renewed_during_the_overlap(dev):
    """The last test of this module, because it invalidates the tokens in `dev.env`."""
    active, absent = Employee(dev, ["Platform"]), Employee(dev)
    active.log_in()
    absent.log_in()
    active.writ("cluster", "rotate-keys")
    active.expire_token()
    active.writ("cluster", "rotate-keys", "--finish")
    for user in active, absent:
        user.expire_token()
    assert active.id in active.writ("whoami").stdout
    assert "writ login" in absent.writ("whoami", check=False).stderr
    scim(dev, "GET", "/Users", expect=200)
