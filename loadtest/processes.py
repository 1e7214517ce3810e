"""What the lake's processes for SQL take of the machine."""
import os
import pathlib


def below(pid):
    """All that a process has started, and they in turn; those that end meanwhile may be missing."""
    found = []
    for file in pathlib.Path(f"/proc/{pid}/task").glob("*/children"):
        try:
            found += [each for child in file.read_text().split() for each in [int(child), *below(child)]]
        except OSError:
            continue
    return found


def resident(pid):
    """In bytes."""
    return int(pathlib.Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")


def proportional(pid):
    """The same with a page that several have shared out among them (PSS): these add up to what the machine gives. Takes milliseconds."""
    return int(pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text().partition("\nPss:")[2].split()[0]) * 1024


def busy(pid):
    """How long it has had the processors, in seconds."""
    return sum(map(int, pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13])) / os.sysconf("SC_CLK_TCK")
