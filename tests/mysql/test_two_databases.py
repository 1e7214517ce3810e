"""Two databases that differ only in masked cells give the same rows, order, counts, errors and warnings (E3).

One server holds both in turn, so that names and versions are equal too.
"""

import collections
import re

import pytest

from testkit.dev import COMPUTES_ON_MASKS, SSN, until

from .corpus import HARMLESS, ONLY_ON, SCHEMA, TAGS, WRITTEN, Generator, row_statements
from .servers import apply_policy, connect, direct
from .wire import MULTI_STATEMENTS, Connection

pytestmark = pytest.mark.timeout(3600)

PROTOCOLS = ["query", "binary"]
REPEATS = 6
# Held statements wait for two seconds each. Approving one is a decision to reveal something, so here they are refused.
REFUSES_HELD = '''@id("test.no-opaque") @reason("needs an approval")
forbid (principal == User::"dana", action == Action::"RunOpaque", resource);
'''


@pytest.fixture(scope="module")
def dev(server):
    with Connection(server.url) as session:
        for statement in SCHEMA + row_statements(0):
            session.query(statement).ok()
    dev = server.dev.start("--database-url", server.url)
    for column, tag in TAGS.items():
        dev.writ("databases", "classify", "app", f"app.{column}", "--set", tag, "--reason", "test", token="ADMIN")
    for column in HARMLESS:
        dev.writ("databases", "classify", "app", f"app.{column}", "--harmless", "--reason", "test", token="ADMIN")
    apply_policy(dev, COMPUTES_ON_MASKS + REFUSES_HELD)
    return dev


def has_own_warnings(reply):
    """After a refusal by the edge, the server still has the warnings of an earlier statement."""
    return reply.error.number != 1227 if reply.error else reply.end[1:3] != b"\0\0"


def observe(session, protocol, case):
    """Runs a case, rolls it back, and returns everything that the client saw."""
    seen, may_write = [], not re.match(r"\W*(SELECT|WITH)", str(case[0]))
    if may_write:
        session.rows("BEGIN")
    for statement in case:
        reply = getattr(session, protocol)(statement)
        while not reply.error and reply.end[3] & 8 and len(reply.end) <= 7:  # More results follow.
            seen.append(reply)
            reply = session.reply(binary=True)
        # A refusal names the configuration's epoch, which advances whenever the edge reports a classification.
        reply.end = re.sub(rb"(#sql|statement=|epoch=)[-\w.]+", b"", reply.end)
        seen += [reply, session.query("SHOW WARNINGS").rows if has_own_warnings(reply) else []]
    if may_write:
        session.query("ROLLBACK")
    return seen


def assert_none(cases, problem):
    if cases:
        pytest.fail(f"{len(cases)} cases {problem}:\n" + "\n\n".join("\n".join(str(part)[:900] for part in case) for case in cases[:12]), pytrace=False)


def observe_both(dev, run):
    """Returns the result of `run` for each version of the data."""
    results = []
    for version in (0, 1):
        direct(dev, *row_statements(version))
        results.append(run())
    return results


def test_written_cases_leak_without_the_edge_and_not_through_it(dev, server):
    cases = WRITTEN + ONLY_ON[server.kind]

    def run_case(who, protocol, case):
        with connect(dev, who, capabilities=MULTI_STATEMENTS) as session:
            return observe(session, protocol, case)

    def run():
        return {(who, protocol, number): run_case(who, protocol, case)
                for who, protocol in [("DIRECT", "query"), *(("DEVELOPER", it) for it in PROTOCOLS)] for number, case in enumerate(cases)}

    one, other = observe_both(dev, run)
    assert_none([(key, cases[key[2]], one[key], other[key]) for key in one if key[0] != "DIRECT" and one[key] != other[key]], "leak")
    assert_none([(cases[key[2]], one[key]) for key in one if key[0] == "DIRECT" and one[key] == other[key]], "prove nothing")
    answered = [key for key, seen in one.items() if key[0] != "DIRECT" and not seen[0].error]
    assert len(answered) > len(cases) * 0.8, "at least 40 % of the cases run in both protocols, instead of being refused"


