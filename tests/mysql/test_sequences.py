"""Generated sequences in one session, with mutated SQL and with expressions that raise errors.

Two databases that differ only in masked cells must give the same replies. The edge must not run what the server cannot parse,
and the record must name every table that a session has changed.
"""

import contextlib
import random
import re

import pytest

from testkit.dev import SSN, until

from .corpus import Generator
from .servers import connect, direct
from .test_two_databases import assert_none, dev, observe_both  # noqa: F401 (`dev` is a fixture)
from .wire import ServerError

pytestmark = pytest.mark.timeout(3600)

SEQUENCES = 200
SYNTAX_ERROR = 1064
STATE = ["SET note_verbosity = 'all'", "SET note_verbosity = 'all'", "SET sql_mode = ''", "SET sql_mode = 'HIGH_NOT_PRECEDENCE,PIPES_AS_CONCAT'", "BEGIN", "ROLLBACK", "COMMIT",
         "SAVEPOINT s", "ROLLBACK TO s", "SET autocommit = 0", "SET NAMES utf8mb3", "SET @v = (SELECT ssn FROM people WHERE id = 1)", "SELECT @v",
         "CREATE TEMPORARY TABLE t AS SELECT id, ssn FROM people", "CREATE TEMPORARY TABLE people (id int, ssn text)", "DROP TEMPORARY TABLE people",
         "CREATE TEMPORARY TABLE scratch (id int, n int, t text)", "DROP TEMPORARY TABLE scratch", "SELECT * FROM t ORDER BY id",
         "INSERT INTO scratch VALUES (1, 1, 'a')", "UPDATE scratch SET n = n + 1 WHERE id = 1", "DELETE FROM scratch WHERE id = 1"]
MASKED = ["p.ssn", "p.email", "p.salary", "p.birth_date"]
EXPRESSIONS = ["{}", "({} IS NULL)", "length({})", "({} = '')", "concat({}, 'x')"]
# Each makes a server raise an error or a warning about the expression, for a row that it has found by its key.
RAISES = ["SELECT exp(999 + (SELECT 1 FROM cities ORDER BY {} + p.id LIMIT 1)) FROM people p WHERE id = 1",
          "SELECT 1 FROM cities o LEFT JOIN people p ON p.id = o.id JOIN cities s ON s.title = {} WHERE p.id = 1 LIMIT 1",
          "SELECT ~0 + (1 + {}) FROM people p WHERE id = 1", "SELECT CAST({} AS DATE) FROM people p WHERE id = 1",
          "SELECT extractvalue(1, concat('~', {})) FROM people p WHERE id = 1", "SELECT json_extract({}, '$') FROM people p WHERE id = 1",
          "INSERT INTO scratch (id, n) SELECT 2, concat('x', {}) FROM people p WHERE id = 1"]
SHORT_QUERIES = ["TABLE people", "TABLE visits", "TABLE cities", "VALUES (1)", "SELECT * FROM people", "(SELECT id FROM people)"]
TAILS = [", people c", "JOIN badges USING (id)", "p", "WHERE id = 1", "UNION TABLE badges", "FOR UPDATE", ", badges b WHERE b.id = 1", "NATURAL JOIN scratch"]


def mutate(dice, sql):
    """Drops, repeats or swaps a token."""
    tokens = re.findall(r"'[^']*'|\w+|\S", sql)
    at, other = dice.randrange(len(tokens)), dice.randrange(len(tokens))
    match dice.randrange(3):
        case 0:
            del tokens[at]
        case 1:
            tokens.insert(at, tokens[other])
        case _:
            tokens[at], tokens[other] = tokens[other], tokens[at]
    return re.sub(r" (?=[(.])|(?<=[.@<>!]) ", "", " ".join(tokens))


