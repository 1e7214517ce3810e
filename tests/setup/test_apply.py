"""`writ apply`, equal database names in two environments, and the database checks of `writ doctor`."""

import json
import urllib.parse

import pytest

from testkit import tools
from testkit.dev import until


@pytest.fixture(scope="module")
def dev(new_dev):
    tools.nodejs()
    return new_dev().start("--oidc")


def apply(machine, text, options=""):
    machine.write("writ.yaml", text)
    return machine.run(f"writ apply {options}")


def last_event(machine):
    return json.loads(machine.run("writ cluster status --json").stdout)["last_event"]


def test_apply_is_atomic_and_idempotent_and_removes_only_with_prune(site, dev):
    machine = site("cp1")
    machine.output("writ init control-plane --host cp1.example.org")
    machine.env.update(WRIT_SECRET_CLIENT="first", WRIT_SECRET_HOOK="c2VjcmV0" * 5)
    manifest = f"""
environments:
  prod:
    databases:
      acme: {{owner: dba, host: one.invalid, username: app, password_file: acme}}
  staging:
    when_stale: go-on
    databases:
      acme: {{owner: dba, host: two.invalid, username: app, pooling: transaction, tags: {{tier: 2}}}}
groups:
  oncall: [dora, service:pager]
identity_providers:
  company: {{issuer: "{dev.env['WRIT_OIDC_ISSUER']}", client_id: writ, client_secret_env: WRIT_SECRET_CLIENT, groups: {{developers: [eng]}}}}
channels:
  hook: {{webhook: {{url: "http://127.0.0.1:9/", secret_env: WRIT_SECRET_HOOK}}, allow_private: true, environments: [staging], groups: [oncall]}}
"""
    start = last_event(machine)
    assert "9 to add, 0 to change, 0 to remove" in apply(machine, manifest, "--dry-run").stdout
    # The control plane refuses the last step.
    assert "channel hook: there is no environment `stagin`" in apply(machine, manifest.replace("[staging]", "[stagin]")).stderr
    assert "line 7: unknown key `when_stal`; did you mean `when_stale`?" in apply(machine, manifest.replace("when_stale", "when_stal")).stderr
    assert last_event(machine) == start

    assert "Applied: 9 added" in apply(machine, manifest).stdout
    applied = last_event(machine)
    assert apply(machine, manifest).stdout.startswith("No changes")

    def protection():
        return {it["name"]: it["protected"] for it in json.loads(machine.output("writ environments list --json"))}

    assert protection() == {"prod": True, "staging": True}
    manifest = manifest.replace("when_stale: go-on", "when_stale: go-on\n    protected: false")
    assert "protected: true → false" in apply(machine, manifest).stdout
    assert protection() == {"prod": True, "staging": False}
    assert "declared unprotected: staging" in machine.run("writ doctor").stdout
    applied = last_event(machine)

    without_roles = apply(machine, manifest.replace("password_file: acme", "password_file: acme, no_roles: true"))
    assert without_roles.returncode == 1 and "would remove the limited roles of database prod/acme" in without_roles.stderr

    smaller = manifest.replace("one.invalid", "three.invalid").replace("dora, ", "")
    refused = apply(machine, smaller)
    assert refused.returncode == 1 and "would remove user:dora from oncall" in refused.stderr and "--prune" in refused.stderr
    assert 'host: "one.invalid" → "three.invalid"' in refused.stdout
    assert last_event(machine) == applied

    machine.env["WRIT_SECRET_CLIENT"] = "second"
    changed = apply(machine, smaller, "--prune").stdout
    assert "~ identity provider company" in changed and "channel" not in changed and "0 added, 2 changed, 1 removed" in changed
    assert "5 removed" in apply(machine, "{environments: {prod: }, channels: {}, identity_providers: {}, groups: {oncall: []}}", "--prune").stdout
    assert machine.output("writ databases list --json") == "[]"


def test_same_named_databases_in_different_environments_are_independent(site, dev):
    first, second = site("writ"), site("edge2")
    password = site.password + "\n"
    first.output("writ init --host writ.example.org --credential shop", input=password)
    database = "{host: db.example.org, port: 5432, tls: disable, dbname: shop, username: shop_app, password_file: shop, owner: %s}"
    manifest = f"""
environments:
  prod: {{databases: {{acme: {database % "dba"}}}}}
  staging: {{databases: {{acme: {database % "testers, role_prefix: acme_staging"}}}}}
groups: {{developers: [dana, tess], testers: [tess]}}
"""
    invitations = json.loads(apply(first, manifest, "--invite --json").stdout)["invitations"]
    second.output(f"writ join {first.output('writ join-token edge --environment staging')} --host edge2.example.org --credential shop", input=password)
    dana, tess = site("dana"), site("tess")
    dana.output(f"writ join {invitations['user:dana']}")
    tess.output(f"writ join {invitations['user:tess']}")
    assert "use prod/acme or staging/acme" in dana.run("writ connect acme").stderr

    def email(environment):
        return dana.run(f"writ connect {environment}/acme -- -XAtc 'SELECT id, email FROM customers WHERE id = 1'").stdout.strip()

    until("both to be classified", lambda: email("prod") == email("staging") == "1|***@***.***", 90, 0.5)
    first.output("writ databases classify staging/acme public.customers.email --harmless")
    until("the override", lambda: "example" in email("staging"))
    assert email("prod") == "1|***@***.***"

    # Tess owns only the database in staging.
    query = f"audit sql --json --lake {first.host}:7403 \"SELECT DISTINCT environment FROM statements WHERE actor_user = 'user:dana'\""
    until("both environments' records", lambda: len(json.loads(first.output(f"writ {query}"))) == 2, 30, 0.5)
    assert json.loads(tess.output(f"writ {query}")) == [{"environment": "staging"}]

    first.output("writ databases remove prod/acme")
    assert "example" in dana.output("writ connect acme -- -XAtc 'SELECT email FROM customers WHERE id = 1'")


def test_doctor_checks_the_database_roles(dev):
    def problems():
        found = json.loads(dev.writ("doctor", "--json", token="ADMIN", check=False).stdout)
        return {finding["check"]: finding for finding in found if finding["status"] != "ok"}

    assert "CREATEROLE" in problems()["database role"]["message"]
    dev.as_superuser("ALTER ROLE shop_app NOCREATEROLE")
    assert "the role does not exist" in problems()["limited roles"]["message"], "pii-readers would be refused"
    dev.writ("databases", "harden", "shop", "--apply", "--admin-username", "postgres", token="ADMIN", input=dev.superuser_password())
    until("the sample to be healthy", lambda: problems().keys() == {"control plane", "backup"}, 30, 0.5)
    direct = urllib.parse.urlsplit(dev.env["WRIT_DIRECT_URL"])
    superuser = f"postgresql://postgres:{(dev.dir / 'secrets/postgres.password').read_text()}@{direct.hostname}:{direct.port}/shop"
    # The edge would revoke a grant to the role itself before the check.
    dev.run(["psql", superuser, "-Xc", "ALTER ROLE shop_app SUPERUSER; GRANT SELECT (ssn) ON customers TO PUBLIC"])
    found = until("the edge to see the grant", lambda: "limited roles" in (seen := problems()) and seen, 30, 0.5)
    assert 'ALTER ROLE "shop_app" NOSUPERUSER' in found["database role"]["fix"]
    assert "ssn" in found["limited roles"]["message"]
    assert dev.writ("doctor", token="ADMIN", check=False).returncode == 1
