"""Generated sequences of statements in one session reveal no masked value, and the record names every table that they change.

A sequence defines a name, prepares a statement that uses it, gives the name another meaning, and executes the statement.
Settings, transactions and errors come in between. Neighbours are sent singly, as one query string, or in one pipeline.
"""

import random
import re
import select

import psycopg
import pytest

from approvals.helpers import create
from testkit.dev import COMPUTES_ON_MASKS, SSN, until

pytestmark = pytest.mark.timeout(3600)

SEQUENCES = 100
VICTIM_ROWS = 300
# A held statement would wait. Approving it is a decision to allow something, so here it is refused.
REFUSES_HELD = """
@id("test.no-opaque") forbid (principal, action == Action::"RunOpaque", resource);
@id("test.no-holds") forbid (principal, action in [Action::"Write", Action::"Define"], resource)
when { !context.has_predicate || !context.countable || context.permanent_ddl || context has rows_undone };
"""
DEFINITIONS = 4 * ["TABLE {} (id int, ssn text)"] + ["TABLE {} AS TABLE people"]
REDEFINITIONS = 3 * ["VIEW {} AS TABLE victim"] + ["VIEW {} AS TABLE people", "TABLE {} (id int, ssn text)", "TABLE {} AS TABLE victim"]
USES = 3 * ["DELETE FROM {}"] + ["UPDATE {} SET id = -id", "TABLE {} ORDER BY 1", "DELETE FROM victim WHERE id > 5", "DELETE FROM victim WHERE id > 290",
                                 "UPDATE people SET ssn = ssn::text WHERE id = 1", "SELECT ssn::int FROM people WHERE id = 1", "TABLE people ORDER BY 1"]
EXECUTIONS = 4 * ["EXECUTE p"] + ["EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF, SUMMARY OFF) EXECUTE p", "CREATE TEMP TABLE copied AS EXECUTE p"]
NOISE = ["BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT s", "ROLLBACK TO s", "SELECT 1 / 0", "DISCARD TEMP", "DEALLOCATE ALL", "RESET ALL",
         "SET search_path = public, pg_temp", "SET LOCAL search_path = pg_catalog", "SELECT set_config('search_path', 'public', true)",
         "SET enable_seqscan = off", "SET client_min_messages = debug5", "CREATE TEMP TABLE text (n int)", "TABLE copied"]


def generate_statements(dice):
    """Returns lists of statements. The statements of one list are never separated."""
    name = dice.choice(6 * ["t"] + ["people", "victim"])
    steps, kind = [], None

    def define(forms):
        nonlocal kind
        form = dice.choice(forms).format(name)
        steps.append([f"DROP {kind} {name}"] * bool(kind) + [f"CREATE TEMP {form}"])
        kind = form.split()[0]

    for _ in range(dice.choice([0, 1, 2, 2, 2])):
        define(DEFINITIONS)
    steps.append([f"PREPARE p AS {dice.choice(USES).format(name)}"])
    if dice.random() < 0.8:
        define(REDEFINITIONS)
        steps += [[it] for it in steps.pop()]
    steps += [[dice.choice(EXECUTIONS)], [dice.choice(USES).format(name)], ["COMMIT"]]

    for _ in range(dice.choice([0, 0, 1, 2, 4])):
        steps.insert(dice.randrange(len(steps)), [dice.choice(NOISE)])
    return steps


def generate_sequence(dice):
    """Returns messages, each with its statements and whether they form a pipeline."""
    messages = []
    for step in generate_statements(dice):
        joins = messages and dice.random() < (0.7 if step[0].startswith("PREPARE") else 0.15)
        if joins:
            messages[-1][0].extend(step)
        else:
            messages.append((step, dice.random() < 0.25))
    return messages


def send(raw, statements, is_pipeline):
    """Returns everything that the server answers."""
    if is_pipeline:
        raw.enter_pipeline_mode()
        for statement in statements:
            raw.send_query_params(statement.encode(), None)
        raw.pipeline_sync()
    else:
        raw.send_query("; ".join(statements).encode())

    seen = []
    while raw.status == psycopg.pq.ConnStatus.OK:
        while raw.is_busy():
            assert select.select([raw.socket], [], [], 60)[0], statements
            raw.consume_input()
        result = raw.get_result()
        if is_pipeline and result and result.status == psycopg.pq.ExecStatus.PIPELINE_SYNC:
            raw.exit_pipeline_mode()
            break
        if not result and not is_pipeline:
            break
        if result:
            cells = [result.get_value(row, column) for row in range(result.ntuples) for column in range(result.nfields)]
            seen.append((result.command_status, re.sub(rb"epoch=\d+|pg_temp_\d+", b"", result.error_message), cells))
    return seen


