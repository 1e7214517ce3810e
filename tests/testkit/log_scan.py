"""Checks of an instance's logs and spans, which run after its last test."""

import json
import re
import subprocess

from .paths import ROOT

REFUSAL_MESSAGE = "refused a command of a node or of the system"


def occurrences(values, text, directory):
    """Returns the values that occur in the text. grep needs one pass for all of them."""
    patterns = directory / "patterns"
    patterns.write_text("".join(f"{line}\n" for value in values for line in value.splitlines() if line), encoding="utf-8")
    found = subprocess.run(["grep", "--text", "--fixed-strings", "--only-matching", f"--file={patterns}"], input=text, capture_output=True, text=True)
    assert found.returncode in (0, 1), found.stderr
    return found.stdout.splitlines()


def assert_no_data_or_secrets(dev, *canaries):
    """Fails if a log or a span of a traced instance has a credential, a customer's data, SQL text or one of `canaries`."""
    hidden = {*canaries, dev.password("DIRECT")}
    for name, token in dev.env.items():
        if name.startswith("WRIT_TOKEN_"):
            hidden |= {token, dev.password(name.removeprefix("WRIT_TOKEN_"))}
    for row in dev.direct("SELECT ssn, email, phone, card_number, address FROM customers").splitlines():
        hidden |= {value for value in row.split("|") if len(value) > 5}

    logs = {path.name: path.read_text(encoding="utf-8") for path in dev.dir.glob("log/*")}
    assert logs["edge.log"], "control: there is something to search"
    for line in logs["edge.log"].splitlines():
        assert {"level", "timestamp"} <= set(json.loads(line)), line

    for name, text in {**logs, "spans": dev.collector.text()}.items():
        leaks = occurrences(hidden, text, dev.work) + re.findall(r"(?i)select .{0,40} from \w+", text)
        assert not leaks, f"{name} holds {leaks[:3]}"


def assert_no_refused_node_command(dev):
    """Fails if the control plane refused a command of one of the instance's own nodes, or of itself."""
    assert REFUSAL_MESSAGE in (ROOT / "control-plane/src/leader/mod.rs").read_text(encoding="utf-8"), "control: the message is current"
    search = ["grep", "--recursive", "--include=*.log", "--fixed-strings", REFUSAL_MESSAGE, dev.work]
    refusals = subprocess.run(search, capture_output=True, text=True).stdout
    assert not refusals, refusals