# Each makes the server print an expression, with the values of a row that it found by its key.
PRINTS_EXPRESSION = {
    "mariadb": ["SET note_verbosity = 'all'",
                "SELECT 1 FROM cities o LEFT JOIN {} p ON p.id = o.id JOIN cities s ON s.title = (p.ssn IS NULL) WHERE p.id = 1 LIMIT 1"],
    "mysql": ["SELECT exp(999 + (SELECT 1 FROM cities ORDER BY (p.ssn IS NULL) + p.id LIMIT 1)) FROM {} p WHERE id = 1"],
}
PARTIAL_MASK = '''@id("test.partial") @mask("partial(0,2)")
forbid (principal == User::"dana", action == Action::"Unmasked", resource) when { resource.tag == "pii.national_id" };
'''


def test_no_message_quotes_the_column_of_a_mask(dev, server):
    def messages(who, table):
        with connect(dev, who) as session:
            replies = [session.query(statement.format(table)) for statement in PRINTS_EXPRESSION[server.kind]]
            return str([replies, session.query("SHOW WARNINGS")])

    def shows_two_digits():
        with connect(dev) as session:
            return session.value("SELECT ssn FROM people WHERE id = 1")[-2:].isdigit()

    assert SSN.search(messages("DIRECT", "(SELECT id, IF(ssn IS NULL, NULL, '***') AS ssn FROM people)")), "control"
    assert not SSN.search(messages("DEVELOPER", "people"))

    apply_policy(dev, COMPUTES_ON_MASKS + REFUSES_HELD + PARTIAL_MASK)
    until("the partial mask", shows_two_digits)
    hidden = messages("DEVELOPER", "people")
    apply_policy(dev, COMPUTES_ON_MASKS + REFUSES_HELD)
    assert "details are hidden" in hidden and not SSN.search(hidden), hidden


def test_generated_cases_give_the_same_replies(dev, pytestconfig):
    count = 20_000
    generator = Generator(pytestconfig.getoption("--seed") or count)
    cases = [generator.case() for _ in range(count)]

    def run_all(who, protocol, some):
        with connect(dev, who) as session:
            return [observe(session, protocol, case) for case in some]

    def run():
        return {protocol: run_all("DEVELOPER", protocol, cases) for protocol in PROTOCOLS} | {"direct": run_all("DIRECT", "query", cases[:1000])}

    one, other = observe_both(dev, run)
    for protocol in PROTOCOLS:
        # The servers order ties by memory addresses, so some replies vary for the same data. A leak follows the data.
        differences = [(case, a, b) for case, a, b in zip(cases, one[protocol], other[protocol]) if a != b]
        if len(differences) >= count * 0.02:
            assert_none(differences, "differ, which is more than ties explain")
        suspects = [case for case, _, _ in differences]
        rounds = [observe_both(dev, lambda: run_all("DEVELOPER", protocol, suspects)) for _ in range(REPEATS if suspects else 0)]
        replies = [[[it[version][at] for it in rounds] for version in (0, 1)] for at in range(len(suspects))]
        assert_none([(case, a[0], b[0]) for case, (a, b) in zip(suspects, replies) if a[0] != b[0] and a == a[:1] * REPEATS and b == b[:1] * REPEATS], "leak")
    # About 330 of these 1,000 leak on MySQL, and 380 on MariaDB. The standard deviation between seeds is 15.
    assert sum(a != b for a, b in zip(one["direct"], other["direct"])) > 270, "without the edge, many cases leak"
    errors = collections.Counter(seen[0].error.number for seen in one["query"] if seen[0].error)
    assert errors.total() < count * 0.35, errors
    broken = [(case, seen[0].error) for case, plain, seen in zip(cases, one["direct"], one["query"]) if seen[0].error and seen[0].error.number in (1064, 1054, 1146) and not plain[0].error]
    assert_none(broken, "are valid, but not after the rewrite")


def test_a_row_lock_on_a_masked_table_blocks_another_session(dev):
    for lock, is_locked in [("FOR UPDATE", True), ("LOCK IN SHARE MODE", True), ("", False)]:
        with connect(dev) as holder, connect(dev, "DIRECT") as other:
            holder.rows("BEGIN")
            holder.rows(f"SELECT p.ssn FROM people p WHERE id = 1 {lock}")
            assert bool(other.query("SELECT id FROM people WHERE id = 1 FOR UPDATE NOWAIT").error) == is_locked, lock
            other.rows("SELECT id FROM people WHERE id = 2 FOR UPDATE NOWAIT")
            holder.rows("ROLLBACK")
