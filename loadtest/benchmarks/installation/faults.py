"""The faults and the maintenance of the soak test. One runs at a time, and the installation must recover from each by itself."""

import shutil
import signal
import time

from installation import DISK_SIZE, RECOVERY_SECONDS_MAX
from testkit.dev import until

OUTAGE_SECONDS = (3, 25)


def kill(site, process, seconds):
    process.stop(signal.SIGKILL)
    time.sleep(seconds)
    process.start()


def pause(site, process, seconds):
    process.send_signal(signal.SIGSTOP)
    time.sleep(seconds)
    process.send_signal(signal.SIGCONT)


def cut_off(site, process, seconds):
    """Cuts the links to the other servers. Clients and the databases still reach an edge."""
    others = [it.name for it in site.processes if it is not process]
    links = [(process.name, other) for other in others] + [(other, process.name) for other in others]

    site.change_links(cut=links)
    time.sleep(seconds)
    site.change_links(heal=links)


def fill_disk(site, node, seconds):
    """Shrinks the disk to its files, and again whenever the node frees some space."""
    until("a full disk", lambda: node.resize_disk(shutil.disk_usage(node.data).used))
    ends_at = time.monotonic() + seconds
    while time.monotonic() < ends_at:
        time.sleep(0.2)
        node.resize_disk(shutil.disk_usage(node.data).used)
    assert node.resize_disk(DISK_SIZE)


def fail_over(site, seconds):
    """Loses the lake's writer, and promotes the standby. The former writer returns as the standby."""
    writer, standby = site.writer_and_standby()
    writer.stop(signal.SIGKILL)
    time.sleep(seconds)
    site.dev.run([site.dev.binary, "lake", "promote", "--config", standby.config], timeout=RECOVERY_SECONDS_MAX)
    writer.start()


def restart_in_turn(site):
    """Restarts each of Writ's processes gracefully, as an upgrade does."""
    for node in site.writ_processes:
        node.stop()
        node.start()
        site.wait_until_healthy()


def rotate_cluster_keys(site):
    """Replaces the CA, every node's certificate, and the keys that sign tokens and configurations."""
    site.dev.writ("cluster", "rotate-keys", token="ADMIN")


def rotate_checkpoint_key(site):
    writer, standby = site.writer_and_standby()
    writer.stop()
    site.dev.writ("lake", "key", "rotate", "--config", writer.config)
    writer.start()

    site.copy_checkpoint_key(writer, standby)
    standby.stop()
    standby.start()


# The keys rotate last, because a restart would hide a connection that keeps its old certificate.
MAINTENANCE = [restart_in_turn, rotate_checkpoint_key, rotate_cluster_keys]


def random_faults(site, random):
    """Yields the name, the target and the action of each fault, for ever. Each round has every fault once for each target."""
    faults = [(fault, process) for fault in (kill, pause, cut_off) for process in site.processes]
    faults += [(fill_disk, node) for node in site.writ_processes]
    faults.append((fail_over, None))

    while True:
        random.shuffle(faults)
        for fault, process in faults:
            arguments = [site, *([process] if process else []), random.uniform(*OUTAGE_SECONDS)]
            yield fault.__name__, process.name if process else "lake", lambda: fault(*arguments)
