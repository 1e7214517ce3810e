"""Django and SQLAlchemy migrate and work through the edge, on a server that `writ dev --database-url` serves."""

import pytest

from .servers import apply_policy
from .test_clients import PROGRAMS, login_variables, python_drivers

# An application sees real values, and its migrations need no approval.
APPLICATION = '''@id("test.unmasked") permit (principal == User::"dana", action == Action::"Unmasked", resource);
@id("test.migrates") @exempt_from("pack.hold-ddl, pack.hold-destructive")
permit (principal == User::"dana", action == Action::"WithoutApproval", resource);
'''


@pytest.fixture(scope="module")
def dev(server):
    python_drivers()
    apply_policy(server.dev.start("--database-url", server.url), APPLICATION)
    return server.dev


@pytest.mark.parametrize("program, output", [("orm_django.py", "19 9 user3"), ("orm_sqlalchemy.py", "a3@example.com 3 length")])
def test_an_orm_migrates_and_works(dev, program, output):
    assert dev.run([python_drivers(), PROGRAMS / program], timeout=300, **login_variables(dev)).stdout.strip() == output