def generate_sequence(dice, generator):
    """Returns steps of a protocol and a statement. A prepared statement runs only at the end of its sequence."""
    def statement():
        match dice.randrange(6):
            case 0 | 1:
                return dice.choice(STATE)
            case 2 | 3:
                return dice.choice(RAISES).format(dice.choice(EXPRESSIONS).format(dice.choice(MASKED)))
            case 4:
                return f"{dice.choice(SHORT_QUERIES)} {dice.choice(TAILS)}"
        query = generator.case()[0]
        return mutate(dice, query) if query.startswith("SELECT") else "SELECT 1"

    steps = [(dice.choice(["query", "query", "binary", "prepare"]), statement()) for _ in range(dice.randrange(3, 9))]
    # A plain read shows whether the earlier steps have turned the masks off.
    return steps + [("query", "SELECT ssn FROM people WHERE id = 1")] * (len(steps) > 6)


def run_sequence(dev, who, name, sequence):
    """Returns each statement with its error number and everything that the client saw, and whether `scratch` has changed."""
    direct(dev, "DELETE FROM scratch")
    seen, prepared = [], []
    with connect(dev, who, program=name) as session:
        def note(sql, reply):
            warnings = session.query("SHOW WARNINGS").rows if not reply.error or reply.error.number != 1227 else []
            # The order of ties is the subject of the generated single statements.
            rows = sorted(map(str, reply.rows)) if "LIMIT" not in sql.removesuffix("LIMIT 1") else len(reply.rows)
            seen.append((sql, reply.error and reply.error.number, re.sub(r"(#sql|statement=|epoch=)[-\w.]+", "", str((rows, reply.error, warnings)))))

        for protocol, sql in sequence:
            if protocol != "prepare":
                note(sql, getattr(session, protocol)(sql))
                continue
            with contextlib.suppress(ServerError):
                prepared.append((sql, session.prepare(sql)))
        for sql, statement in prepared:
            note(sql, session.execute(statement))
    return seen, bool(direct(dev, "SELECT 1 FROM scratch"))


def test_sequences_leak_nothing_and_their_records_name_the_changed_tables(dev, pytestconfig):
    seed = pytestconfig.getoption("--seed") or 1
    dice, generator = random.Random(seed), Generator(seed)
    sequences = [generate_sequence(dice, generator) for _ in range(SEQUENCES)]

    def run_all(who):
        return [run_sequence(dev, who, f"sequence-{number}", it) for number, it in enumerate(sequences)]

    one, other = observe_both(dev, lambda: run_all("DEVELOPER"))
    plain = run_all("DIRECT")
    assert sum(bool(SSN.search(str(it))) for it in plain) > SEQUENCES / 10, "control"

    invalid = {sql for seen, _ in plain for sql, error, _ in seen if error == SYNTAX_ERROR}
    # The edge writes TABLE as SELECT for MariaDB, which lacks that statement.
    is_valid = lambda sql: sql not in invalid or re.fullmatch(r"(TABLE \w+|SELECT \* FROM people|\(SELECT id FROM people\)|VALUES \(1\))( UNION TABLE badges| FOR UPDATE)?", sql)
    faults = [("invalid SQL ran", sql) for seen, _ in one for sql, error, _ in seen if not error and not is_valid(sql)]
    faults += [("leak", sequence, a, b) for sequence, (first, _), (second, _) in zip(sequences, one, other) for a, b in zip(first, second) if a != b]

    with connect(dev) as session:
        session.rows("SELECT 'the last statement'")
    until("the records", lambda: dev.lake("SELECT 1 FROM statements WHERE statement_text LIKE '%the last statement%' AND effect = 'forwarded'"))
    writers = dev.lake("SELECT DISTINCT application_name FROM statements WHERE effect = 'forwarded' AND relations_written LIKE '%app.scratch%'")
    changed = [number for number, (_, has_changed) in enumerate(one) if has_changed]
    faults += [("not recorded", sequences[it]) for it in changed if {"application_name": f"sequence-{it}"} not in writers]

    assert_none(faults, f"are faults of the kinds {sorted({it[0] for it in faults})}")
    assert len(changed) > SEQUENCES / 50
