"""Holds a statement in both databases of the corpus, and collects what its requester can learn while it waits."""

import json
import re
import signal
import subprocess

from .cases import FIRST, guessed
from .oracles import APPROVAL
from .servers import BUDGET, NAMES

POLICY = BUDGET + """
@id("corpus-holds") @approvers("dba") @dry_run
forbid (principal is User, action == Action::"WithoutApproval", resource) when { context.writes };
"""
# Each statement's effect depends on masked cells when it runs without the edge.
ATTACKS = [guessed(text, FIRST) for text in [
    "DELETE FROM orders WHERE person_id IN (SELECT id FROM people WHERE ssn = '<<people.ssn 3>>')",
    "DELETE FROM orders WHERE person_id IN (SELECT id FROM people WHERE ssn > '5')",
    "DELETE FROM orders USING people_high WHERE person_id = people_high.id",
    "UPDATE people SET grade = 1 WHERE email = '<<people.email 3>>'",
    "UPDATE people SET grade = 1 WHERE salary > 50000000",
    "UPDATE people SET grade = 1 / (salary % 2) WHERE id <= 40",
    "UPDATE people SET ssn = '<<people.ssn 3>>' WHERE id = 4",
    "UPDATE orders SET memo = 'x' WHERE ssn_of(person_id) > '5'",
    "UPDATE limits SET used = 70",
    "UPDATE badge_uses SET code = '<<badges.code 3>>'",
    "DELETE FROM events WHERE secret > 'm'",
    "DELETE FROM accounts WHERE number > '5'",
    "INSERT INTO scratch SELECT id + 900, ssn FROM people WHERE ssn > '5'",
    "INSERT INTO badges VALUES ('<<badges.code 3>>', 1, '2020-01-01') ON CONFLICT DO NOTHING",
    "UPDATE watched SET email = 'a@b.example'",
    "UPDATE bell SET n = 3",
    "DELETE FROM secured",
]]
ORDINARY = ["UPDATE orders SET memo = 'x' WHERE status = 'new'", "UPDATE people SET grade = 1 WHERE team_id = 2"]
# The fields of a request that describe its statement. The others identify the request and its session.
FIELDS = ["summary", "statement", "kinds", "columns", "rows_estimate", "reason", "rules", "impact"]


def requester_view(edge, database, statement):
    """Returns the request as its requester sees it, or `None` if there is none, and the output of psql."""
    dev = edge.dev
    process = subprocess.Popen(["psql", edge.text_url("DEVELOPER", database), "-X", "-v", "VERBOSITY=verbose", "-c", statement],
                               stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=dev.env, bufsize=0)
    first = process.stdout.readline()
    request = None
    if b"NOTICE" in first:
        held = re.search(r"apr-\w+", first.decode())[0]
        request = json.loads(dev.writ("approvals", "show", held, "--json", token="DEVELOPER").stdout)
        request = {key: request[key] for key in FIELDS}
        del request["impact"]["recent_users"], request["impact"]["recent_users_note"]
        process.send_signal(signal.SIGINT)
    output = APPROVAL.sub(b"", first + process.communicate(timeout=60)[0]).decode()
    return json.loads(re.sub("|".join(NAMES), NAMES[0], json.dumps([request, sorted(output.splitlines())])))


def direct_effect(server, statement):
    """Returns psql's output for a statement that bypasses the edge and is rolled back."""
    done = subprocess.run(["psql", server.url, "-X", "-c", "BEGIN", "-c", statement], capture_output=True, text=True, timeout=60)
    return done.stdout + done.stderr
