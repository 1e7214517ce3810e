"""An undo restores the earlier rows exactly, or changes nothing."""

import collections
import random

import pytest

from .helpers import create
from .histories import SCHEMA, Histories

pytestmark = pytest.mark.timeout(1800)

HISTORY_COUNT = 1000


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    create(dev, "seat_log", SCHEMA)
    return dev


@pytest.fixture
def histories(dev, pytestconfig):
    return Histories(dev.url("DIRECT"), random.Random(pytestconfig.getoption("--seed") or 1))


def test_every_history_without_a_later_write_is_restored(histories):
    outcomes = collections.Counter(histories.run_one(None) for _ in range(HISTORY_COUNT))
    assert outcomes == {"undone": HISTORY_COUNT}


def test_a_later_write_is_never_lost(histories):
    writers = histories.application, histories.writer
    outcomes = [histories.run_one(writers[number % 2]) for number in range(HISTORY_COUNT)]
    assert HISTORY_COUNT / 2 < outcomes.count("undone") < HISTORY_COUNT
    assert any("were changed since" in outcome for outcome in outcomes), "control"


def test_an_undo_of_many_rows_finishes(dev, histories):
    dev.direct("CREATE TABLE many (id int PRIMARY KEY, n int); INSERT INTO many SELECT generate_series(1, 100000), 1; SELECT writ.cover('many')")
    [(change,)] = histories.writer.execute("WITH changed AS (UPDATE many SET n = 2) SELECT txid_current()")

    # A plan that joins the images with each other would take hours.
    histories.undoer.execute("SET statement_timeout = '5min'")
    assert isinstance(histories.undo([change]), int)
    assert dev.direct("SELECT sum(n) FROM many") == "100000"
