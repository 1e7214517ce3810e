"""The relay of `deploy/regions` drops a connection whose process it cannot find."""

import os
import runpy
import socket

from testkit.paths import ROOT

caller = runpy.run_path(str(ROOT / "deploy/regions.d/relay.py"))["caller"]


def test_the_relay_finds_a_process_that_closes_another_file_during_the_search(monkeypatch):
    readlink = os.readlink

    with open(os.devnull, "rb") as other, socket.create_server(("127.0.0.1", 0)) as server:
        closing = f"/proc/{os.getpid()}/fd/{other.fileno()}"

        def close_and_read(path):
            if path == closing:
                other.close()
            return readlink(path)

        monkeypatch.setattr(os, "readlink", close_and_read)
        with socket.create_connection(server.getsockname()) as client:
            assert caller(client.getsockname(), server.getsockname()) == os.getpid()
        assert other.closed, "control"
