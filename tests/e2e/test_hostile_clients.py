"""Clients that stop reading or never finish the start-up do not affect other clients."""

import ctypes
import socket
import subprocess
import time

import pytest

from testkit.dev import until

# What the edge may take for one client that reads nothing, in bytes: its buffers for both sides, with room to spare.
UNREAD_BYTES_MAX = 48 << 20
# The test's value of `login_timeout_seconds`, and the default.
LOGIN_SECONDS, DEFAULT_LOGIN_SECONDS = 3, 10
# An option of prctl(2), which child processes inherit.
PR_SET_THP_DISABLE = 41


@pytest.fixture(scope="module")
def dev(new_dev):
    """An instance without transparent huge pages, with which one touched byte would count as 2 MB."""
    prctl = ctypes.CDLL(None).prctl
    assert prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0) == 0
    try:
        return new_dev().start("--separate")
    finally:
        prctl(PR_SET_THP_DISABLE, 0, 0, 0, 0)


def edge_bytes(dev):
    """What it has allocated. Its program and the spool's next 32 MiB are files, which come into memory when they please."""
    with open(f"/proc/{dev.env['WRIT_PID_EDGE']}/status", encoding="ascii") as file:
        return next(int(line.split()[1]) << 10 for line in file if line.startswith("RssAnon"))


def test_a_client_that_stops_reading_causes_backpressure_not_memory_growth(dev):
    # A new edge also allocates for its first session, and for the first use of each session thread.
    for _ in range(8):
        dev.psql("DEVELOPER", "COPY (SELECT repeat('x', 1000) FROM generate_series(1, 10)) TO STDOUT")
    before = edge_bytes(dev)
    rows = "SELECT repeat('x', 1000) FROM generate_series(1, 2000000)"
    reader = subprocess.Popen(["psql", dev.url("DEVELOPER"), "-qAtX", "-v", "FETCH_COUNT=0", "-c",
                               f"COPY ({rows}) TO STDOUT"], stdout=subprocess.PIPE)
    waits = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'ClientWrite'"
    try:
        until("the server waits", lambda: dev.psql("DIRECT", waits) == "t")
        grown = edge_bytes(dev) - before
        assert grown < UNREAD_BYTES_MAX, f"{grown} bytes for what nobody reads"
        assert dev.psql("DEVELOPER", "SELECT 'served'") == "served", "others are"
    finally:
        reader.kill()
        reader.communicate()
    until("the end", lambda: dev.psql("DIRECT", waits) == "f")


@pytest.mark.alone
def test_incomplete_handshakes_time_out_and_do_not_block_other_clients(new_dev):
    dev = new_dev()
    dev.env["WRIT_EDGE_LOGIN_TIMEOUT_SECONDS"] = str(LOGIN_SECONDS)
    dev.start("--separate")
    host, port = dev.env["WRIT_EDGE"].split(":")
    began = time.monotonic()
    half = [socket.create_connection((host, int(port)), timeout=DEFAULT_LOGIN_SECONDS) for _ in range(200)]
    for number, stream in enumerate(half):
        # Nothing, half a length, TLS that is not begun, and a length that never comes.
        stream.sendall([b"", b"\0\0", b"\x16\x03", b"\0\0\x27\x10\0\x03"][number % 4])
    assert dev.psql("DEVELOPER", "SELECT 'served'") == "served"
    for stream in half:
        try:
            while stream.recv(1024):
                pass
        except ConnectionError:
            pass
        stream.close()
    assert LOGIN_SECONDS <= time.monotonic() - began < DEFAULT_LOGIN_SECONDS, "each has its time, and no more"
