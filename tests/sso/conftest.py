"""One `writ dev --oidc` instance per module, with short-lived tokens."""

import pytest

from testkit import tools

from .people import TOKEN_SECONDS


@pytest.fixture(scope="module")
def dev(new_dev):
    tools.nodejs()
    instance = new_dev()
    instance.env["WRIT_CONTROL_PLANE_SSO_TOKEN_VALID_SECONDS"] = str(TOKEN_SECONDS)
    instance.start("--oidc")
    # `writ connect` must find the edge by itself.
    del instance.env["WRIT_EDGE"]
    return instance
