"""One administrator gains no access by an indirect route, and the second one sees what an approval covers (C7, C9)."""

import json
import re
import time

import pytest

from api.calls import call
from approvals.helpers import approve, refusal, show, wait_for_edge, writ_json
from console.browsing import open_console, shows
from console.receivers import Receiver
from sso.issuer import TokenIssuer, signed
from sso.people import Employee, Machine, events, logged_in
from sso.provisioning import principal, provision, scim
from testkit import tools
from testkit.dev import SSN, until

POLICY = """
@id("no-customers") forbid (principal in Group::"interns", action == Action::"Read", resource == Table::"shop/public/customers");
@id("cfo-sees-all") permit (principal == User::"cfo", action == Action::"Unmasked", resource);
@id("support-reads") permit (principal in Group::"support", action in [Action::"Connect", Action::"Read"], resource);
@id("capped") @max_rows("10") permit (principal in Group::"capped", action == Action::"WithoutApproval", resource);
@id("may-request") @approvers("dba") @max_duration("8h")
permit (principal in Group::"support", action == Action::"RequestAccess", resource == Group::"refunders");
@id("refunders-write") permit (principal in Group::"refunders", action == Action::"Write", resource);
@id("by-tag") permit (principal, action == Action::"Unmasked", resource) when { principal.groups.contains(resource.tag) };
"""
READ_SSN = "SELECT ssn FROM customers WHERE id = 1"


@pytest.fixture(scope="module")
def dev(new_dev):
    """An instance with the rule on. Ada issued `early_invitation` for Carol while it was still off."""
    tools.nodejs()
    dev = new_dev().start("--oidc")
    dev.direct("CREATE TABLE memos AS SELECT n AS id, 'the parcel waits on shelf ' || n AS remark FROM generate_series(1, 3000) n", "ANALYZE memos")
    dev.apply_policy(POLICY)
    dev.writ("identities", "add", "user:carol", "--group", "developers", token="ADMIN")
    dev.early_invitation = writ_json(dev, "identities", "invite", "user:carol", token="ADMIN")
    dev.add_second_administrator()
    return dev


def groups(dev, user):
    return principal(dev, user.id)["groups"]


def query(user, sql):
    """Returns the result or the error of a statement, under the newest configuration."""
    wait_for_edge(user.dev)
    done = user.writ("connect", "shop", "--", "-XAtv", "VERBOSITY=verbose", "-c", sql, check=False)
    return done.stdout + done.stderr


def scim_group(dev, name, *user_paths):
    members = [{"value": path.split("/")[-1]} for path in user_paths]
    return "/Groups/" + scim(dev, "POST", "/Groups", {"displayName": name, "members": members})["id"]


def set_database(name, host, *options):
    return "databases", "add", name, "--environment", "prod", "--owner", "dba", "--host", host, "--username", "app", *options


def add_workload(name, issuer):
    return "identity-providers", "add-workload", name, "--issuer", issuer.url, "--audience", "writ", "--claim", "sub=job", "--service", f"service:{name}"


# ---- groups --------------------------------------------------------------------------------------------------------

def test_removing_a_mapping_to_a_restricted_group_needs_approval(dev):
    for group in "interns", "analysts":
        dev.approved("identity-providers", "map", "sample", "Interns", group)
    intern, read = logged_in(dev, "Engineering", "Interns"), "SELECT id FROM customers WHERE id = 1"
    dev.writ("identity-providers", "unmap", "sample", "Interns", "analysts", token="ADMIN")
    dev.requested("identity-providers", "remove", "sample")
    request = dev.requested("identity-providers", "unmap", "sample", "Interns", "interns")
    assert groups(dev, intern) == ["developers", "interns"] and "no-customers" in query(intern, read)
    approve(dev, request, "DBA2")
    assert query(intern, read) == "1\n"


