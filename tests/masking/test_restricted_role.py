"""Tests the restricted role as the only barrier, with a build of the edge that does not rewrite restricted sessions.

The analyst still cannot read a masked value, and a dropped role causes an error instead of a fallback.
"""

import re
import shutil

import pytest

from testkit import tools
from testkit.paths import DEBUG_BINARY, ROOT

pytestmark = [pytest.mark.edge, pytest.mark.long]

SSN_LINE = r"^[0-9]{3}-[0-9]{2}-[0-9]{4}$"


@pytest.fixture(scope="module")
def dev(new_dev):
    """An instance of the special build. The normal debug build is restored afterwards."""
    dev = new_dev()
    build = ["cargo", "build", "--quiet", "--workspace", "--bin", "writ"]
    try:
        tools.run(*build, "--features", "writ-edge-core/test-without-rewrite", cwd=ROOT)
        dev.binary = str(shutil.copy(DEBUG_BINARY, dev.work / "writ"))
    finally:
        tools.run(*build, cwd=ROOT)
    return dev.start()


def expect(pattern, done):
    assert re.search(pattern, done.stdout + done.stderr, re.M), done


def test_the_restricted_role_protects_masked_columns_without_the_rewrite(dev):
    def psql(service, query):
        return dev.run(["psql", "-XAt", f"service={service}", "-c", query], check=False)

    def as_superuser(statement):
        password = (dev.dir / "secrets/postgres.password").read_text(encoding="utf-8").strip()
        url = re.sub(r"://.*@", "://postgres@", dev.url("DIRECT"))
        dev.run(["psql", "-XAtq", url, "-v", "ON_ERROR_STOP=1", "-c", statement], PGPASSWORD=password)

    def check_hardening():
        return dev.writ("databases", "harden", "shop", "--check", token="ADMIN", check=False)

    expect(SSN_LINE, psql("admin", "SELECT ssn FROM customers LIMIT 1"))
    expect(r"^shop_restricted\|500$", psql("analyst", "SELECT current_user, count(id) FROM customers"))
    for query in ["SELECT ssn FROM customers", "SELECT c FROM customers c", "SELECT c.to_json FROM customers c",
                  "SELECT id FROM customers WHERE ssn < '5'", "COPY customers TO STDOUT"]:
        expect("permission denied for table customers", psql("analyst", query))

    expect("and nothing else", check_hardening())
    as_superuser("GRANT SELECT (ssn) ON customers TO shop_restricted")
    expect("public.customers.ssn +masked, but", check_hardening())
    expect(SSN_LINE, psql("analyst", "SELECT ssn FROM customers LIMIT 1"))  # control: the rewrite is off
    as_superuser("DROP OWNED BY shop_restricted; DROP ROLE shop_restricted")
    expect("the role does not exist", check_hardening())
    expect("must use the restricted role", psql("analyst", "SELECT 1"))
