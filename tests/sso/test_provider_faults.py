"""Neither an unusual refusal nor a flood of anonymous logins makes Writ take a removed user for an outage of the provider."""

import subprocess

import pytest

from testkit import tools
from testkit.dev import until

from .test_open_sessions import TOKEN_SECONDS, PlainSession

pytestmark = pytest.mark.timeout(600)

# Loaded into the provider. While a file of each name exists, it renames its refusal, or never answers the redemption of a code.
FAULTS = """
const fs = require("fs"), http = require("http");
const isOn = (name) => fs.existsSync(`${process.env.FAULTS_DIR}/${name}`);
const emit = http.Server.prototype.emit;
http.Server.prototype.emit = function (event, request, response) {
  if (event === "request") {
    if (isOn("stall") && Number(request.headers["content-length"]) > 2000) return !fs.appendFileSync(`${process.env.FAULTS_DIR}/stall`, ".");
    const end = response.end;
    response.end = (body, ...rest) => end.call(response, isOn("rename") && body ? String(body).replace("invalid_grant", "access_denied") : body, ...rest);
  }
  return emit.apply(this, arguments);
};
"""


@pytest.fixture(scope="module")
def dev(new_dev):
    tools.nodejs()
    dev = new_dev()
    (dev.work / "faults.cjs").write_text(FAULTS)
    dev.env.update(WRIT_CONTROL_PLANE_SSO_TOKEN_VALID_SECONDS=str(TOKEN_SECONDS), NODE_OPTIONS=f"--require {dev.work}/faults.cjs", FAULTS_DIR=str(dev.work))
    return dev.start("--oidc", "--separate")


def test_access_denied_ends_a_session(dev):
    session = PlainSession(dev)
    (dev.work / "rename").touch()
    session.ends_when_the_provider_removes_the_user()
    (dev.work / "rename").unlink()


def text_field(number, text):
    """Encodes a protobuf field of 128 to 16,383 bytes."""
    assert 128 <= len(text) < 16384
    return bytes([number << 3 | 2, len(text) & 127 | 128, len(text) >> 7]) + text


def grpc_command(dev, method, message):
    (dev.work / method).write_bytes(b"\0" + len(message).to_bytes(4, "big") + message)
    return ["curl", "-sk", "--noproxy", "*", "--http2", "-H", "content-type: application/grpc", "--data-binary", f"@{dev.work / method}",
            f"{dev.env['WRIT_CONTROL_PLANE']}/writ.v1.AdminService/{method}"]


def test_a_flood_of_logins_does_not_delay_the_checks(dev):
    session, stalled = PlainSession(dev), dev.work / "stall"
    # The request has the port 5555 in field 2. The reply starts with the attempt.
    reply = subprocess.run(grpc_command(dev, "StartLogin", b"\x10\xb3\x2b"), capture_output=True, check=True).stdout[5:]
    attempt = reply[3:3 + (reply[1] & 127 | reply[2] << 7)]
    *curl, url = grpc_command(dev, "FinishLogin", text_field(1, attempt) + text_field(2, b"x" * 2000))

    stalled.touch()
    flood = [dev.spawn("flood", *curl, "--interface", f"127.0.0.{number}", "--parallel", "--parallel-max", 60, f"{url}?[1-100000]") for number in range(2, 6)]
    until("the control: all turns at the provider are taken", lambda: stalled.stat().st_size > 32)
    session.ends_when_the_provider_removes_the_user()
    assert all(it.poll() is None for it in flood)
    for process in flood:
        process.kill()