@pytest.mark.parametrize("before, after, sql, success", [
    (["capped"], [], "SELECT id FROM orders ORDER BY id LIMIT 100", r"\n100\n$"),
    ([], ["refunders"], "UPDATE products SET stock = stock WHERE id = 1", "^UPDATE 1"),
    ([], ["pii.national_id"], READ_SSN, SSN),
], ids=["row limit", "requestable", "indirect rule"])
def test_a_group_change_needs_approval_however_the_policy_uses_the_group(dev, before, after, sql, success):
    user = logged_in(dev)
    dev.approved("identities", "groups", user.id, "support", *before)
    request = dev.requested("identities", "groups", user.id, "support", *after)
    assert not re.search(success, query(user, sql))
    approve(dev, request, "DBA2")
    assert re.search(success, query(user, sql))


def test_joining_a_group_with_a_lake_scope_or_database_role_needs_approval(dev):
    dev.approved(*set_database("owned", "db.invalid", "--role", "group:owners=owner"))
    user = logged_in(dev)
    dev.writ("identities", "groups", user.id, "analysts", token="ADMIN")
    for group in "auditors-prod", "owners":
        dev.requested("identities", "groups", user.id, group)
    assert groups(dev, user) == ["analysts"]
    dev.writ("databases", "remove", "owned", token="ADMIN")


def test_changing_open_groups_by_command_or_manifest_needs_approval(dev, tmp_path):
    rule, user = ("cluster", "two-administrators"), logged_in(dev)
    open_groups = lambda: writ_json(dev, *rule, token="ADMIN")["open_groups"]
    assert open_groups() == ["analysts", "developers"]
    assert "cannot be" in refusal(dev, *rule, "--open-groups", "dba", token="ADMIN")
    request = dev.requested(*rule, "--open-groups", "analysts,developers,testers")
    dev.requested("identities", "groups", user.id, "testers")
    approve(dev, request, "DBA2")
    dev.writ("identities", "groups", user.id, "testers", token="ADMIN")

    (file := tmp_path / "writ.yaml").write_text("two_administrators: {open_groups: [developers, analysts]}\n")
    dev.approved("apply", "-f", file)
    assert open_groups() == ["analysts", "developers"] and dev.writ("apply", "-f", file, token="ADMIN").stdout.startswith("No changes")
    dev.requested("identities", "groups", user.id, "--none")


def test_enabling_a_user_needs_approval_even_if_the_user_has_no_groups(dev):
    mallory = logged_in(dev, "Platform")
    dev.writ("identities", "disable", mallory.id, token="DBA2")
    dev.approved("identities", "groups", mallory.id, "--none")
    request = dev.requested("identities", "enable", mallory.id)
    assert "groups that their provider grants" in show(dev, request, "DBA2")["summary"]
    assert "disabled" in mallory.log_in(check=False).stdout
    approve(dev, request, "DBA2")
    mallory.log_in()
    assert groups(dev, mallory) == ["admins"]


# ---- SCIM ----------------------------------------------------------------------------------------------------------

def test_the_scim_token_does_not_make_its_holder_a_second_administrator(dev):
    alias, request = Employee(dev, []), dev.requested("identities", "add", "user:friend", "--group", "dba")
    scim_group(dev, "Platform", provision(dev, alias, userName="backup-bot"), provision(dev, colleague := Employee(dev, ["Platform"])))
    assert "You are user:backup-bot" in alias.log_in().stdout
    assert principal(dev, "user:backup-bot")["groups"] == []
    assert alias.writ("approvals", "approve", request, check=False).returncode == 1
    promotion = dev.requested("identities", "groups", "user:backup-bot", "admins")
    assert f"logs in with the account of {alias.id.removeprefix('user:')}" in show(dev, promotion, "DBA2")["summary"]
    colleague.log_in()
    colleague.writ("approvals", "approve", request)


def test_a_guarded_membership_from_scim_needs_an_approval_or_matching_claims(dev):
    users = by_approval, by_claims = Employee(dev, []), Employee(dev, ["Database Team"])
    paths = [provision(dev, user) for user in users]
    scim_group(dev, "Analytics", *paths)
    guarded = scim_group(dev, "Database Team", *paths)
    by_approval.log_in()
    assert [groups(dev, user) for user in users] == [["analysts"]] * 2
    assert f"only SCIM lists {by_approval.id} in dba" in dev.writ("identities", "list", token="ADMIN").stderr
    dev.approved("identities", "groups", by_approval.id, "analysts", "dba")
    for user in users:
        user.log_in()
        assert groups(dev, user) == ["analysts", "dba"]
    scim(dev, "DELETE", guarded)
    assert [groups(dev, user) for user in users] == [["analysts"]] * 2


