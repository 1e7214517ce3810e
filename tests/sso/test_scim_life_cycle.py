"""SCIM for people who leave and return. The answers say what Writ did."""

import pytest

from .people import Employee
from .provisioning import patch, principal, provision, scim, search

ACTIVATE, DEACTIVATE = ({"op": "replace", "path": "active", "value": it} for it in (True, False))


def create(dev, user, **attributes):
    return scim(dev, "POST", "/Users", {"userName": user.email, "externalId": user.subject, **attributes}, 201)


def assert_stays_disabled(dev, user):
    """Assigns a deleted user again, and tries the other requests that could enable them."""
    for _ in range(2):
        created = create(dev, user, active=True)
        path = f"/Users/{created['id']}"
        assert [it["active"] for it in (created, patch(dev, path, DEACTIVATE), patch(dev, path, ACTIVATE))] == [False] * 3
        assert principal(dev, user.id)["disabled"]
        scim(dev, "DELETE", path)


def test_a_deleted_user_who_is_assigned_again_needs_only_a_new_login(dev):
    user = Employee(dev)
    path = provision(dev, user)
    user.log_in()
    scim(dev, "DELETE", path)
    assert create(dev, user, active=True)["active"]
    scim(dev, "GET", path, expect=404)
    assert principal(dev, user.id)["groups"] == []
    assert user.writ("whoami", check=False).returncode != 0
    assert f"You are {user.id}." in user.log_in().stdout


@pytest.mark.parametrize("attributes, disabled", [({"active": True}, False), ({}, False), ({"active": False}, True)])
def test_a_user_who_was_deactivated_and_deleted_returns_in_the_requested_state(dev, attributes, disabled):
    user = Employee(dev)
    path = provision(dev, user)
    patch(dev, path, DEACTIVATE)
    scim(dev, "DELETE", path)
    path = "/Users/" + create(dev, user, **attributes)["id"]
    assert principal(dev, user.id)["disabled"] == disabled
    assert patch(dev, path, ACTIVATE)["active"]


@pytest.mark.parametrize("when", ["before the deletion", "after the deletion"])
def test_a_returning_user_stays_disabled_if_an_administrator_disabled_them(dev, when):
    user = Employee(dev)
    path = provision(dev, user)
    steps = [lambda: dev.writ("identities", "disable", user.id, token="ADMIN"), lambda: scim(dev, "DELETE", path)]
    for step in steps if when == "before the deletion" else reversed(steps):
        step()
    scim(dev, "GET", path, expect=404)
    assert_stays_disabled(dev, user)


def test_a_returning_user_stays_disabled_if_they_keep_a_guarded_group(dev):
    analyst, dba = Employee(dev), Employee(dev)
    for user, group in (analyst, "analysts"), (dba, "dba"):
        path = provision(dev, user)
        dev.writ("identities", "groups", user.id, group, token="ADMIN")
        scim(dev, "DELETE", path)
    assert create(dev, analyst, active=True)["active"]
    assert_stays_disabled(dev, dba)


def test_answers_and_filters_show_whether_the_user_is_enabled_in_writ(dev):
    user = Employee(dev)
    path = provision(dev, user)
    for command, active in ("disable", False), ("enable", True):
        dev.writ("identities", command, user.id, token="ADMIN")
        found = search(dev, "/Users", filter=f'userName eq "{user.email}" and active eq {str(active).lower()}')["Resources"]
        assert [it["active"] for it in (*found, scim(dev, "GET", path))] == [active, active]


def test_removing_or_omitting_the_active_attribute_does_not_enable_the_user(dev):
    user = Employee(dev)
    path = provision(dev, user)
    patch(dev, path, DEACTIVATE)
    without = patch(dev, path, {"op": "remove", "path": "active"})
    assert "active" not in without and principal(dev, user.id)["disabled"]
    assert scim(dev, "PUT", path, without)["active"] is False
    assert patch(dev, path, ACTIVATE)["active"]


def test_the_answer_shows_a_disabled_user_although_the_request_had_no_active_attribute(dev):
    user = Employee(dev)
    scim(dev, "DELETE", provision(dev, user))
    dev.writ("identities", "disable", user.id, token="ADMIN")
    assert create(dev, user).get("active") is False


def test_a_new_account_with_the_name_of_a_deleted_user_becomes_a_numbered_user(dev):
    first = Employee(dev)
    path = provision(dev, first)
    dev.writ("identities", "groups", first.id, "analysts", token="ADMIN")
    for number in 2, 3:
        rehire, name = Employee(dev), f"user:{first.name}-{number}@example.com"
        rehire.set_account({"name": first.name, "email": first.email, "groups": ["Engineering"]})
        scim(dev, "POST", "/Users", {"userName": first.email, "externalId": rehire.subject}, 409)
        scim(dev, "DELETE", path)
        path = provision(dev, rehire, userName=first.email)
        assert f"You are {name}." in rehire.log_in().stdout
        assert principal(dev, name)["groups"] == ["developers"] and principal(dev, first.id)["disabled"]
    # A change to the first user leaves the name with its new owner.
    dev.writ("identities", "disable", first.id, token="ADMIN")
    [found] = search(dev, "/Users", filter=f'userName eq "{first.email}"')["Resources"]
    assert (found["externalId"], found["active"]) == (rehire.subject, True)


def test_the_email_filter_of_entra_id_matches_type_and_value_of_the_same_address(dev):
    emails = [{"type": "work", "value": "work@example.com"}, {"type": "home", "value": "home@example.com"}]
    user = create(dev, Employee(dev), active=False, emails=emails)
    for address, found in ("work@example.com", [user]), ("home@example.com", []):
        assert search(dev, "/Users", filter=f'emails[type eq "work"].value eq "{address}"')["Resources"] == found


def test_unknown_members_are_omitted_and_the_other_members_change(dev):
    users = [Employee(dev) for _ in range(3)]
    leaves, joins, deleted = ({"value": create(dev, it)["id"]} for it in users)
    nested = {"value": scim(dev, "POST", "/Groups", {"displayName": "Team"})["id"], "type": "Group"}
    scim(dev, "DELETE", f"/Users/{deleted['value']}")
    members = lambda group: [{"value": it["value"]} for it in group["members"]]
    groups = lambda: [principal(dev, it.id)["groups"] for it in users]
    created = scim(dev, "POST", "/Groups", {"displayName": "Engineering", "members": [leaves, {"value": "unknown"}]})
    path = f"/Groups/{created['id']}"
    assert members(created) == [leaves]
    patch(dev, path, {"op": "add", "path": "members", "value": [nested, joins]})
    assert groups() == [["developers"], ["developers"], []]
    patch(dev, path, {"op": "replace", "path": "members", "value": [joins, deleted]})
    assert groups() == [[], ["developers"], []] and members(scim(dev, "GET", path)) == [joins]
