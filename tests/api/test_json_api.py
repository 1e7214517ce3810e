"""The JSON API, as curl, a generated client and schemathesis use it."""

import base64
import hashlib
import json
import os
import re
from concurrent.futures import ThreadPoolExecutor

import jsonschema
import psycopg
import pytest

from approvals.helpers import wait_for_edge
from sso.issuer import LoginIssuer
from testkit import tools
from testkit.paths import ROOT

from .calls import call, send

DOCUMENT = ROOT / "docs/reference/openapi.json"


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start()


@pytest.fixture(scope="module")
def programs():
    tools.debian("curl")
    return os.path.dirname(tools.venv("openapi", "schemathesis>=4,<5", "openapi-python-client"))


def check_schema(name, value):
    jsonschema.validate(value, {"$ref": f"#/components/schemas/{name}", "components": json.loads(DOCUMENT.read_text())["components"]})


def test_the_published_document_is_current(dev):
    served = call(dev, "GET /openapi.json", who=None)
    if os.environ.get("UPDATE_EXPECT"):
        DOCUMENT.write_text(json.dumps(served, indent=1) + "\n")
    assert served == json.loads(DOCUMENT.read_text()), "run this test with UPDATE_EXPECT=1, and then `cargo xtask docs`"


def test_the_guide_works_as_written(dev, programs):
    blocks = re.findall(r"```(sh|python)\n(.*?)```", (ROOT / "docs/guides/api.md").read_text(encoding="utf-8"), re.S)
    assert len(blocks) == 4
    for language, text in blocks:
        command = ["env", "-C", dev.work, *(["sh", "-e"] if language == "sh" else ["python"]), "-c", text]
        done = dev.run(command, PATH=f"{programs}:{dev.env['PATH']}")
        assert set(re.findall(r"WARNING (?:parsing GET )?(\S+)", done.stderr)) <= {"/approval-updates", "/events"}, done.stderr
    assert "crm" in dev.writ("databases", "list", token="ADMIN").stdout
    assert call(dev, "GET /whoami", who="DEVELOPER")["principal"]["temporary"][0]["group"] == "pii-readers"
    call(dev, "DELETE /databases/prod%2Fcrm")
    assert dev.writ("token", "print", token="DBA1").stdout.strip() == dev.env["WRIT_TOKEN_DBA1"]


def test_bad_requests_get_clear_errors_and_change_nothing(dev):
    add, user = "POST /principals", {"id": "user:mallory"}
    for status, detail, line, body, options in [
        (401, "send a token", add, user, {"who": None, "Cookie": f"authorization=Bearer {dev.env['WRIT_TOKEN_ADMIN']}"}),
        (403, "admins", add, user, {"who": "DEVELOPER"}),
        (403, "auditors", "GET /events", None, {"who": "DEVELOPER"}),
        (400, "grups", add, {**user, "grups": []}, {}),
        (400, "groups[0]: invalid type", add, {**user, "groups": [1]}, {}),
        (400, "JSON object", add, b"[", {}),
        (400, "JSON object", "PUT /principals/user:dana/groups", None, {}),
        (400, "differs from the path", "PUT /principals/user:dana/groups", user, {}),
        (400, "`disabled`", add + "?disabled=true", user, {}),
        (400, "takes no body", "DELETE /workload-rules/x", {"removeProvider": "sso"}, {}),
        (400, "page_token", "GET /principals?page_token=x", None, {}),
        (413, "131072", add, {**user, "display_name": "x" * 131_072}, {"who": "DEVELOPER"}),
        (415, "Content-Type", add, user, {"Content_Type": "text/plain"}),
        (404, "openapi.json", "GET /backup", None, {}),
        (405, "openapi.json", "DELETE /principals", None, {}),
        (404, "user:nobody", "POST /changes", {"changes": [{"command": {"add_principal": {"principal": user}}},
                                                          {"command": {"set_groups": {"id": "user:nobody"}}}]}, {}),
    ]:
        assert detail in call(dev, line, body, status, **options)["detail"]
    assert call(dev, add, user)["first_event"] > 0


def test_pages_neither_repeat_nor_skip_while_the_list_grows(dev):
    expected, seen, token = [it["id"] for it in call(dev, "GET /principals")["principals"]], [], ""
    while token or not seen:
        page = call(dev, f"GET /principals?page_size=2&page_token={token}")
        assert len(page["principals"]) in (1, 2)
        seen, token = seen + [it["id"] for it in page["principals"]], page["next_page_token"]
        call(dev, "POST /principals", {"id": f"agent:a{len(seen)}", "on_behalf_of": "user:dana"})
    assert seen == expected and len(seen) > 4


def test_an_idempotency_key_makes_one_change(dev):
    database = {**call(dev, "GET /databases")["databases"][0], "name": "twin", "tags": {letter: "x" for letter in "abcdefgh"}}
    with ThreadPoolExecutor(4) as threads:
        replies = list(threads.map(lambda _: call(dev, "POST /databases", database, Idempotency_Key="one"), range(8)))
    assert replies[0]["first_event"] > 0 and replies == replies[:1] * 8
    assert "idempotency key" in call(dev, "POST /databases", {**database, "port": 1}, 400, Idempotency_Key="one")["detail"]
    call(dev, "DELETE /databases/twin", status=400, Idempotency_Key="one")
    call(dev, "DELETE /databases/twin")
    call(dev, "POST /databases", database, Idempotency_Key="one")
    call(dev, "DELETE /databases/twin", status=404)

    # Another principal has its own keys.
    delegate = {"agent": "agent:copilot", "purpose": "a test", "valid_ms": 600_000}
    ids = [call(dev, "POST /delegations", delegate, who="DEVELOPER", Idempotency_Key=key)["delegation"]["id"] for key in ("one", "one", "two")]
    assert ids[0] == ids[1] != ids[2]


