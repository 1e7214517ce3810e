"""Ends the child processes and connections of a test that failed or timed out, so that later tests are not affected."""

import contextlib
import glob
import os
import signal
import socket


def _children():
    found = set()
    for path in glob.glob("/proc/[0-9]*/stat"):
        with contextlib.suppress(OSError), open(path, encoding="utf-8", errors="replace") as file:
            if int(file.read().rsplit(")", 1)[1].split()[1]) == os.getpid():
                found.add(int(path.split("/")[2]))
    return found


def _sockets():
    """Returns the file descriptors of this process's sockets, by inode."""
    found = {}
    for fd in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            if (target := os.readlink(f"/proc/self/fd/{fd}")).startswith("socket:"):
                found[target] = int(fd)
    return found


class Leftovers:
    """The child processes and sockets that this process opens after this object is created."""

    def __init__(self):
        self._children, self._sockets = _children(), _sockets()

    def end(self):
        for pid in _children() - self._children:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for inode, fd in _sockets().items():
            if inode not in self._sockets:
                # Unlike close, shutdown wakes a thread that is blocked on the socket.
                with contextlib.suppress(OSError), socket.socket(fileno=os.dup(fd)) as duplicate:
                    duplicate.shutdown(socket.SHUT_RDWR)
