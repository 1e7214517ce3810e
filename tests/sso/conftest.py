"""One `writ dev --oidc` instance per module. A module can shorten the lifetime of tokens with TOKEN_SECONDS."""

import pytest

from testkit import tools


@pytest.fixture(scope="module")
def dev(request, new_dev):
    tools.nodejs()
    instance = new_dev()
    instance.env["WRIT_CONTROL_PLANE_SSO_TOKEN_VALID_SECONDS"] = str(getattr(request.module, "TOKEN_SECONDS", 600))
    instance.start("--oidc")
    # `writ connect` must find the edge by itself.
    del instance.env["WRIT_EDGE"]
    return instance