# ---- credentials ---------------------------------------------------------------------------------------------------

def test_an_invitation_needs_approval_and_is_issued_once_to_its_author(dev):
    invite, machine = ("identities", "invite", "user:cfo"), Machine(dev)
    dev.writ("identities", "add", "user:cfo", "--group", "developers", token="ADMIN")
    request = dev.requested(*invite)
    assert "their own change" in refusal(dev, "approvals", "approve", request, token="ADMIN")
    approve(dev, request, "DBA2")
    assert dev.requested(*invite, token="DBA2") != request
    machine.writ("login", "--invitation", writ_json(dev, *invite, token="ADMIN")["invitation"])
    assert SSN.search(query(machine, READ_SSN))
    assert dev.requested(*invite) != request


def test_a_request_names_the_administrator_who_may_hold_the_users_login_key(dev):
    summary = lambda user: show(dev, dev.requested("identities", "groups", user, "pii-readers"), "DBA2")["summary"]
    Machine(dev).writ("login", "--invitation", dev.early_invitation["invitation"])
    assert f"user:ada had the invitation {dev.early_invitation['name']}" in summary("user:carol")
    dev.writ("identities", "add", "user:otto", token="ADMIN")
    (otto := Machine(dev)).writ("login", "--invitation", dev.approved("identities", "invite", "user:otto").stdout.strip())
    assert "user:ada had the invitation" in summary("user:otto")
    dev.writ("identities", "confirm", "user:otto", "--fingerprint", json.loads(otto.writ("whoami", "--json").stdout)["key_fingerprint"], token="DBA2")
    assert "invitation" not in summary("user:otto")


def test_a_join_token_for_a_lake_needs_approval(dev):
    [lake] = [re.search(r'"name":\s*"([^"]+)"', it)[1] for it in events(dev, "node_enrolled") if '"lake"' in it]
    for options in [], ["--replace", lake]:
        assert dev.approved("join-token", "lake", *options).stdout.strip()


def test_the_author_of_a_workload_rule_cannot_approve_the_workloads_statement(dev):
    author, issuer = logged_in(dev, "Platform", "Database Team"), TokenIssuer(dev)
    author.writ("identities", "add", "service:deploy", "--group", "developers")
    dev.approved(*add_workload("deploy", issuer), token=None, env=author.env)
    wait_for_edge(dev)
    job = Machine(dev, WRIT_WORKLOAD_TOKEN=signed(issuer.key, {"iss": issuer.url, "aud": "writ", "sub": "job", "exp": int(time.time()) + 600}))
    process, log, request = job.start("connect", "shop", "--", "-Xc", "ALTER TABLE products DROP title", until_output=r"apr-\w+")
    assert show(dev, request[0])["credential_holders"] == [f"{author.id} wrote the workload rule deploy of service:deploy"]
    assert "one person has held" in author.writ("approvals", "approve", request[0], check=False).stderr
    approve(dev, request[0])
    assert process.wait(60) == 0, log.read_text()


def test_a_services_token_ends_when_its_issuer_leaves_admins(dev):
    leaver, issue = logged_in(dev, "Platform"), ("token", "issue", "service:robot", "--for", "control-plane")
    dev.approved("identities", "add", "service:robot", "--group", "admins")
    tokens = [it.stdout.strip() for it in (dev.approved(*issue, token=None, env=leaver.env), dev.approved(*issue))]
    accepted = lambda: [dev.writ("whoami", env={"WRIT_TOKEN": it}, check=False).returncode == 0 for it in tokens]
    assert accepted() == [True, True]
    dev.approved("identities", "groups", leaver.id, "--none")
    assert accepted() == [False, True]


