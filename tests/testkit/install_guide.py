"""Follows the installation guide on a set of machines.

A machine has the methods `run(line, input)`, which returns a completed process, and `write(name, text)`.
"""

import re

from .dev import until
from .paths import INSTALL_GUIDE

GUIDE = INSTALL_GUIDE.read_text(encoding="utf-8")
PROMPT = re.compile(r"(\w+)[#$] (.*)")
JOIN_TOKEN = re.compile(r"writ-join-\S+")


def block(language):
    """Returns the guide's first code block in this language."""
    return re.search(rf"^```{language}\n(.*?)^```$", GUIDE, re.M | re.S)[1]


def commands(heading):
    """Returns the machine, the command and the expected output lines of each command under a heading."""
    found = []
    for text in re.findall(r"^```console\n(.*?)^```$", GUIDE.split(f"\n## {heading}\n")[1].split("\n## ")[0], re.M | re.S):
        for line in text.splitlines():
            if prompt := PROMPT.fullmatch(line):
                found.append((prompt[1], prompt[2], []))
            else:
                found[-1][2].append(line.strip())
    return found


def follow(heading, machines, password, superuser_password):
    """Runs the commands under `heading`, and then Dana's. `machines` returns the machine of a name."""
    tokens, invitation = [], None
    for name, line, expected in commands(heading) + commands("Connect"):
        machine = machines(name)
        if "writ.yaml" in line:
            machine.write("writ.yaml", block("yaml"))
        line = line.replace("INVITATION", str(invitation)).replace("TOKEN", tokens.pop(0) if "TOKEN" in line else "")

        def attempt():
            done = machine.run(line, input=(superuser_password if "--admin-username" in line else password) + "\n")
            shown = [text.strip() for text in done.stdout.splitlines()]
            assert done.returncode == 0 and all(text in shown for text in expected), f"{name}: {line}\n{done.stdout}{done.stderr}"
            return done

        # Nodes that have just started need a moment to connect, and to classify the columns.
        can_repeat = line.startswith(("writ doctor", "writ connect", "writ databases harden"))
        output = (until(line, attempt, 90, 0.5, ignore=AssertionError) if can_repeat else attempt()).stdout
        tokens += JOIN_TOKEN.findall(output)
        if found := re.search(r"user:dana .*\nwrit join (\S+)", output):
            invitation = found[1]
    assert not tokens, "the guide issues more tokens than it uses"
