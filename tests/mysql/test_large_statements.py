"""On both engines, the analysis of a large statement does not occupy the thread that sessions share."""

import pathlib

import pytest

from .servers import install_mariadb


@pytest.fixture(scope="module")
def dev(new_dev):
    install_mariadb()
    return new_dev().start("--mysql", "--separate")


def thread_nanoseconds(dev, prefix):
    """Returns the CPU time of the edge's threads whose name starts with `prefix`."""
    total = 0
    for thread in pathlib.Path(f"/proc/{dev.env['WRIT_PID_EDGE']}/task").iterdir():
        try:
            if (thread / "comm").read_text().startswith(prefix):
                total += int((thread / "schedstat").read_text().split()[0])
        except (FileNotFoundError, ProcessLookupError):
            continue
    return total


def shared_thread_share(dev, session, statements):
    """Runs statements, and returns the share of their CPU time that the shared threads had."""
    shared = thread_nanoseconds(dev, "sessions-")
    separate = thread_nanoseconds(dev, "large-input")
    for statement in statements:
        assert session.run(statement).ok() == [("***-**-****",)]

    shared = thread_nanoseconds(dev, "sessions-") - shared
    separate = max(0, thread_nanoseconds(dev, "large-input") - separate)
    return shared / (shared + separate)


def query(value_count):
    return f"SELECT ssn FROM customers WHERE id = 1 AND id IN ({', '.join(map(str, range(value_count)))})"


def test_a_large_statement_is_analyzed_on_another_thread(dev, shop):
    session = shop.connect()
    assert shared_thread_share(dev, session, map(query, range(1000, 1020))) > 0.9, "control"
    assert shared_thread_share(dev, session, map(query, range(20_000, 20_003))) < 0.3