def test_disabling_an_administrator_lists_the_credentials_to_replace(dev):
    leaver, colleague, issuer = logged_in(dev, "Platform"), logged_in(dev, "Platform"), TokenIssuer(dev, ["authorization", "token"])
    leaver.writ("identities", "add", "service:batch")
    dev.approved("identity-providers", "add", "branch", "--issuer", issuer.url, "--client-id", "writ")
    for command in ("identities", "password", "set", "service:batch"), add_workload("batch", issuer), ("identity-providers", "scim-token", "branch"):
        dev.approved(*command, token=None, env=leaver.env)
    assert writ_json(dev, "identities", "disable", colleague.id, token="ADMIN")["left_to_do"] == []
    done = dev.writ("identities", "disable", leaver.id, token="ADMIN")
    for remedy in "password set service:batch", "remove-workload batch", "scim-token branch":
        assert remedy in done.stdout + done.stderr
    dev.writ("identity-providers", "remove", "branch", token="ADMIN")


# ---- detection -----------------------------------------------------------------------------------------------------

def test_one_administrator_cannot_silence_a_channel(dev):
    receiver, responder = Receiver(), logged_in(dev, "Platform")
    add = "channels", "add", "security", "--webhook", receiver.url, "--allow-private"
    dev.approved(*add)
    dev.approved("identities", "groups", responder.id, "admins", "on-call")
    dev.requested(*add, "--replace", "--event", "edge.silent")
    removal = dev.requested("channels", "remove", "security")
    responder.writ("access", "request", "--emergency", "--group", "pii-readers", "--for", "1m", "--reason", "a test")
    dev.writ("identities", "disable", responder.id, token="ADMIN")
    for text in "remove the channel security", "access.emergency", f"ended the logins of the administrator {responder.id}":
        until(text, lambda: text in str(receiver.accepted()))
    approve(dev, removal, "DBA2")
    assert writ_json(dev, "channels", "list", token="ADMIN") == []


def test_only_its_author_reads_a_webhooks_secret_and_a_new_url_is_pointed_out(dev):
    tools.importable("notifications", "standardwebhooks", "slack-sdk", "aiosmtpd")
    from standardwebhooks import Webhook

    receiver, read = Receiver(), ("channels", "secret", "pager")
    add = lambda path: ("channels", "add", "pager", "--webhook", receiver.url + path, "--allow-private", "--event", "audit.gap", "--replace")
    shown = lambda request: dev.writ("approvals", "show", request, token="DBA2").stdout
    waiting = dev.writ(*add("/first"), token="ADMIN", check=False)
    request = dev.requested(*add("/first"))
    assert request in waiting.stderr and "writ channels secret pager" in waiting.stderr
    assert "whsec_" not in waiting.stdout + waiting.stderr + shown(request) + refusal(dev, *read, token="ADMIN")
    approve(dev, request, "DBA2")
    secret = writ_json(dev, *read, token="ADMIN")["secret"]
    assert "no signing secret that Writ issued to you" in refusal(dev, *read, token="DBA2")
    dev.writ("channels", "test", "pager", token="ADMIN")
    Webhook(secret).verify(receiver.requests[-1]["body"], receiver.requests[-1]["headers"])

    same_url, new_url = dev.requested(*add("/first")), dev.requested(*add("/second"))
    assert "a different URL" not in shown(same_url)
    assert "a different URL" in shown(new_url) and "/second" not in shown(new_url)
    assert writ_json(dev, *read, token="ADMIN")["secret"] == secret
    approve(dev, new_url, "DBA2")
    secrets = {secret, writ_json(dev, *read, token="ADMIN")["secret"]}
    dev.approved(*add("/third"))
    secrets.add(writ_json(dev, *read, token="ADMIN")["secret"])
    dev.approved("channels", "remove", "pager")
    assert len(secrets) == 3, "each replacement has a new secret, even while an outdated request is open"


def test_a_tag_that_would_end_a_columns_screening_needs_approval(dev):
    reader, card, classify = logged_in(dev), "4111 1111 1111 1111", ("databases", "classify", "shop")
    dev.approved("identities", "groups", reader.id, "developers", "pii-readers")
    until("the scan", lambda: re.search(r"memos.remark\s+harmless", dev.writ(*classify, "--all", token="ADMIN").stdout), interval=0.5)
    dev.direct(f"INSERT INTO memos VALUES (0, 'refund to {card} please')")
    request = dev.requested(*classify, "public.memos.remark", "--set", "pii.name", token="DBA1")
    screened = query(reader, read := "SELECT remark FROM memos WHERE id = 0")
    assert "refund to" in screened and card not in screened
    approve(dev, request, "DBA2")
    assert card in query(reader, read)


