"""The server checks the table finder, on the statements of MariaDB's own tests.

Each table that the finder reports gets a database. A session without a default database then gets error 1046 for any
table that the finder has missed. The statements are GPL, so they are read from Debian's package and never stored here.
"""

import functools
import re
import subprocess

import pytest

from testkit import tools
from testkit.paths import ROOT

from .wire import Connection

pytestmark = pytest.mark.alone

NO_DATABASE_SELECTED, SYNTAX_ERROR = 1046, 1064
QUERY_OR_CHANGE = re.compile(rb"(?ims)^(?:select|with|insert|replace|update|delete|\(\s*select)\b[^;$]{0,3000}(?=;\s*$)")
# The name before a parenthesis. The first alternative skips the names that are not functions: those of tables, aliases and CTEs.
CALL = re.compile(rb"(?i)(?:\b(?:into|insert|replace|ignore|delayed|low_priority|high_priority|with|recursive|as)\s|[.)])\s*[\w`]+\s*\(|(?P<call>(?:`\w+`|\b\w+)\s*\()")
# These need a default database for other names: the aliases of a multiple-table DELETE, sequences, and a CTE's name outside its scope.
# The analysis refuses a CTE that has the name of a table.
NEEDS_DEFAULT_DATABASE = re.compile(rb"(?is)^delete\s+(?!from\b)|^delete\b.*\busing\b|^with\b|\b(?:next|last|set)val\(")


def test_the_finder_misses_no_table(server):
    files = sorted((tools.unpacked("mariadb-test-data") / "usr/share/mysql/mysql-test/main").glob("*.test"))
    statements = sorted({it for file in files for it in QUERY_OR_CHANGE.findall(file.read_bytes()) if b"\0" not in it})
    with Connection(server.root_url) as bare, Connection(server.url) as session:
        command = ["cargo", "run", "--quiet", "--locked", "--package", "writ-mysql", "--example", "qualify_tables", bare.value("SELECT VERSION()"), "app"]
        qualified = subprocess.run(command, input=b"\0".join(statements), capture_output=True, check=True, cwd=ROOT).stdout.split(b"\0")

        def prepare_error(connection, sql):
            connection.send(0x03, b"SET @s = x'%s'" % sql.hex().encode())
            connection.reply()
            error = connection.query("PREPARE s FROM @s").error
            return error.number if error else None

        @functools.cache
        def is_stored_function(call):
            return prepare_error(bare, b"SELECT %s)" % call) == NO_DATABASE_SELECTED

        def qualify_call(call):
            """MySQL also reports 1046 for a function that is not built in."""
            return b"app." + call[0] if call["call"] and is_stored_function(call[0].lower()) else call[0]

        valid = [(sql, own) for sql, own in zip(statements, qualified) if prepare_error(session, sql) != SYNTAX_ERROR]
        errors = [(sql, prepare_error(bare, CALL.sub(qualify_call, own))) for sql, own in valid if own]
        control = sum(prepare_error(bare, sql) == NO_DATABASE_SELECTED for sql, _ in valid[::10])
    missed = [sql for sql, error in errors if error == NO_DATABASE_SELECTED]
    print(f"{len(valid)} valid statements, {len(valid) - len(errors)} refused as unreadable, {len(missed)} with error 1046")
    assert len(valid) > 20_000 and len(errors) > len(valid) * 0.99
    assert control > len(valid) / 10 / 2, "without the finder's changes, most statements lack a database"
    assert [it for it in missed if not NEEDS_DEFAULT_DATABASE.search(it)] == [] and len(missed) < len(valid) * 0.005
