#!/usr/bin/env python3
"""Checks a pack of `writ evidence export` without Writ, without a network, with Python's standard library alone.

    python3 verify-evidence.py DIR [--key checkpoint.pub] [--anchor 'writ-anchor ...'] [--seed 'your words' --size 25]

It looks whether the files are those of the list, whether the records are those that the lake signed, whether each table has a row for each of
its records and no other, and whether the tests give the results that the pack says. It ends with 0 where all is well, and names what is not (1).
"""
import argparse
import base64
import functools
import gc
import gzip
import hashlib
import io
import json
import os
import re
import sqlite3
import sys

from verify_evidence_tables import Expected, Reader, row_digest, us

QUERIES = "28a4c0f732cc6d74fee2323cd095713763c122333e906857039bed9a4da332c8"  # SHA-256 of all tests, one after the other by name
DAY_US, BEFORE_US = 86_400_000_000, 3_600_000_000  # the first checkpoint is an hour before the period
OF_LEAVERS = {"leaver-disabled.sql", "leaver-silent.sql"}
# What a pack leaves out of events: in which part, which fields, whether always, and what such a record is called.
LEFT_OUT = {
    "password_set": (None, {"salt", "keys"}, True, "passwords that were set (whose, by whom, when)"),
    "database_set": ("database", set("host port dbname username credential tls label client_certificate roles".split()), True,
                     "changes to databases (which, by whom, when)"),
    "approval_requested": ("request", {"statement_text", "bind_summary", "ahead"}, False, "requests for approval (who, for whom, when, the digest)"),
}
ERRORS = OSError, EOFError, ValueError, LookupError, TypeError, AttributeError, sqlite3.Error
found = []


def wrong(file, what):
    found.append(f"{file}: {what}")


def read(*path):
    with open(os.path.join(*path), "rb") as file:
        return file.read()


def sha256(*parts):
    return hashlib.sha256(b"".join(parts)).digest()


# --- The signature: Ed25519 as in RFC 8032 ---
P, ORDER = 2**255 - 19, 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, P - 2, P) % P