# ---- requests ------------------------------------------------------------------------------------------------------

def test_administrators_see_the_old_and_new_values_and_auditors_do_not(dev, chromium):
    dev.approved(*set_database("crm", "db-1.invalid", "--role", "*=reader"))
    request = dev.requested(*set_database("crm", "db-2.invalid", "--role", "user:ada=crm_owner", "--role", "*=reader"))

    def views(who):
        page = open_console(dev, chromium, who)
        page.goto(f"/approvals/{request}")
        shows(page, "change the database prod/crm")
        return [page.text_content("body"), dev.writ("approvals", "show", request, token=who).stdout]

    for text in views("DBA2"):
        assert "- host: db-1.invalid" in text and "+ host: db-2.invalid" in text and re.search(r"\+ roles.*ada.*crm_owner", text)
    for_auditors = [*views("AUDITOR"), str(show(dev, request, "AUDITOR"))]
    approve(dev, request, "DBA2")
    dev.writ("databases", "remove", "crm", token="ADMIN")
    in_lake = lambda: str(dev.lake("SELECT kind, payload FROM control_events WHERE payload LIKE '%crm%'"))
    until("the events in the lake", lambda: "database_removed" in in_lake(), interval=0.5)
    for text in *for_auditors, in_lake(), dev.writ("cluster", "events", "--json", token="AUDITOR").stdout:
        assert "change the database prod/crm" in text and not re.findall(r"db-\d\.invalid|crm_owner", text)


def test_draining_an_edge_is_immediate_and_resuming_it_needs_approval(dev):
    accepts = lambda: dev.psql("DEVELOPER", "SELECT 1", check=False).returncode == 0
    dev.writ("edges", "drain", "edge-1", token="ADMIN")
    until("the drain", lambda: not accepts())
    request = dev.requested("edges", "resume", "edge-1")
    assert "let the edge edge-1 accept sessions again" in show(dev, request, "DBA2")["summary"]
    assert events(dev, "edge_resumed") == [] and not accepts()
    approve(dev, request, "DBA2")
    until("new sessions", accepts)


def test_a_second_drain_outdates_a_request_to_resume(dev):
    dev.writ("edges", "drain", "edge-1", token="ADMIN")
    request = dev.requested("edges", "resume", "edge-1")
    dev.writ("edges", "drain", "edge-1", token="DBA2")
    assert "its objects have changed" in refusal(dev, "approvals", "approve", request, token="DBA2")
    dev.approved("edges", "resume", "edge-1")
    until("new sessions", lambda: dev.psql("DEVELOPER", "SELECT 1", check=False).returncode == 0)


def test_a_retry_after_the_approval_does_not_repeat_the_change(dev):
    dev.writ("identities", "add", "user:retried", token="ADMIN")
    promote = lambda status, key: call(dev, "PUT /principals/user:retried/groups", {"groups": ["dba"]}, status, Idempotency_Key=key)
    request = promote(202, "approved")["approval"]
    assert promote(202, "joined")["approval"] == request
    approve(dev, request, "DBA2")
    promote(200, "approved")
    promote(200, "changed-nothing")
    dev.approved("identities", "groups", "user:retried", "--none")
    requests = events(dev, "approval_requested")
    for key in "approved", "joined", "changed-nothing":
        promote(200, key)
    assert principal(dev, "user:retried")["groups"] == [] and events(dev, "approval_requested") == requests
    promote(202, "another")


def test_a_retry_after_a_denial_makes_no_new_request(dev):
    add = lambda status, key: call(dev, "POST /principals", {"id": "user:denied", "groups": ["dba"]}, status, Idempotency_Key=key)
    request = add(202, "denied")["approval"]
    dev.writ("approvals", "deny", request, "--reason", "a test", token="DBA2")
    assert f"{request}, which has ended" in add(409, "denied")["detail"]
    assert add(202, "after-denial")["approval"] != request


