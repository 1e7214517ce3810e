"""Helpers to run a client through the edge and directly, and to compare the two results."""

import difflib
import os
import pathlib
import re
import subprocess

import psycopg2

from testkit import tools
from testkit.dev import until

PROGRAMS = pathlib.Path(__file__).with_name("programs")
# Installed by the `client_tools` fixture.
PYTHON = tools.python_of("client-tools")


def run(dev, args, check_code=True, timeout=300, **more):
    done = subprocess.run(args, capture_output=True, text=True, env={**dev.env, **more}, timeout=timeout, cwd=dev.dir)
    if check_code and done.returncode != 0:
        raise AssertionError(f"{os.path.basename(args[0])} failed ({done.returncode}):\n{done.stdout[-1500:]}\n{done.stderr[-3000:]}")
    return done


def same(what, edge, direct):
    """Fails with the first differing lines if the two texts differ."""
    if edge != direct:
        lines = list(difflib.unified_diff(direct.splitlines(), edge.splitlines(), "direct", "edge", n=1, lineterm=""))
        raise AssertionError(f"{what} differs:\n" + "\n".join(line[:300] for line in lines[:40]))


def execute(dev, who, text):
    connection = psycopg2.connect(dev.url(who))
    connection.autocommit = True
    with connection.cursor() as cursor:
        cursor.execute(text)
    connection.close()


def wait_for_image_triggers(dev):
    """Waits until the edge has added the triggers of the row images to each new table that belongs to no extension."""
    query = "SELECT t FROM writ.uncovered_tables() t WHERE NOT EXISTS (SELECT FROM pg_depend WHERE objid = t AND deptype = 'e')"
    until("the triggers", lambda: not dev.direct(query), interval=0.2)


def definitions(dev, *schemas):
    """Returns the DDL of these schemas, dumped without the edge. The edge grants privileges a moment later, so they are left out."""
    wait_for_image_triggers(dev)
    args = ["pg_dump", dev.url("DIRECT"), "--schema-only", "--no-acl"]
    for schema in schemas:
        args += ["--schema", schema]
    return plain_dump(run(dev, args).stdout)


def plain_dump(text):
    """Removes the random key that newer versions of pg_dump write."""
    return re.sub(r"^\\(un)?restrict .*$", "", text, flags=re.M)