def point(data):
    y = int.from_bytes(data, "little")
    sign, y = y >> 255, y & ((1 << 255) - 1)
    square = (y * y - 1) * pow(D * y * y + 1, P - 2, P) % P
    x = pow(square, (P + 3) // 8, P)
    if (x * x - square) % P:
        x = x * pow(2, (P - 1) // 4, P) % P
    if y >= P or (x * x - square) % P or (x == 0 and sign):
        raise ValueError("no point of the curve")
    x = P - x if x & 1 != sign else x
    return x, y, 1, x * y % P


def add(p, q):
    a, b = (p[1] - p[0]) * (q[1] - q[0]) % P, (p[1] + p[0]) * (q[1] + q[0]) % P
    c, d = 2 * p[3] * q[3] * D % P, 2 * p[2] * q[2] % P
    e, f, g, h = b - a, d - c, d + c, b + a
    return e * f % P, g * h % P, f * g % P, e * h % P


def times(number, p):
    result = (0, 1, 1, 0)
    while number:
        result, p, number = (add(result, p) if number & 1 else result), add(p, p), number >> 1
    return result


BASE = point((4 * pow(5, P - 2, P) % P).to_bytes(32, "little"))


def signed_by(key, message, signature):
    s, challenge = int.from_bytes(signature[32:], "little"), hashlib.sha512(signature[:32] + key + message).digest()
    left = times(s, BASE)
    right = add(point(signature[:32]), times(int.from_bytes(challenge, "little") % ORDER, point(key)))
    same = all((left[i] * right[2] - right[i] * left[2]) % P == 0 for i in (0, 1))
    return len(signature) == 64 and s < ORDER and same


def checkpoint(text):
    """What a signed checkpoint says, the bytes that are signed, the key's name and the signature."""
    signed, key, signature = Reader(bytes.fromhex(text)).read("blob text blob")
    r = Reader(signed)
    if r.bytes(19) != b"writ checkpoint v1\n":
        raise ValueError("no checkpoint")
    said = dict(zip(("lake", "number", "size", "root", "heads", "at"), r.read("text number number hash *head time")))
    return {**said, "heads": {source: seq for source, seq, _ in said["heads"]}}, signed, key, signature


class Tree:
    """The lake's Merkle tree: what is not shown stands in it as the root of a subtree."""
    def __init__(self):
        self.size, self.subtrees = 0, []

    def push(self, count, digest):
        if count & (count - 1) or self.size % count:
            raise ValueError(f"what stands for record {self.size} is no part of the lake's tree")
        self.size += count
        while self.subtrees and self.subtrees[-1][0] == count:
            count, digest = count * 2, sha256(b"\1", self.subtrees.pop()[1], digest)
        self.subtrees.append((count, digest))

    def root(self):
        hashes = [digest for _, digest in reversed(self.subtrees)]
        return functools.reduce(lambda right, left: sha256(b"\1", left, right), hashes) if hashes else sha256()


def lines(directory, name, pairs=None):
    with gzip.open(os.path.join(directory, name), "rt", encoding="utf-8", newline="\n") as file:
        yield from map(json.JSONDecoder(object_pairs_hook=pairs).decode, file)


def apart(data):
    """Which bytes of a record its hashes are over, what it says without texts and values, and these, where they lie beside it."""
    if data[0] != 4:
        return data, data, b""
    end = 5 + int.from_bytes(data[1:5], "big")
    if data[end:] and sha256(data[end:]) != data[end - 32:end]:
        raise ValueError("a record's text and values are not those that it was written with")
    return data[:end], data[5:end - 32], data[end:]


def unproven(data, with_text):
    """What the rest of a record is that stands beside the hash of the whole; None: a pack leaves nothing out of such a record, or not this."""
    r = Reader(data)
    _, kind, source, _, _ = r.read("byte byte text number time")
    writer = source.split(":")[0] if source.startswith(("control-plane:", "lake:")) else "edge"
    if (kind, writer, with_text) == (6, "edge", False):
        p = Reader(r.read("text blob blob")[2])
        is_left_out = p.byte() == 2 and not any(detail for _, detail in p.read("*byte *relation *relation *text *pair")[4])
        return "statements (who, for whom, when, where, what was used, the decision, the approval)" if (
            is_left_out and r.read("byte byte ?text byte")[3] in (1, 3)) else None
    if (kind, writer, with_text) == (10, "lake", False):
        return "questions to the lake (who, when)" if r.read("text *text text text byte byte")[4:] in ([2, 1], [2, 3]) else None
    if (kind, writer) == (8, "control-plane"):
        _, name, _, payload = r.read("number text text text")
        part, fields, always, called = LEFT_OUT.get(name, (None, set(), False, None))
        rest = json.loads(payload) if part is None else json.loads(payload).get(part)
        return called if (always or not with_text) and isinstance(rest, dict) and not fields & set(rest) else None
    return None


def read_records(directory, manifest, first, last, anchors):
    """Puts the lake's tree together and compares its roots with those that are signed."""
    begin, with_text = first["size"] if first else 0, manifest["setup"]["with_text"]
    expected, tree, roots = Expected(manifest["setup"], begin, manifest["tables"]), Tree(), {}
    if us(manifest["setup"]["settings"]["outcome_before"]) != us(expected.end) - DAY_US:
        wrong("manifest.json", "its `outcome_before` is not a day before the period ends")
    if first and us(first["at"]) + BEFORE_US > us(expected.start) or last["at"] < expected.end:
        wrong("records.jsonl.gz", "its checkpoints are not around the period: records of it may be hidden")
    wanted = {begin, last["size"], *(anchor["records"] for anchor in anchors)}
    for line in lines(directory, "records.jsonl.gz"):
        index = line["index"]
        if index != tree.size:
            raise ValueError(f"record {tree.size} should come, and record {index} does: what is between was removed, or something was put in")
        if "record" in line:
            data = base64.b64decode(line["record"], validate=True)
            hashed, data, beside = apart(data)
            if with_text and hashed != data and not beside:
                raise ValueError(f"record {index} lacks its text and values, which this pack says that it has")
            leaf = bytes.fromhex(line["hash"]) if "hash" in line else sha256(b"\0", hashed)
            if "hash" in line:
                called = None if hashed != data else unproven(data, with_text)
                if not called:
                    raise ValueError(f"record {index} stands beside a hash that it does not have, and is none that this pack leaves a part out of")
                expected.unproven[called] = expected.unproven.get(called, 0) + 1
            expected.take(index, data, leaf, beside)
        elif index >= begin:
            raise ValueError(f"the records from {index} on are not shown, although they are of the period's time")
        tree.push(*((1, leaf) if "record" in line else (line["count"], bytes.fromhex(line["hash"]))))
        if tree.size in wanted:
            roots[tree.size] = tree.root()
    for said in filter(None, (first, last)):
        if said["size"] and roots.get(said["size"]) != said["root"]:
            wrong("records.jsonl.gz", f"they are not the {said['size']} records that the lake's checkpoint {said['number']} signs")
    if tree.size != last["size"]:
        wrong("records.jsonl.gz", f"there are {tree.size} records, and the lake signed {last['size']}")
    if first and first["lake"] != last["lake"]:
        wrong("manifest.json", "its checkpoints are of two lakes")
    for source in {*last["heads"], *expected.streams}:
        before, (_, end, here, *_) = first["heads"].get(source, 0) if first else 0, expected.streams.get(source, (0, 0, 0))
        signed = last["heads"].get(source, before) - before
        if signed != here or (here and end != last["heads"][source]):
            wrong("records.jsonl.gz", f"{source} wrote {signed} records in this time, and {here} are here")
    for anchor in anchors:
        if anchor["lake"] != last["lake"] or (anchor["records"] and roots.get(anchor["records"]) != anchor["root"]):
            wrong("records.jsonl.gz", f"the lake did not grow out of your anchor of {anchor['records']} records, or the pack cannot tell")
    expected.finish()
    return expected


def load(directory, manifest, expected):
    """Compares each table with the records, and makes a database of all."""
    database = sqlite3.connect(":memory:")
    database.create_function("string_to_array", 2, lambda text, _: text)
    database.create_function("array_has_any", 2, lambda a, b: a is not None and b is not None and bool(set(a.split(",")) & set(b.split(","))))
    database.create_function("date_trunc", 2, lambda _, time: time[:13])
    for table, columns in manifest["tables"].items():
        names, file, due = tuple(name for name, _ in columns), f"populations/{table}.jsonl.gz", expected.rows.get(table, {})
        database.execute(f"CREATE TABLE {table} ({', '.join(chr(34) + name + chr(34) for name in names)})")

        def checked():
            for number, row in enumerate(lines(directory, file, list), 1):
                named, values = zip(*row) if row else ((), ())
                count, *rest = due.pop(row_digest(values), (0,))
                if count > 1:
                    due[row_digest(values)] = count - 1, *rest
                if count == 0 or named != names:
                    wrong(file, f"row {number} is not what the records say: {json.dumps(dict(row))[:160]}")
                else:
                    yield values
        database.executemany(f"INSERT INTO {table} VALUES ({', '.join('?' * len(names))})", checked())
        if due:
            _, index, begins = min(due.values(), key=lambda row: str(row[2]))
            wrong(file, f"{len(due)} rows are missing, the first of {begins}, made of record or event {index}")
    return database


def run_tests(directory, database, manifest):
    results = json.loads(read(directory, "results.json"))
    texts = {name: read(directory, "queries", name).decode() for name in sorted(os.listdir(f"{directory}/queries"))}
    if hashlib.sha256("".join(texts.values()).encode()).hexdigest() != QUERIES:
        wrong("queries", "these are not the tests that this script knows: it is of another version, or they were changed")
    tables = {table: ", ".join(f"\"{name}\": '{kind}'" for name, kind in columns) for table, columns in manifest["tables"].items()}
    if dict(re.findall(r"TABLE (\w+) .* columns = {(.*)}", texts.pop("load.sql"))) != tables:
        wrong("manifest.json", "its tables are not those that the tests are for")
    for test in results["tests"]:
        cases, items = texts.pop(test["id"] + ".sql").split(";\n")[:2]
        cases, items = database.execute(cases).fetchone()[0], {item for item, in database.execute(items)}
        if (cases, items) != (test["cases"], set(test["items"])):
            wrong("results.json", f"{test['id']}: the rows give {len(items)} of {cases}, it says {len(test['items'])} of {test['cases']}")
    missing = set(texts) - (OF_LEAVERS if manifest["setup"]["leavers"] is None else set())
    if missing:
        wrong("results.json", f"the results of {', '.join(sorted(missing))} are missing")
    return results


def check(directory, options):
    text = read(directory, "manifest.json")
    if read(directory, "manifest.sha256").decode() != f"{hashlib.sha256(text).hexdigest()}  manifest.json\n":
        wrong("manifest.json", "it was changed: manifest.sha256 is of another one")
    manifest = json.loads(text)
    listed = {file["name"]: file["sha256"] for file in manifest["files"]}
    there = {os.path.relpath(os.path.join(root, name), directory) for root, _, names in os.walk(directory) for name in names}
    for name in sorted(there - set(listed) - {"manifest.json", "manifest.sha256"}):
        wrong(name, "it does not belong to the pack")
    for name, digest in listed.items():
        with open(os.path.join(directory, name), "rb") if name in there else io.BytesIO() as file:
            if hashlib.file_digest(file, "sha256").hexdigest() != digest:
                wrong(name, "its bytes were changed since the list of files was written" if name in there else "it is missing")
    first = manifest["first_checkpoint"] and checkpoint(manifest["first_checkpoint"])
    last = checkpoint(manifest["last_checkpoint"])
    trusted = read(options.key).decode().strip() if options.key else manifest["key"]
    for said, signed, key, signature in filter(None, (first, last)):
        if trusted and not signed_by(bytes.fromhex(trusted), signed, signature):
            wrong("manifest.json", f"checkpoint {said['number']} is not signed with this key; it says {key}")
    anchors = [dict(word.split("=", 1) for word in line.split()[1:]) for line in options.anchor]
    anchors = [{"lake": a["lake"], "records": int(a["records"]), "root": bytes.fromhex(a["root"])} for a in anchors]
    try:
        expected = read_records(directory, manifest, first and first[0], last[0], anchors)
    except ERRORS as error:
        return wrong("records.jsonl.gz", f"it cannot be read on: {error}")
    results = run_tests(directory, load(directory, manifest, expected), manifest)
    found.extend(f"results.json: the pack says itself: {doubt}" for doubt in results["doubts"])
    return last, expected, results, trusted


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", metavar="DIR")
    parser.add_argument("--key", help="the lake's public checkpoint key, from another place than the pack")
    parser.add_argument("--anchor", action="append", default=[], help="a line of `writ evidence anchor` that you kept")
    parser.add_argument("--seed", help="draw a sample of the statements by these words")
    parser.add_argument("--size", type=int, default=25)
    options = parser.parse_args()
    gc.disable()  # it would look through millions of rows again and again, and find nothing
    try:
        checked = check(options.directory, options)
    except ERRORS as error:
        wrong(options.directory, f"it cannot be read on: {error}")
    for line in found:
        print(line)
    if found:
        print("This pack is NOT as it was made.")
        return 1
    (last, _, key, _), expected, results, _ = checked
    whose = "is yours" if options.key else "is the one in the pack; with --key FILE it is one that you trust"
    if not checked[3]:
        whose = "is not in the pack: the signature was NOT checked. Give it with --key FILE"
    print(f"All {last['size']} records are in their places by checkpoint {last['number']} of {last['lake']}, which names key {key}. The key {whose}.")
    print(f"Every table has its rows, and {len(results['tests'])} tests give the results that the pack says.")
    if expected.unproven:
        which = "; ".join(f"{count} {called}" for called, count in expected.unproven.items())
        print("NOT proven, but the word of whoever exported it, is what these say, and that they are of this kind:", which)
    if options.seed is not None:
        drawn = sorted(expected.leaves, key=lambda index: sha256(options.seed.encode(), b"\0", expected.leaves[index]))
        print("Sample of the statements, by lake_index:", *drawn[:options.size])
    return 0


if __name__ == "__main__":
    sys.exit(main())
