"""Policy changes and revocations take effect in sessions that are already open."""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg2
import pytest

from testkit.dev import until


@pytest.mark.alone
def test_a_policy_change_is_effective_within_a_second(dev):
    policy = os.path.join(dev.dir, "closed.cedar")
    with open(policy, "w", encoding="utf-8") as file:
        file.write('@id("smoke.closed")\n@reason("closed for the smoke test")\n@next_step("wait")\n'
                   'forbid (principal == User::"dana", action == Action::"Write", resource);\n')
    connection = psycopg2.connect(dev.url("DEVELOPER"))
    connection.autocommit = True
    cursor = connection.cursor()
    cursor.execute("UPDATE products SET stock = stock WHERE id = 1")
    dev.writ("policy", "apply", policy, token="ADMIN")
    applied = time.monotonic()

    def refused():
        try:
            cursor.execute("UPDATE products SET stock = stock WHERE id = 1")
            return False
        except psycopg2.errors.InsufficientPrivilege as error:
            return "closed for the smoke test" in str(error)

    until("the policy", refused, 1.0)
    print(f"{int((time.monotonic() - applied) * 1000)} ms after the command returned")
    broken = os.path.join(dev.dir, "broken.cedar")
    with open(broken, "w", encoding="utf-8") as file:
        file.write("permit (principal, action")
    bad = dev.writ("policy", "apply", broken, token="ADMIN", check=False)
    assert bad.returncode != 0 and "broken.cedar" in bad.stderr, bad.stderr
    assert refused(), "a policy that does not parse changed something"
    with open(policy, "w", encoding="utf-8") as file:
        file.write("// nothing beside the default pack\n")
    dev.writ("policy", "apply", policy, token="ADMIN")
    until("the old policy", lambda: not refused(), 1.0)
    connection.close()


@pytest.mark.alone
def test_a_policy_change_lets_a_short_write_finish(dev):
    connection, cursor = dev.connect("DEVELOPER")

    def write():
        with pytest.raises(psycopg2.errors.InsufficientPrivilege):
            for _ in range(3000):
                cursor.execute("UPDATE products SET stock = stock WHERE id = (SELECT 1 FROM pg_sleep(0.01))")

    with ThreadPoolExecutor() as threads:
        writing = threads.submit(write)
        until("the writes", lambda: dev.direct("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") != "0")
        dev.apply_policy('forbid (principal == User::"dana", action == Action::"Write", resource);')
    dev.apply_policy("")
    writing.result()
    connection.close()


@pytest.mark.alone
def test_disabling_a_principal_ends_its_running_statement(dev):
    read = "SELECT stock FROM products WHERE id = 1"
    before = dev.psql("ADMIN", read)
    dev.writ("identities", "add", "agent:runaway", "--on-behalf-of", "user:dana", "--group", "agents", token="ADMIN")

    def runaway():
        token = dev.writ("token", "issue", "agent:runaway", token="DEVELOPER").stdout.strip()
        return dev.url("AGENT").replace("//copilot:", "//runaway:").replace(dev.password("AGENT"), token)
    target = runaway()
    until("the agent to be known", lambda: dev.run(["psql", target, "-X", "-c", "SELECT 1"], check=False).returncode == 0)
    command = ["psql", target, "-X", "-c",
               "UPDATE products SET stock = stock + 1 WHERE id = 1 AND pg_sleep(3) IS NOT NULL"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as running:
        asleep = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        until("the statement to run", lambda: dev.psql("DIRECT", asleep) == "1")
        dev.writ("identities", "disable", "agent:runaway", token="ADMIN")
        told = time.monotonic()
        _, err = running.communicate(timeout=20)
        print(f"{int((time.monotonic() - told) * 1000)} ms after the command returned")
    assert running.returncode != 0 and "revoked" in err, err
    until("the server to stop", lambda: dev.psql("DIRECT", asleep) == "0", 2.0)
    assert dev.psql("ADMIN", read) == before, "the statement kept running after its connection closed"
    dev.writ("identities", "enable", "agent:runaway", token="ADMIN")
    fresh = runaway()
    until("the agent to be back", lambda: dev.run(["psql", fresh, "-X", "-c", "SELECT 1"], check=False).returncode == 0)
    over = dev.run(["psql", target, "-X", "-c", "SELECT 1"], check=False)
    assert over.returncode == 2 and "the token is no longer valid" in over.stderr, over
