"""`writ.yaml` declares column tags, services, agents, templates and the policy."""

import re

from approvals.helpers import approve, wait_for_edge, writ_json

TEMPLATE = "{name: retitle, database: shop, sql: UPDATE products SET title = $1, parameters: [title], max_rows: 200, runs_per_hour: 9, expires_in: 1d, groups: [developers]}"
POLICY = '// ``` ends a code block\n@id("no-batch") forbid (principal in Group::"batch", action == Action::"Export", resource);\n'
TITLE = "SELECT title FROM products WHERE id = 1"


def test_one_file_declares_the_rules_and_its_dry_run_needs_no_secrets(new_dev):
    dev = new_dev().start().use_main_login_only()
    manifest = f"""
environments:
  prod:
    databases:
      shop:
        {{owner: dba, host: 127.0.0.1, port: {dev.port_base + 4}, username: shop_app, tls: disable, no_roles: true, password_file: {dev.dir}/secrets/shop_app.password,
         columns: {{public.products.title: pii.name, public.customers.email: harmless}}}}
groups: {{batch: [nina, service:billing]}}
services: [billing, mailer]
agents: {{copilot: {{on_behalf_of: dana}}, helper: {{on_behalf_of: nina}}}}
policies: rules
templates: rules
channels: {{chat: {{slack: {{url_env: WRIT_SECRET_CHAT}}, allow_private: true}}}}
"""
    file, rules = dev.work / "writ.yaml", dev.work / "rules"
    rules.mkdir()
    (rules / "retitle.yaml").write_text(TEMPLATE)
    (rules / "batch.cedar").write_text(POLICY)

    def apply(text, *options, secret="http://127.0.0.1:9/"):
        file.write_text(text)
        done = dev.writ("apply", "-f", file, *options, token="ADMIN", check=False, env={"WRIT_SECRET_CHAT": secret})
        return done.stdout + done.stderr

    comment = apply(manifest, "--dry-run", "--format", "markdown", secret="")
    for part in ("### Changes to Writ", "\n````diff\n", "pii.email → harmless", "+ agent:helper, for user:nina", '\n+@id("no-batch")', "+ template retitle", "+ channel chat"):
        assert part in comment
    assert "set the environment variable WRIT_SECRET_CHAT" in apply(manifest, secret="")
    assert "products.title" in apply(manifest.replace("products.title", "products.titel"))
    assert "batch" in apply(manifest.replace("batch:", "other:")) and "cannot change" in apply(manifest.replace("of: dana", "of: nina"))
    assert "no-batch" not in dev.writ("policy", "show", token="ADMIN").stdout

    dev.add_second_administrator()
    waiting = apply(manifest)
    request = re.search(r"must approve request (apr-\w+)", waiting)[1]
    template = re.search(r"retitle.* waits for its own approval: writ approvals show (apr-\w+)", waiting)[1]
    (rules / "later.yaml").write_text(TEMPLATE.replace("retitle", "later").replace("products", "missing"))
    repeated = apply(manifest)
    assert request in repeated and "its own approval:" not in repeated and re.search("later.* was not proposed", repeated), repeated
    (rules / "later.yaml").unlink()
    assert all(it in dev.writ("approvals", "show", request, token="DBA2").stdout for it in ("no-batch", "unmask public.customers.email"))
    approve(dev, request, "DBA2")
    assert "no-batch" in dev.writ("policy", "show", token="ADMIN").stdout
    assert apply(manifest).startswith("No changes")
    approve(dev, template)
    assert re.match(r"\? channel chat\n.*0 to add, 0 to change", apply(manifest, "--dry-run", secret=""), re.S)
    wait_for_edge(dev)
    assert dev.psql("DEVELOPER", TITLE) != dev.direct(TITLE)
    (rules / "retitle.yaml").write_text(TEMPLATE.replace("200", "300"))
    assert "max_rows: 200 → 300" in apply(manifest, "--dry-run")

    dev.approved("databases", "classify", "shop", "public.products.stock", "--set", "pii.salary", "--reason", "by hand", token="DBA1")
    (rules / "retitle.yaml").unlink()
    smaller = manifest.replace(", mailer", "").replace(", public.customers.email: harmless", "")
    assert "would remove template retitle in shop, tag of public.customers.email in prod/shop, service:mailer;" in apply(smaller)
    assert "3 removed" in apply(smaller, "--prune")
    assert writ_json(dev, "templates", "list", token="ADMIN") == []
    assert "service:mailer stays disabled" in apply(manifest, "--dry-run")


def test_dry_runs_test_only_a_few_guesses_of_a_secret(new_dev):
    dev = new_dev().start()
    file = dev.work / "writ.yaml"
    file.write_text("channels: {chat: {slack: {url_env: WRIT_SECRET_CHAT}, allow_private: true}}")

    def apply(secret, *options):
        done = dev.writ("apply", "-f", file, *options, token="ADMIN", check=False, env={"WRIT_SECRET_CHAT": f"http://127.0.0.1:9/{secret}"})
        return done.stdout + done.stderr

    apply("stored")
    for guess in range(19):
        assert "1 to change" in apply(guess, "--dry-run")
    assert "more than 20 different secrets for channel chat" in apply("another", "--dry-run")
    assert "different secrets" in dev.writ("cluster", "events", "--json", token="ADMIN").stdout
    assert apply("stored", "--dry-run").startswith("No changes"), "control"
