"""An inviter counts as a holder of the invited account until the key is confirmed (C7)."""

import json

from approvals.helpers import writ_json
from evidence.test_correct_use import export, now
from sso.people import Machine, logged_in
from testkit import tools


def join(dev, invitation):
    """Returns a new machine that has accepted `invitation`, and the fingerprint of its key."""
    machine = Machine(dev)
    assert "this key is unconfirmed" in machine.writ("login", "--invitation", invitation.stdout.strip()).stderr
    return machine, whoami(machine)["key_fingerprint"]


def whoami(machine):
    return json.loads(machine.writ("whoami", "--json").stdout)


def is_rule_on(dev):
    return writ_json(dev, "cluster", "two-administrators", token="ADMIN")["two_administrators"]


def test_keys_are_confirmed_on_the_machine_and_then_by_another_administrator(new_dev):
    dev, begin = new_dev().start(), now()
    for user, group in ("user:bob", "admins"), ("user:dora", "dba"):
        dev.writ("identities", "add", user, "--group", group, token="ADMIN")
    bob, fingerprint = join(dev, dev.writ("identities", "invite", "user:bob", token="ADMIN"))
    assert [it["id"] for it in writ_json(dev, "identities", "list", token="ADMIN") if it["login_key"] == "unconfirmed"] == ["user:bob"]
    assert "a login key of user:bob is unconfirmed" in dev.writ("doctor", token="ADMIN", check=False).stdout

    confirm = ("identities", "confirm", "user:bob", "--fingerprint", fingerprint)
    assert "--local" in dev.writ(*confirm, token="ADMIN", check=False).stderr and "--local" in bob.writ(*confirm, check=False).stderr
    assert not is_rule_on(dev)
    dev.confirm_key_locally(bob.env)
    assert is_rule_on(dev) and whoami(bob)["key_status"] == "confirmed"

    invite = ("identities", "invite", "user:dora")
    bob.writ("approvals", "approve", dev.requested(*invite))
    dora, fingerprint = join(dev, dev.writ(*invite, token="ADMIN"))
    assert "user:bob" in dev.confirm_key_locally(dora.env, check=False).stderr
    wrong = bob.writ("identities", "confirm", "user:dora", "--fingerprint", whoami(bob)["key_fingerprint"], check=False)
    assert "no login key with that fingerprint" in wrong.stderr and fingerprint not in wrong.stderr
    bob.writ("identities", "confirm", "user:dora", "--fingerprint", fingerprint.upper().replace("-", " "))
    assert whoami(dora)["key_status"] == "confirmed"

    _, tests = export(dev, "keys", begin, now())
    listed = json.dumps(tests["keys-confirmed-locally"]["details"])
    assert "user:bob: login key confirmed" in listed and "user:dora" not in listed
    assert "Login keys confirmed on a control plane machine" in (dev.work / "keys/report.html").read_text()


def test_single_sign_on_confirms_the_users_own_key(new_dev):
    tools.nodejs()
    dev = new_dev().start("--oidc")
    owner, other = logged_in(dev, "Engineering"), logged_in(dev, "Engineering")
    machine, fingerprint = join(dev, dev.writ("identities", "invite", owner.id, token="ADMIN"))

    confirm = ("identities", "confirm", owner.id, "--fingerprint", fingerprint)
    assert machine.writ(*confirm, check=False).returncode and other.writ(*confirm, check=False).returncode
    owner.writ(*confirm)
    assert whoami(machine)["key_status"] == "confirmed"


def test_any_administrator_may_hold_an_account_that_the_bootstrap_user_invited(new_dev):
    dev = new_dev().start()
    dev.writ("identities", "add", "user:admin", "--group", "admins", token="ADMIN")
    bootstrap = Machine(dev)
    bootstrap.writ("login", "--invitation", dev.writ("cluster", "recover", "user:admin", "--config", dev.dir / "control-plane.toml").stdout.strip())
    for user in "user:carol", "user:puppet":
        bootstrap.writ("identities", "add", user, "--group", "admins")
    carol, puppet = (join(dev, bootstrap.writ("identities", "invite", user))[0] for user in ("user:carol", "user:puppet"))
    dev.confirm_key_locally(carol.env)

    request = dev.requested("identities", "add", "user:eve", "--group", "dba")
    assert "an inviter could be acting" in puppet.writ("approvals", "approve", request, check=False).stderr
    carol.writ("approvals", "approve", request)
    dev.stop()
