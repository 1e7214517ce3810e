"""Reserves TCP ports, so that parallel workers and concurrent runs never choose the same ones."""

import contextlib
import socket

BLOCK_SIZE = 20
# Below the ephemeral range: an outgoing connection cannot take the port of a server while a test restarts it.
BLOCKS = range(10000, 17000, BLOCK_SIZE)

_reservations = []


def reserve_ports():
    """Returns the first of BLOCK_SIZE consecutive free ports. They stay reserved until this process exits."""
    for base in BLOCKS:
        # An abstract socket name is a machine-wide lock that the kernel releases with its owner.
        reservation = socket.socket(socket.AF_UNIX)
        try:
            reservation.bind(f"\0writ-test-ports-{base}")
            with contextlib.ExitStack() as probes:
                for port in range(base, base + BLOCK_SIZE):
                    probes.enter_context(socket.socket()).bind(("127.0.0.1", port))
        except OSError:
            reservation.close()
            continue
        _reservations.append(reservation)
        return base
    raise RuntimeError(f"no {BLOCK_SIZE} consecutive free ports between {BLOCKS.start} and {BLOCKS.stop}")
