"""The driver of loadtest/run soak. Usage: soak.py WRIT-BINARY MINUTES SEED"""

import collections
import random
import re
import signal
import sys
import time

from testkit import tools

tools.importable("pymysql", "pymysql")

from approvals.helpers import now
from checks import SLACK, Checks, ResourceMonitor, has_grown
from faults import MAINTENANCE, random_faults
from installation import Installation
from workloads import Bank, Workloads

# After the last fault, clients may still report its errors for this long.
SETTLING_SECONDS = 30
# A lake keeps replaced files for ten minutes, so each half of the calm period must be that long to show a level count.
LAKE_FILES_MINUTES_MIN = 60
STARTED = time.monotonic()


def say(text):
    minutes, seconds = divmod(int(time.monotonic() - STARTED), 60)
    print(f"soak: {minutes:3}:{seconds:02}  {text}", file=sys.stderr, flush=True)


def print_table(titles, rows):
    for row in [titles, ["---"] * len(titles), *rows]:
        print("| " + " | ".join(map(str, row)) + " |")
    print()


def inject_faults(site, seconds, seed):
    """Injects faults for `seconds`, with the maintenance spread between them. Returns the recovery times, by kind."""
    started = time.monotonic()
    faults = random_faults(site, random.Random(seed))
    pending = list(MAINTENANCE)
    recoveries = collections.defaultdict(list)

    while (progress := (time.monotonic() - started) / seconds) < 1 or pending:
        done_count = len(MAINTENANCE) - len(pending)
        if pending and progress >= (done_count + 1) / (len(MAINTENANCE) + 1):
            task = pending.pop(0)
            kind, target, act = task.__name__, "", lambda: task(site)
        else:
            kind, target, act = next(faults)

        kind = kind.replace("_", " ")
        say(f"{kind} {target}")
        act()
        recoveries[kind].append(site.wait_until_healthy())
    return recoveries


def find_errors_since(workloads, since):
    violations = [f"{name}: {text}" for name, errors in workloads.errors.items() for at, text in errors if at >= since]
    names = {*workloads.successes, *workloads.errors}
    return violations + [f"{name} never succeeded" for name in names if not any(at >= since for at in workloads.successes[name])]


def search_logs(site, pattern):
    logs = [(it.name, (site.dev.work / f"{it.name}.log").read_text(errors="replace")) for it in site.writ_processes]
    return [f"{name}: {line}" for name, text in logs for line in re.findall(f".*{pattern}.*", text)]


def find_old_certificates(site):
    """Returns the refusals of a node's old certificate, except those right after the rotation."""
    lines = search_logs(site, "from a CA that has been replaced")
    counts = collections.Counter(line.partition(":")[0] for line in lines)
    return [line for line in lines if counts[line.partition(":")[0]] > len(site.nodes)]


def check_resources(peaks, minutes):
    claim = "Memory, file descriptors and file counts have levelled off"
    grown = [key for key, (first, second) in peaks.items() if has_grown(key[1], first, second)]
    if minutes < LAKE_FILES_MINUTES_MIN:
        claim += f" (the lakes' files are checked only in a run of {LAKE_FILES_MINUTES_MIN} minutes)"
        grown = [(name, resource) for name, resource in grown if not (name.startswith("lake") and resource == "files")]

    violations = [f"{resource} of {name}: {peaks[name, resource]}" for name, resource in grown if name != "control"]
    return claim, violations, all(("control", it) in grown for it in SLACK)


def run_checks(checks, calm_since):
    """Returns each claim with its violations, and whether its control was found. That is None if it has no control."""
    results = []
    for claim, check, plant_fault in checks.all():
        say(f"checking: {claim}")
        violations = list(check())
        plant_fault()
        results.append((claim, violations, len(check()) > len(violations)))

    workloads = checks.workloads
    results.append(("All work succeeds after the last fault", find_errors_since(workloads, calm_since), bool(find_errors_since(workloads, 0))))
    results.append(("No node keeps using its old certificate", find_old_certificates(checks.site), None))
    results.append(("No process panicked", search_logs(checks.site, "panicked at"), None))
    return results


def print_report(results, workloads, recoveries, peaks):
    controls = {True: "found", False: "**missed**", None: "none"}
    print_table(["Check", "Result", "Planted fault"],
                [(claim, f"**failed** ({len(violations)})" if violations else "passed", controls[control]) for claim, violations, control in results])
    print_table(["Work", "Succeeded", "Failed"],
                [(name, f"{len(times):,}", f"{len(workloads.errors[name]):,}") for name, times in sorted(workloads.successes.items())])
    print_table(["Event", "Count", "Longest recovery"], [(kind, len(times), f"{max(times):.0f} s") for kind, times in sorted(recoveries.items())])

    print("The peaks in the first and the second half of the time without faults:\n")
    names = dict.fromkeys(name for name, _ in peaks if name != "control")
    print_table(["Process", *SLACK], [(name, *("{:,} → {:,}".format(*peaks[name, resource]) for resource in SLACK)) for name in names])

    for claim, violations, _ in results:
        for violation in violations[:10]:
            say(f"{claim}: {violation:.600}")


def write_errors(workloads, path):
    """Saves every error that a client got, for a look at the messages."""
    errors = sorted((at, name, text) for name, errors in workloads.errors.items() for at, text in errors)
    path.write_text("".join(f"{at - STARTED:7.1f} {name}: {text!r:.600}\n" for at, name, text in errors), encoding="utf-8")


def soak(site, minutes, seed):
    say(f"starting the installation in {site.dev.work}")
    site.start()
    bank = Bank(site)
    bank.create()

    workloads = Workloads(bank)
    checks = Checks(bank, workloads, begun_at=now())
    workloads.start()
    try:
        recoveries = inject_faults(site, minutes * 40, seed)
        say("no more faults")
        time.sleep(SETTLING_SECONDS)

        calm_since = time.monotonic()
        monitor = ResourceMonitor(site, minutes * 20)
        time.sleep(minutes * 20)
        peaks = monitor.stop()
        workloads.stop()
    finally:
        write_errors(workloads, site.dev.work / "client-errors.log")

    checks.wait_for_lake()
    results = [*run_checks(checks, calm_since), check_resources(peaks, minutes)]
    print(f"{site.dev.writ('--version').stdout.strip()}, {minutes:g} minutes, seed {seed}, {now()[:10]}\n")
    print_report(results, workloads, recoveries, peaks)
    return all(not violations and control is not False for _, violations, control in results)


def main(binary, minutes, seed):
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    site = Installation(binary)
    site.dev.keep_files = True
    try:
        site.dev.keep_files = not soak(site, float(minutes), int(seed))
    finally:
        site.close()
        if site.dev.keep_files:
            say(f"failed with seed {seed}; the logs are in {site.dev.work}")
    return int(site.dev.keep_files)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
