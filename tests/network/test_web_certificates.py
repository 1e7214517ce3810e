"""The console and the MCP server use a renewed certificate without a restart, and `writ doctor` checks what they serve."""

import json
import re
import signal
import ssl

from testkit.dev import until


def test_a_renewed_certificate_is_served_and_a_half_written_one_is_not(new_dev):
    dev = new_dev().start("--separate")
    key, chain = dev.work / "web.key", dev.work / "web.pem"
    ports = [int(it) for file in dev.dir.glob("*.toml") for it in re.findall(r'(?:console|mcp)_listen = ".*:(\d+)"', file.read_text())]
    served = lambda: {ssl.get_server_certificate(("127.0.0.1", port)) for port in ports}

    def issue(days):
        dev.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", days, "-subj", "/CN=localhost", "-keyout", key, "-out", chain])
        return chain.read_text()

    def findings():
        report = json.loads(dev.writ("doctor", "--json", token="ADMIN", check=False).stdout)
        return [(it["status"], "expires in" in it["message"]) for it in report if it["check"] == "web certificates"]

    first = issue("1")
    for plane, prefix in ("control-plane", "http"), ("edge", "mcp"):
        dev.kill(plane.upper().replace("-", "_"), signal.SIGTERM)
        config = dev.dir / f"{plane}.toml"
        config.write_text(f'{prefix}_cert_file = "{chain}"\n{prefix}_key_file = "{key}"\n' + config.read_text().replace('_url = "http:', '_url = "https:'))
        dev.bring_back(plane)
    until("both listeners", lambda: served() == {first}, ignore=OSError)
    until("both warnings", lambda: findings() == [("warn", True)] * 2, 90, 1)

    def both_have_kept_the_first():
        assert served() == {first}
        return sum("could not reload the certificate" in it for it in dev.log_tails().values()) == 2

    chain.write_text(first[:300])
    until("the failed reloads", both_have_kept_the_first, 60, 0.5)
    second = issue("90")
    until("the new certificate", lambda: served() == {second}, 60, 0.5)
    until("the warnings to end", lambda: findings() == [("ok", False)], 90, 1)
