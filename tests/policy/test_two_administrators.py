"""With two administrators, a configuration change waits in the inbox (C7)."""

import json

import pytest

from approvals.helpers import approve, refusal, show, wait_for_edge, writ_json
from console.browsing import open_console, shows
from console.receivers import Receiver
from testkit.dev import SSN, until

UNMASK = '@id("dana-sees-all")\npermit (principal == User::"dana", action == Action::"Unmasked", resource);\n'


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    dev.add_second_administrator()
    return dev


def sees_ssn(dev):
    wait_for_edge(dev)
    return bool(SSN.search(dev.psql("DEVELOPER", "SELECT ssn FROM customers WHERE id = 1")))


def test_a_policy_change_needs_approval_and_shows_its_diff_and_plan(dev, chromium, tmp_path):
    assert not sees_ssn(dev)
    until("the statement in the lake", lambda: dev.lake("SELECT 1 FROM statements WHERE statement_text LIKE 'SELECT ssn%'"), 60, 0.5)
    (tmp_path / "own.cedar").write_text(UNMASK, encoding="utf-8")
    request = dev.requested("policy", "apply", tmp_path)
    change = show(dev, request, "DBA2")["change"]
    assert '+@id("dana-sees-all")' in change["diff"] and "newly unmasked" in change["plan"]
    assert "newly unmasked" in refusal(dev, "policy", "plan", "--request", request, token="DBA2")
    assert "their own change" in refusal(dev, "approvals", "approve", request, token="ADMIN")
    assert "there is no approval" in refusal(dev, "approvals", "show", request, token="DBA1")

    waiting = dev.spawn("apply", dev.binary, "policy", "apply", "--wait", tmp_path, WRIT_TOKEN=dev.env["WRIT_TOKEN_ADMIN"])
    until("the command to wait", lambda: request in (dev.work / "apply.log").read_text(encoding="utf-8"), 60)
    assert not sees_ssn(dev)
    page = open_console(dev, chromium, "DBA2")
    page.goto("/inbox")
    page.get_by_text("ada wants to change the policy").click()
    shows(page, '+@id("dana-sees-all")')
    page.get_by_role("button", name="Approve: allow this change").click()
    assert waiting.wait(60) == 0 and sees_ssn(dev)
    shows(page, "The change was made.")

    dev.approved("policy", "rollback")
    assert not sees_ssn(dev)
    assert writ_json(dev, "policy", "history", token="ADMIN")[-1]["approved_by"] == ["user:dboris"]


def test_unmasking_and_a_new_tag_need_approval(dev):
    dev.approved("databases", "classify", "shop", "public.customers.ssn", "--harmless")
    assert sees_ssn(dev)
    dev.approved("databases", "classify", "shop", "public.customers.ssn", "--set", "pii.national_id")
    assert not sees_ssn(dev)


def test_issuing_credentials_and_joining_guarded_groups_need_approval(dev):
    dev.writ("identities", "add", "service:ci", token="ADMIN")
    assert json.loads(dev.approved("identities", "password", "set", "service:ci", "--json").stdout)["password"]
    dev.approved("join-token", "edge", "--environment", "prod")
    dev.approved("identities", "groups", "service:ci", "admins")
    service = {"WRIT_TOKEN": dev.approved("token", "issue", "service:ci", "--for", "control-plane").stdout.strip()}
    unmask = ["databases", "classify", "shop", "public.customers.email", "--harmless"]
    assert "two administrators must approve" in dev.writ(*unmask, env=service, check=False).stderr

    denied = dev.requested("identities", "groups", "user:dana", "pii-readers")
    dev.writ("approvals", "deny", denied, "--reason", "use temporary access", token="DBA2")
    assert dev.requested("identities", "groups", "user:dana", "pii-readers") != denied