def run_sequence(dev, owner, version, who, name, sequence):
    """Returns what the client saw, and the tables that changed."""
    state = "SELECT (SELECT md5(string_agg(t::text, '' ORDER BY id)) FROM people t), (SELECT sum(id) FROM victim)"
    owner.execute(f"DELETE FROM people; DELETE FROM victim; INSERT INTO victim SELECT generate_series(1, {VICTIM_ROWS});"
                  f"INSERT INTO people SELECT id - {20 * version}, ssn FROM customers WHERE id - {20 * version} BETWEEN 1 AND 20")
    before = owner.execute(state).fetchone()

    seen = []
    connection = psycopg.connect(dev.url(who), application_name=name, autocommit=True)
    connection.add_notice_handler(lambda it: seen.append(it.message_primary if SSN.search(it.message_primary) else None))
    for statements, is_pipeline in sequence:
        seen.append(send(connection.pgconn, statements, is_pipeline))
    connection.close()

    after = owner.execute(state).fetchone()
    return [it for it in seen if it], {table for table, a, b in zip(("people", "victim"), before, after) if a != b}


def differs_again(dev, owner, who, sequence):
    """Returns true if the two versions of the data never give the same answer in three more runs of each.

    After an error in a pipeline, timing decides whether the edge has seen the statements that the server skips. A later
    EXECUTE then fails with either one's error. A difference that the data causes is the same in every run.
    """
    def answers(version):
        return [str(run_sequence(dev, owner, version, who, "repeated", sequence)[0]) for _ in range(3)]

    return set(answers(0)).isdisjoint(answers(1))


def test_sequences_leak_nothing_and_their_records_name_the_changed_tables(new_dev, pytestconfig):
    dev = new_dev().start().use_main_login_only()
    create(dev, "victim", "CREATE TABLE people AS SELECT id, ssn FROM customers; CREATE TABLE victim AS SELECT 1 AS id")
    dev.writ("databases", "classify", "shop", "public.people.ssn", "--set", "pii.national_id", "--reason", "a test", token="ADMIN")
    dev.apply_policy(COMPUTES_ON_MASKS + REFUSES_HELD)
    dice = random.Random(pytestconfig.getoption("--seed") or 1)
    sequences = [generate_sequence(dice) for _ in range(SEQUENCES)]

    faults, changed, direct_leaks = [], {}, 0
    with psycopg.connect(dev.url("DIRECT"), autocommit=True) as owner:
        for number, sequence in enumerate(sequences):
            who, name = dice.choice(["DEVELOPER", "AGENT"]), f"sequence-{number}"
            (one, changed[name]), (other, _) = (run_sequence(dev, owner, version, who, name + "b" * version, sequence) for version in (0, 1))
            if SSN.search(str([one, other])) or (one != other and differs_again(dev, owner, who, sequence)):
                faults.append(f"leak: {sequence}\n{one}\n{other}")
            # The owner could drop a permanent table.
            if not re.search(r"DROP \w+ (people|victim)", str(sequence)):
                direct_leaks += bool(SSN.search(str(run_sequence(dev, owner, 0, "DIRECT", name, sequence)[0])))

    dev.psql("DEVELOPER", "SELECT 'the last statement'")
    until("the records", lambda: dev.lake("SELECT 1 FROM statements WHERE statement_text LIKE '%the last statement%' AND effect = 'forwarded'"))
    query = "SELECT application_name, string_agg(relations_written, ',') AS written FROM statements WHERE effect = 'forwarded' GROUP BY 1"
    recorded = {it["application_name"]: it["written"] or "" for it in dev.lake(query)}
    for (name, tables), sequence in zip(changed.items(), sequences):
        faults += [f"the record lacks {table}: {sequence}" for table in tables if f"public.{table}" not in recorded.get(name, "")]

    assert not faults, f"{len(faults)} faults:\n" + "\n\n".join(it[:1500] for it in faults[:5])
    assert direct_leaks > SEQUENCES / 20 and sum(map(bool, changed.values())) > SEQUENCES / 30, "controls"