def test_a_retry_collects_an_approved_secret_and_issues_no_second_one(dev):
    dev.writ("identities", "add", "user:invited", token="ADMIN")
    invite = lambda status, key: call(dev, "POST /invitations", {"principal": "user:invited"}, status, Idempotency_Key=key)
    waiting = invite(202, "secret")
    assert invite(202, "secret") == waiting
    approve(dev, waiting["approval"], "DBA2")
    invitation = invite(200, "secret")["invitation"]
    assert invite(200, "secret")["invitation"] == invitation
    Machine(dev).writ("login", "--invitation", invitation)
    assert invite(202, "second-secret")["approval"] != waiting["approval"]


def test_a_request_cannot_be_approved_after_its_object_has_changed(dev):
    dev.approved(*set_database("erp", "old.invalid"))
    first, second = (dev.requested(*set_database("erp", host)) for host in ("first.invalid", "second.invalid"))
    dev.writ("identities", "add", "user:unrelated", token="ADMIN")
    approve(dev, first, "DBA2")
    assert re.search("its objects have changed.*prod/erp", refusal(dev, "approvals", "approve", second, token="DBA2"))
    assert "first.invalid" in str(writ_json(dev, "databases", "list", token="ADMIN")) and show(dev, second, "DBA2")["votes"] == []
    dev.writ("approvals", "deny", second, "--reason", "outdated", token="DBA2")
    dev.writ("databases", "remove", "erp", token="ADMIN")


def test_a_file_with_a_new_provider_and_its_mappings_needs_one_approval(dev, tmp_path):
    (file := tmp_path / "writ.yaml").write_text(f"""
identity_providers:
  sample:
    {{issuer: "{dev.env['WRIT_OIDC_ISSUER']}", client_id: writ,
     groups: {{developers: [Engineering], admins: [Platform], dba: [Database Team], auditors: [Compliance], analysts: [Analytics]}}}}
  partner:
    {{issuer: "{TokenIssuer(dev, ['authorization', 'token']).url}", client_id: writ, client_secret_env: WRIT_SECRET_CLIENT,
     groups: {{developers: [Builders], dba: [Keepers]}}}}
""")
    apply, secret = ("apply", "-f", file, "--prune"), {"WRIT_SECRET_CLIENT": "hunter2-secret"}
    listed = lambda: dev.writ("identity-providers", "list", token="ADMIN").stdout
    request = dev.requested(*apply, env=secret)
    assert dev.requested(*apply, env=secret) == request != dev.requested(*apply, env={"WRIT_SECRET_CLIENT": "another"})
    shown = dev.writ("approvals", "show", request, token="DBA2").stdout
    assert "client_secret: encrypted" in shown and "Keepers" in shown and "partner" not in listed()
    approve(dev, request, "DBA2")
    assert "Builders" in listed() and "Keepers" in listed()
    assert dev.writ(*apply, token="ADMIN", env=secret).stdout.startswith("No changes")
    assert "hunter2" not in shown + dev.writ("cluster", "events", "--json", token="ADMIN").stdout
    dev.approved("identity-providers", "remove", "partner")


def test_with_step_up_the_approver_of_a_change_must_log_in_again(dev):
    approver, step_up = logged_in(dev, "Platform"), ("cluster", "two-administrators", "--step-up")

    def wait_for_next_second():
        """Orders a login and a request, because `auth_time` has whole seconds."""
        now = int(time.time())
        until("the next second", lambda: int(time.time()) > now)

    for change in (*step_up, "true"), ("identities", "add", "user:fresh", "--group", "dba"), (*step_up, "false"):
        wait_for_next_second()
        request = dev.requested(*change)
        assert "requires single sign-on" in refusal(dev, "approvals", "approve", request, token="DBA2")
        assert "writ login --fresh" in approver.writ("approvals", "approve", request, check=False).stderr
        wait_for_next_second()
        approver.log_in()
        approver.writ("approvals", "approve", request)
    dev.approved("identities", "groups", "user:fresh", "--none")


def test_a_restart_of_writ_dev_makes_no_requests(dev):
    dev.requested("identities", "add", "user:early", "--group", "dba")
    before = events(dev, "approval_requested")
    dev.stop()
    dev.start("--oidc")
    assert events(dev, "approval_requested") == before
    dev.approved("identities", "add", "user:early", "--group", "dba")
    assert events(dev, "approval_requested") == before != [], "the rule and the open request survive"