def test_no_part_of_a_manifest_is_applied_before_its_approval(dev, tmp_path):
    (tmp_path / "writ.yaml").write_text("groups:\n  analysts: [anna, newcomer]\n  on-call: [keeper]\n", encoding="utf-8")
    planned = writ_json(dev, "apply", "-f", tmp_path / "writ.yaml", "--dry-run", token="ADMIN")["changes"]
    refusal(dev, "apply", "-f", tmp_path / "writ.yaml", token="ADMIN")
    assert "newcomer" not in dev.writ("identities", "list", token="ADMIN").stdout
    assert [it["object"] for it in planned if it["needs_approval"]] == ["user:keeper, in on-call"]
    dev.approved("apply", "-f", tmp_path / "writ.yaml")
    assert {"user:newcomer", "user:keeper"} <= {it["id"] for it in writ_json(dev, "identities", "list", token="ADMIN")}


def test_an_approved_join_token_is_printed_while_the_next_awaits_approval(dev):
    command = "join-token", "edge", "lake", "--environment", "prod"
    approve(dev, dev.requested(*command), "DBA2")
    done = dev.writ(*command, token="ADMIN", check=False)
    assert done.stdout.count("writ-join") == 1 and "name only: lake" in done.stderr and "Too few" not in done.stderr, done


def test_observe_mode_needs_a_second_administrator(dev):
    dev.writ("identities", "add", "service:chat", token="ADMIN")
    requested = dev.writ("policy", "observe", "service:chat", "--reason", "a test", "--json", token="ADMIN", check=False)
    request = json.loads(requested.stdout)
    assert requested.returncode == 1
    assert request["status"] == "pending" and "another administrator" in refusal(dev, "approvals", "approve", request["id"], token="ADMIN")
    assert "admins" in refusal(dev, "approvals", "approve", request["id"], token="DBA1")
    approve(dev, request["id"], "DBA2")
    assert show(dev, request["id"])["access_ends_at"]


def test_adding_a_login_method_needs_approval_and_removing_it_does_not(dev):
    issuer, url = lambda: writ_json(dev, "environments", "list", token="ADMIN")[0]["oauth_issuer"], "https://id.example.org/realm"
    request = dev.requested("environments", "add", "prod", "--oauth-issuer", url, "--oauth-scope", "openid")
    assert "their own change" in refusal(dev, "approvals", "approve", request, token="ADMIN")
    assert url in str(show(dev, request, "DBA2")["change"]["values"]) and not issuer()
    approve(dev, request, "DBA2")
    assert issuer() == url
    dev.writ("environments", "add", "prod", token="ADMIN")
    assert not issuer()


def test_the_rule_outlasts_the_second_administrator_until_a_recovery(new_dev, chromium):
    dev, receiver = new_dev().start(), Receiver()
    dev.writ("channels", "add", "quiet", "--webhook", receiver.url, "--allow-private", "--event", "edge.silent", token="ADMIN")
    assert "rule is off" in dev.writ("cluster", "status", token="ADMIN").stdout
    dev.add_second_administrator()
    assert "rule is on" in dev.writ("doctor", token="ADMIN", check=False).stdout
    page = open_console(dev, chromium, "ADMIN")
    page.goto("/system")
    shows(page, "Two-administrator rule: On")
    dev.approved("cluster", "two-administrators", "off")
    dev.writ("cluster", "two-administrators", "on", token="ADMIN")

    dev.writ("identities", "disable", "user:dboris", token="ADMIN")
    change = "identities", "groups", "user:dana", "dba"
    assert dev.requested(*change) and dev.requested("cluster", "two-administrators", "off")
    assert "recover --single-administrator" in refusal(dev, *change, token="ADMIN")
    assert "fewer than two administrators" in dev.writ("doctor", token="ADMIN", check=False).stdout
    config = dev.work / "control-plane.toml"
    config.write_text(f'data_dir = "{dev.dir}/control-plane"\nlisten = "127.0.0.1:{dev.port_base}"\nhost_names = ["localhost"]\n')
    dev.writ("cluster", "recover", "--single-administrator", "--config", config)
    dev.writ(*change, token="ADMIN")
    until("the notification", lambda: "turned off by a recovery" in str(receiver.accepted()))
    assert {it["type"] for it in receiver.accepted()} == {"two_administrators.changed"}
