"""Selects the tests of the gate, and keeps other tests away from one that is marked `alone`."""

import contextlib
import fcntl
import os
import pathlib

import pytest

from .paths import ROOT

_ROWS = (ROOT / "tests/gate.tsv").read_text(encoding="utf-8").splitlines()
GATE = {row.split("\t")[0] for row in _ROWS if row.startswith("tests/")}


def is_gate_module(path):
    return any(ROOT / test.split("::")[0] == path for test in GATE)


def select_gate(items, is_complete):
    """Returns the items that the gate lists. With `is_complete`, `items` must contain all of them."""
    selected = [item for item in items if item.nodeid in GATE]
    missing = GATE - {item.nodeid for item in selected}
    if is_complete and missing:
        raise pytest.UsageError(f"tests/gate.tsv lists tests that do not exist: {', '.join(sorted(missing))}")
    return selected


@contextlib.contextmanager
def turn(is_alone):
    """Waits until a test may start. The workers of one run share a lock, which an `alone` test holds exclusively."""
    directory = pathlib.Path(os.environ["WRIT_TEST_RUN_DIRECTORY"])
    with open(directory / "running.lock", "w+b") as running:
        # While an `alone` test waits in this queue, no other test can start ahead of it.
        with open(directory / "queue.lock", "wb") as queue:
            fcntl.lockf(queue, fcntl.LOCK_EX)
            fcntl.lockf(running, fcntl.LOCK_EX if is_alone else fcntl.LOCK_SH)
        yield
