"""Measures the memory and CPU time of the lake's SQL processes."""
import os
import pathlib


def below(pid):
    """Lists the descendants of a process. Processes that exit meanwhile may be missing."""
    found = []
    for file in pathlib.Path(f"/proc/{pid}/task").glob("*/children"):
        try:
            found += [each for child in file.read_text().split() for each in [int(child), *below(child)]]
        except OSError:
            continue
    return found


def resident(pid):
    """Returns the resident memory in bytes."""
    return int(pathlib.Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")


def proportional(pid):
    """Returns the proportional set size (PSS), which can be summed over processes. Takes milliseconds."""
    return int(pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text().partition("\nPss:")[2].split()[0]) * 1024


def busy(pid):
    """Returns the CPU time in seconds."""
    return sum(map(int, pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13])) / os.sysconf("SC_CLK_TCK")
