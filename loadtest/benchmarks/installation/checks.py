"""The checks of the soak test. Each returns its violations. Its control then plants a fault, which the same check must find."""

import collections
import os
import pathlib
import re
import shutil
import sys
import threading
import time

from installation import BUCKET, RECOVERY_SECONDS_MAX
from testkit.dev import until
from testkit.paths import VERIFY_EVIDENCE
from workloads import ACCOUNT_COUNT, ENGINES, OPENING_CENTS, OUTCOME_UNKNOWN, DatabaseError

SAMPLE_SECONDS = 2
# A resource has levelled off if its peak in the second half of the calm period exceeds that in the first half by at most
# this share, plus the slack.
GROWTH_MAX = 0.15
SLACK = {"MiB": 32, "file descriptors": 16, "files": 64}
LEAKING_PROGRAM = """
import sys, time
kept = []
for step in range(1, 101):
    kept += [b"x" * 2**21, *(open(f"{sys.argv[1]}/{step}-{it}", "w") for it in range(4))]
    time.sleep(float(sys.argv[2]) / 100)
time.sleep(3600)
"""
STATEMENT_ID = re.compile(r"(?:transfer|remark)_\d+_[a-z]+")


class Checks:
    def __init__(self, bank, workloads, begun_at):
        self.bank, self.workloads, self.begun_at = bank, workloads, begun_at
        self.site, self.dev = bank.site, bank.dev

    def all(self):
        """Returns each check's claim, the check, and the control."""
        return [
            ("The balances add up, and match the transfers", self.find_wrong_balances, self.change_a_balance),
            ("Every client was told the truth about its commit", self.find_false_replies, self.delete_a_committed_change),
            ("Every committed change has one row in `statements`, with success or an unknown outcome", self.find_unrecorded_changes, self.bypass_writ),
            ("No masked principal saw a planted value", lambda: self.workloads.leaks, self.read_unmasked),
            ("No approval ran twice", self.find_repeated_approvals, self.repeat_an_approved_change),
            ("An evidence pack verifies, with both verifiers", self.find_faults_in_pack, self.damage_pack),
            ("The lake verifies, in the bucket and in a copy", self.find_faults_in_lake, self.damage_lake),
        ]

    def wait_for_lake(self):
        """Waits until the lake has every edge's records, which arrive in order."""
        for edge in self.site.edges:
            alias = f"latest_{time.monotonic_ns()}"
            until(edge.name, lambda: self.bank.query("postgresql", "DEVELOPER", f"SELECT 1 AS {alias}", edge), ignore=DatabaseError)
            sql = f"SELECT 1 FROM statements WHERE statement_text = 'SELECT 1 AS {alias}' AND ended_at IS NOT NULL"
            until(f"the records of {edge.name}", lambda: self.dev.lake(sql), RECOVERY_SECONDS_MAX, 1, AssertionError)

    # ---- the databases ---------------------------------------------------------------------------------------------

    def find_wrong_balances(self):
        violations = []
        for engine in ENGINES:
            expected = dict.fromkeys(range(ACCOUNT_COUNT), OPENING_CENTS)
            for source, target, cents in self.bank.query_directly(engine, "SELECT source, target, cents FROM transfers"):
                expected[source] -= cents
                expected[target] += cents

            actual = dict(self.bank.query_directly(engine, "SELECT id, cents FROM accounts"))
            violations += [f"account {it} on {engine} has {actual.get(it)}, not {cents}" for it, cents in expected.items() if actual.get(it) != cents]
        return violations

    def change_a_balance(self):
        self.bank.query_directly("mysql", "UPDATE accounts SET cents = cents + 1 WHERE id = 1")

    def committed_changes(self):
        sql = "SELECT id FROM transfers UNION ALL SELECT id FROM remarks"
        return {row[0].removesuffix("row") for engine in ENGINES for row in self.bank.query_directly(engine, sql)}

    def find_false_replies(self):
        committed = self.committed_changes()
        return [f"{change} was reported as {outcome}" for change, outcome in self.workloads.outcomes.items()
                if outcome != "unknown" and (outcome == "committed") != (change in committed)]

    def delete_a_committed_change(self):
        change = next(it for it, outcome in self.workloads.outcomes.items() if it.startswith("remark") and outcome == "committed")
        for engine in ENGINES:
            self.bank.query_directly(engine, f"DELETE FROM remarks WHERE id = '{change}row'")

    def find_repeated_approvals(self):
        changes = [word for engine in ENGINES for word in self.bank.query_directly(engine, "SELECT history FROM approved_changes")[0][0].split()]
        violations = [f"{change} ran {count} times" for change, count in collections.Counter(changes).items() if count > 1]

        repeated = self.dev.lake("SELECT approval_id FROM statements WHERE statement_text LIKE 'UPDATE approved_changes%' AND effect = 'forwarded' "
                                 "GROUP BY approval_id HAVING count(*) > 1")
        return violations + [f"the lake has several statements for {it['approval_id']}" for it in repeated]

    def repeat_an_approved_change(self):
        self.bank.query_directly("postgresql", "UPDATE approved_changes SET history = history || history")

    def read_unmasked(self):
        self.workloads.screen("an administrator", self.bank.query("postgresql", "ADMIN", "SELECT * FROM accounts WHERE id = 1"))

    # ---- the audit log ---------------------------------------------------------------------------------------------

    def find_unrecorded_changes(self):
        sql = ("SELECT concat(statement_text, bind_values) AS text, sqlstate FROM statements "
               "WHERE effect = 'forwarded' AND protocol <> 'parse' AND relations_written ~ 'accounts|transfers|remarks'")
        outcomes = collections.defaultdict(list)
        for row in self.dev.lake(sql):
            for statement in STATEMENT_ID.findall(row["text"]):
                outcomes[statement].append(row["sqlstate"])

        violations = []
        for change in self.committed_changes():
            for part in ("debit", "credit", "row") if change.startswith("transfer") else ("row",):
                if outcomes[change + part] not in ([None], [OUTCOME_UNKNOWN]):
                    violations.append(f"{change}{part} has the outcomes {outcomes[change + part]}")
        return violations

    def bypass_writ(self):
        self.bank.query_directly("postgresql", "INSERT INTO remarks VALUES ('remark_0_row')")

    def find_faults_in_pack(self):
        pack = self.dev.work / "pack"
        if not pack.exists():
            ended_at = self.dev.lake("SELECT to_char(max(time), 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"') AS at FROM statements")[0]["at"]
            export = "evidence", "export", "--framework", "soc2", "--from", self.begun_at, "--to", ended_at, "--out", pack
            if failures := self._failures_of([self.dev.binary, *export]):
                return failures
        return self._failures_of([self.dev.binary, "evidence", "verify", pack], [sys.executable, VERIFY_EVIDENCE, pack])

    def damage_pack(self):
        flip_a_byte(max((it for it in (self.dev.work / "pack").rglob("*") if it.is_file()), key=lambda it: it.stat().st_size))

    def find_faults_in_lake(self):
        """Stops the lake, so that its files can be copied."""
        copy = self.dev.work / "lake-copy"
        if not copy.exists():
            writer, _ = self.site.writer_and_standby()
            writer.stop()
            shutil.copytree(writer.data, copy, ignore=shutil.ignore_patterns("control", "*.sock"))

        key = "--key", copy / "keys/checkpoint.pub"
        return self._failures_of(*([self.dev.binary, "audit", "verify", place, *key] for place in (BUCKET, copy)))

    def damage_lake(self):
        for path in (self.dev.work / "lake-copy/tables/records").rglob("*.parquet"):
            flip_a_byte(path)

    def _failures_of(self, *commands):
        results = (self.dev.run(command, check=False, timeout=3600) for command in commands)
        return [f"{it.args[1:3]}: {it.stderr or it.stdout}" for it in results if it.returncode != 0]


def flip_a_byte(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 0xFF
    path.write_bytes(data)


class ResourceMonitor:
    """Samples the memory, the file descriptors and the files of Writ's processes, and of a control that leaks all three."""

    def __init__(self, site, seconds):
        leaks = site.dev.work / "leaks"
        leaks.mkdir()
        control = site.dev.spawn("leaks", sys.executable, "-c", LEAKING_PROGRAM, leaks, seconds)

        self._watched = {it.name: (it.pid, it.data) for it in site.writ_processes} | {"control": (control.pid, leaks)}
        self._samples = collections.defaultdict(list)
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._sample, daemon=True)
        self._thread.start()

    def _sample(self):
        while not self._stopping.wait(SAMPLE_SECONDS):
            for name, (pid, directory) in self._watched.items():
                for resource, amount in measure(pid, directory).items():
                    self._samples[name, resource].append(amount)

    def stop(self):
        """Returns the peaks of both halves of the period, by process and resource."""
        self._stopping.set()
        self._thread.join()
        return {key: (max(samples[:len(samples) // 2]), max(samples[len(samples) // 2:])) for key, samples in self._samples.items()}


def measure(pid, directory):
    """The amounts of a process that has exited are infinite, because a restart would hide a leak."""
    try:
        status = pathlib.Path(f"/proc/{pid}/status").read_text(encoding="utf-8")
        memory_mib = int(re.search(r"RssAnon:\s+(\d+)", status)[1]) // 1024
        descriptors = len(os.listdir(f"/proc/{pid}/fd"))
    except (OSError, TypeError):
        return dict.fromkeys(SLACK, float("inf"))
    return {"MiB": memory_mib, "file descriptors": descriptors, "files": sum(len(files) for _, _, files in os.walk(directory))}


def has_grown(resource, first_peak, second_peak):
    return second_peak == float("inf") or second_peak > first_peak * (1 + GROWTH_MAX) + SLACK[resource]
