"""The lake gives the same answer as PostgreSQL or refuses the query. sql_comparison.py describes the format of a case."""

import pathlib

import pytest

from . import sql_comparison, sql_grammar

pytestmark = pytest.mark.timeout(1200)

FILES = sorted(pathlib.Path(__file__).with_name("answers").glob("*.sql"))
assert FILES, "no cases"


@pytest.fixture(scope="module")
def sides(new_dev):
    """Connections to the lake and to a PostgreSQL database with the same rows."""
    return sql_comparison.prepare(new_dev().start("--separate").env)


def check_cases(sides, name, lines, only):
    lake, postgres = sides
    counts, failures = sql_comparison.run_file(name, lines, (lake.url, postgres.url), only)
    print("; ".join(f"{count} {verdict}" for verdict, count in counts.most_common()))
    assert counts, f"no case of {name} ran"
    assert sql_comparison.extent(lake) == sql_comparison.extent(postgres), "the lake's rows have changed meanwhile"
    if failures:
        pytest.fail(f"{len(failures)} of {counts.total()} cases fail:\n" + "\n".join(failures), pytrace=False)


def test_the_comparison_detects_differences(sides):
    lake, postgres = sides
    for ours, theirs in sql_comparison.CONTROLS:
        for binary in (False, True):
            found = sql_comparison.compare(lake.ask(ours, binary), postgres.ask(theirs, binary), theirs)
            assert found[0] == "WRONG", (ours, found)


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_handwritten_queries_match_postgresql_or_are_refused(sides, pytestconfig, path):
    check_cases(sides, path.name, path.read_text().split("\n"), pytestconfig.getoption("cases"))


@pytest.mark.timeout(7200)
def test_generated_queries_match_postgresql_or_are_refused(sides, pytestconfig):
    seed = pytestconfig.getoption("seed") or 1
    print(f"--seed {seed}")
    check_cases(sides, "grammar", sql_grammar.cases(seed, 5000), pytestconfig.getoption("cases"))
