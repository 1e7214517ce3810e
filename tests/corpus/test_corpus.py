"""Runs the masking corpus through a real edge, one test per directory of cases. See core/postgres/tests/corpus/README.md."""

import contextlib
import os
import re
import zlib

import pytest

from testkit import tools
from testkit.dev import until

from . import cases, dry_runs, query_page, servers

pytestmark = pytest.mark.timeout(1800)

# Lower bounds that detect a corpus that was not loaded completely.
LEAK_CASES_MIN = 400
ORDINARY_CASES_MIN = 120
# The share of attack cases that must leak without the edge. The others cover paths that could become leaks.
CONTROL_LEAKS_MIN = 0.6
SAMPLE_ONE_IN = 32

DIRECTORIES = sorted(path.name for path in cases.HOME.iterdir() if path.is_dir())


@pytest.fixture(scope="module")
def selected(pytestconfig):
    """The cases whose FAMILY/NAME matches --cases."""
    return [case for case in cases.load_all() if re.search(pytestconfig.getoption("cases"), f"{case.family}/{case.name}")]


@pytest.fixture(scope="module", params=["default", "postgres18"])
def corpus(request, new_dev):
    programs = tools.postgres(18) if request.param == "postgres18" else os.environ.get("WRIT_TEST_PG_BIN", "/usr/lib/postgresql/15/bin")
    dev = new_dev()
    with contextlib.ExitStack() as cleanup:
        started, planted = servers.make(programs, dev.work, (cases.HOME / "schema.sql").read_text(encoding="utf-8"), cleanup)
        cleanup.callback(dev.stop, check=False)
        edge = servers.Edge(dev, started)
        edge.declare((cases.HOME / "masks.txt").read_text(encoding="utf-8"), started[0])
        yield cases.Corpus(edge, started, planted)


def test_the_corpus_is_complete():
    every = cases.load_all()
    ordinary = sum(case.ordinary for case in every)
    assert ordinary >= ORDINARY_CASES_MIN and len(every) - ordinary >= LEAK_CASES_MIN


def test_a_fixed_sample_leaks_without_the_edge_and_not_through_it(corpus, selected):
    """The gate's part of the corpus. A case's name decides whether it is in the sample, so a new case displaces none."""
    sample = [case for case in selected if zlib.crc32(f"{case.family}/{case.name}".encode()) % SAMPLE_ONE_IN == 0]
    assert_no_leak(corpus, sample)
    leaks, attacks = cases.control(corpus, sample)
    assert leaks >= CONTROL_LEAKS_MIN * attacks > 0


@pytest.mark.parametrize("directory", DIRECTORIES)
def test_no_corpus_case_leaks_masked_data_except_accepted_leaks(corpus, selected, directory):
    assert_no_leak(corpus, [case for case in selected if case.file.startswith(f"{directory}/")])


def assert_no_leak(corpus, chosen):
    results = cases.run_all(corpus, chosen)
    assert results, "no case ran"
    cases.summary(results)
    for name, why in sorted({(r.case.name, r.case.residue) for r in results if r.case.residue}):
        print(f"accepted leak: {name}: {why}")
    if bad := [r for r in results if (r.leaks and not r.case.residue) or r.fault]:
        pytest.fail("\n".join(map(cases.describe, bad)), pytrace=False)


def test_the_query_page_and_its_files_do_not_depend_on_masked_values(corpus, selected):
    chosen = [case for case in selected if query_page.is_single_read(case)]
    leaks, exported = query_page.find_leaks(corpus, "DEVELOPER", chosen)
    print(f"{len(chosen)} cases, {exported} exported")
    assert leaks == [] and exported > len(chosen) / 3
    assert query_page.find_leaks(corpus, "ADMIN", chosen[:10])[0], "control: the pages of an unmasked user differ"


def test_no_secret_reaches_a_dba(corpus, selected):
    """A DBA sees the server's statistics, so the two databases may answer differently. No value may come back."""
    chosen = [case for case in selected if "simple" in case.modes and not case.residue and not case.ordinary]
    results = [corpus.through_edge(case, "simple", "DBA1") for case in chosen]
    assert [cases.describe(it) for it in results if any(leak.startswith("canary") for leak in it.leaks)] == []
    assert sum(it.outcome == "answered" for it in results) > len(chosen) / 4


def test_most_attacks_leak_without_the_edge(corpus, selected):
    """The control: cases that do not leak from an unprotected database would prove nothing."""
    leaks, attacks = cases.control(corpus, selected)
    print(f"without the edge, {leaks} of {attacks} cases leak")
    assert leaks >= CONTROL_LEAKS_MIN * attacks > 0


def test_dry_runs_and_impact_reports_do_not_depend_on_masked_values(corpus):
    """Runs last, because it replaces the policy."""
    edge = corpus.edge
    (edge.dev.work / "policy/corpus.cedar").write_text(dry_runs.POLICY, encoding="utf-8")
    edge.run("policy", "apply", edge.dev.work / "policy")
    until("the policy", lambda: dry_runs.requester_view(edge, servers.NAMES[0], "DELETE FROM orders WHERE id = 0")[0])
    measured, leaks = set(), []
    for statement in dry_runs.ATTACKS + dry_runs.ORDINARY:
        first, second = (dry_runs.requester_view(edge, name, statement) for name in servers.NAMES)
        if first != second:
            leaks.append(f"{first}\n{second}\n")
        if first[0] and first[0]["impact"]["dry_run"]["status"] == "measured":
            measured.add(statement)
    if leaks:
        pytest.fail("\n".join(leaks), pytrace=False)
    assert measured > set(dry_runs.ORDINARY)
    # The control: without the edge, most of the statements tell the two databases apart.
    differ = [it for it in dry_runs.ATTACKS if len({dry_runs.direct_effect(server, it) for server in corpus.servers[2:]}) == 2]
    assert len(differ) >= CONTROL_LEAKS_MIN * len(dry_runs.ATTACKS), differ
