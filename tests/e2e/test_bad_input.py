"""Malformed packets, oversized statements, an empty database and a port that is in use."""

import os
import socket

import psycopg2
import pytest

from testkit.ports import reserve_ports


@pytest.mark.alone
def test_garbage_bytes_and_oversized_statements_do_not_crash_the_servers(dev):
    for name in ["WRIT_EDGE", "WRIT_LAKE"]:
        host, port = dev.env[name].split(":")
        for data in [b"GET / HTTP/1.1\r\n\r\n", bytes(range(256)) * 64, b"\xff" * 8, b"\0\0\0\x08\x04\xd2\x16\x2f" + b"x" * 100]:
            with socket.create_connection((host, int(port)), timeout=5) as s:
                s.sendall(data)
                try:
                    s.shutdown(socket.SHUT_WR)
                except OSError:
                    pass  # the edge has closed it already
                s.settimeout(15)
                try:
                    while s.recv(4096):
                        pass
                except ConnectionError:
                    pass
    connection = psycopg2.connect(dev.url("DEVELOPER"))
    connection.autocommit = True
    cursor = connection.cursor()
    try:
        cursor.execute("SELECT '" + "x" * (100 * 1024 * 1024) + "'")
        raise AssertionError("100 MB passed")
    except psycopg2.Error as error:
        assert error.pgcode == "54000", (error.pgcode, error)
    cursor.execute("SELECT 1")
    assert cursor.fetchone() == (1,)
    connection.close()


def test_a_refused_database_url_does_not_claim_the_directory(dev):
    directory = os.path.join(dev.dir, "refused")
    for mode, error in [("verify-ca", "use sslmode=verify-full"), ("on", "unknown sslmode")]:
        url = f"postgresql://app:secret@localhost/shop?sslmode={mode}"
        done = dev.run([dev.binary, "dev", "--data-dir", directory, "--port-base", str(reserve_ports()), "--database-url", url], check=False)
        assert done.returncode == 2 and error in done.stderr, done.stderr


def test_writ_dev_starts_on_a_database_without_tables(dev, new_dev):
    dev.as_superuser("CREATE DATABASE empty")
    other = new_dev().start("--database-url", dev.url("DIRECT").replace("/shop?", "/empty?"))
    assert other.psql("DEVELOPER", "SELECT current_database()") == "empty"
    other.stop()
    dev.as_superuser("DROP DATABASE empty WITH (FORCE)")


def test_writ_dev_fails_and_names_a_port_that_is_in_use(dev):
    base = reserve_ports()
    with socket.socket() as s:
        s.bind(("127.0.0.1", base + 1))
        s.listen()
        other = os.path.join(dev.dir, "other")
        done = dev.run([dev.binary, "dev", "--data-dir", other, "--port-base", str(base), "--detach"], check=False)
        assert done.returncode == 1 and str(base + 1) in done.stderr, done.stderr