def test_federation_settings_are_added_listed_and_removed(dev):
    issuer = {"url": LoginIssuer(dev).url}
    listed = lambda: sorted(kind for it in call(dev, "GET /federation")["settings"] for kind in it)
    for principal in "service:ci", "user:lena":
        call(dev, "POST /principals", {"id": principal})
    for path, body in {
        "identity-providers": {"name": "sso", "issuer": issuer, "client_id": "writ"},
        "group-mappings": {"provider": "sso", "provider_group": "id:a/b", "group": "analysts"},
        "scim-tokens": {"provider": "sso", "sha256": base64.b64encode(hashlib.sha256(b"token").digest()).decode()},
        "workload-rules": {"name": "ci", "issuer": issuer, "audience": "jobs", "claims": {"sub": "job"}, "service": "service:ci"},
        "account-links": {"provider": "sso", "subject": "1001", "user": "user:lena"},
    }.items():
        call(dev, f"POST /{path}", body, 403, who="DEVELOPER")
        assert call(dev, f"POST /{path}", body)["first_event"] > 0
    assert listed() == ["mapping", "provider", "scim_token", "workload"]
    for path in "group-mappings/sso/id:a%2Fb/analysts", "scim-tokens/sso", "workload-rules/ci":
        call(dev, f"DELETE /{path}")
    assert listed() == ["provider"]
    call(dev, "DELETE /identity-providers/sso")
    assert listed() == []
    call(dev, "GET /trusts", status=404)


def test_the_guides_deployment_gives_a_token_after_approval_to_the_holder_of_its_key(dev):
    key, other_key = ({"run_key": base64.b64encode(os.urandom(16)).decode()} for _ in range(2))
    body = json.loads(re.search(r'```json\n\s*(\{"environment".*?)```', (ROOT / "docs/guides/api.md").read_text(encoding="utf-8"), re.S)[1])
    request = call(dev, "POST /deployments", body | key, who="DEVELOPER")["id"]
    run = lambda body, status=200: call(dev, f"POST /deployments/{request}/run", body, status, who="DEVELOPER")
    assert run(key)["token"] == ""
    call(dev, f"POST /approvals/{request}/votes", {"approve": True})
    run(other_key, 404)
    started = run(key)
    check_schema("RunDeploymentReply", started)
    wait_for_edge(dev)
    with psycopg.connect(dev.url("DEVELOPER"), password=started["token"]) as connection:
        connection.execute("DO $$ BEGIN CREATE TABLE deployed (a int); END $$")
    assert run(key | {"outcome": "the command succeeded"})["token"] == ""


def test_a_stream_follows_changes_until_its_token_is_revoked(dev):
    with send(dev, "GET /approval-updates", who="DBA2") as stream:
        assert stream.headers["Content-Type"] == "application/x-ndjson"
        lines = (json.loads(line) for line in stream if line.strip())
        held = dev.hold("DELETE FROM order_items")
        update = next(it for it in lines if it["id"] == held.id)
        check_schema("Approval", update)
        call(dev, f"POST /approvals/{held.id}/votes", {"approve": False, "reason": "not today"}, who="DBA2")
        assert "not today" in str(held.end())
        check_schema("Approval", call(dev, f"GET /approvals/{held.id}"))
        call(dev, f"DELETE /principals/{call(dev, 'GET /whoami', who='DBA2')['principal']['id']}/tokens")
        assert list(lines)[-1]["error"]["code"] == "unauthenticated"
    with send(dev, "GET /events?from=3&follow=false") as stream:
        events = [json.loads(line) for line in stream if line.strip()]
    assert [it["seq"] for it in events] == list(range(3, 3 + len(events)))
    check_schema("Event", events[0])


def test_the_api_does_not_bypass_the_second_administrator(new_dev):
    dev = new_dev().start()
    dev.add_second_administrator()
    change = "PUT /principals/user:dana/groups", {"groups": ["dba"]}
    groups = lambda: call(dev, "GET /whoami", who="DEVELOPER")["principal"]["groups"]
    waiting = call(dev, *change, 202, Idempotency_Key="k")
    check_schema("PendingChange", waiting)
    assert call(dev, *change, 202, Idempotency_Key="k") == waiting
    vote = f"POST /approvals/{waiting['approval']}/votes", {"approve": True}
    call(dev, *vote, 403)
    assert groups() == ["developers"]
    call(dev, *vote, who="DBA2")
    assert groups() == ["dba"]
    check_schema("Approval", call(dev, f"GET /approvals/{waiting['approval']}"))
    call(dev, *change, Idempotency_Key="k")


@pytest.mark.timeout(1800)
def test_schemathesis_finds_no_server_error_and_no_undocumented_response(new_dev, programs, pytestconfig):
    dev = new_dev().start()
    checks = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"
    command = ["env", "-C", dev.work, f"{programs}/schemathesis", "run", f"{dev.env['WRIT_API_URL']}/openapi.json", "--checks", checks,
               "--phases", "coverage,fuzzing", "--max-examples", "100", "--seed", str(pytestconfig.getoption("seed") or 1),
               "--header", f"Authorization: Bearer {dev.env['WRIT_TOKEN_ADMIN']}", "--suppress-health-check", "all", "--request-timeout", "120"]
    # Streams do not end. The operations that can end the token's rights run last.
    last = "rotate_keys|retire_keys|disable_principal|revoke_all_tokens|set_groups|review_access"
    dev.run([*command, "--exclude-operation-id-regex", f"stream_events|watch_approvals|{last}"], timeout=1500)
    call(dev, "GET /principals")
    dev.run([*command, "--include-operation-id-regex", last], timeout=600)
