"""The lake gives the same answer as PostgreSQL or refuses the query. sql_comparison.py describes the format of a case."""

import datetime
import pathlib

import pytest

from . import sql_comparison, sql_grammar

pytestmark = [pytest.mark.lake, pytest.mark.timeout(1200)]

FILES = sorted(pathlib.Path(__file__).with_name("answers").glob("*.sql"))
assert FILES, "no cases"
# Each of these files takes minutes. The dialect is frozen, so they rarely find a regression.
LONG_FILES = {"aggregates", "names", "numbers", "plans", "queries", "texts", "times"}
assert LONG_FILES < {path.stem for path in FILES}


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


@pytest.mark.parametrize("path", [pytest.param(it, id=it.stem, marks=[pytest.mark.long] * (it.stem in LONG_FILES)) for it in FILES])
def test_handwritten_queries_match_postgresql_or_are_refused(sides, pytestconfig, path):
    check_cases(sides, path.name, path.read_text().split("\n"), pytestconfig.getoption("cases"))


def check_generated(sides, config, default_seed, count):
    seed = default_seed if config.getoption("seed") is None else config.getoption("seed")
    print(f"--seed {seed}")
    check_cases(sides, "grammar", sql_grammar.cases(seed, count), config.getoption("cases"))


@pytest.mark.long
def test_generated_queries_match_postgresql_or_are_refused(sides, pytestconfig):
    check_generated(sides, pytestconfig, 1, 240)


@pytest.mark.long
@pytest.mark.timeout(7200)
def test_generated_queries_with_a_daily_seed_match_postgresql_or_are_refused(sides, pytestconfig):
    check_generated(sides, pytestconfig, int(datetime.date.today().strftime("%Y%m%d")), 5000)
