#!/usr/bin/env python3
"""Checks a pack of `writ evidence export` without Writ, without a network, with Python's standard library alone.

    python3 verify-evidence.py DIR [--key checkpoint.pub] [--anchor 'writ-anchor ...'] [--seed 'your words' --size 25]

It looks whether the files are those of the list and the records those that the lake signed. It puts the records into SQLite, makes each table again
by the pack's tables/*.sql, runs queries/*.sql, and holds the report against them. It ends with 0 where all is so, and names what is not (1).
"""
import argparse, base64, collections, datetime, functools, gzip, hashlib, json, pathlib, re, sqlite3, zipfile, zlib

# The SQL of a pack is run only if it is this: in the pack's directory, `LC_ALL=C sha256sum -z queries/* tables/* | sha256sum`.
KNOWN_SQL = "8522c9169955d82a61e969d5b194ce3500463af4296b6fbf145cd8c9bd17898d"
DAY_US, BEFORE_US = 86_400_000_000, 3_600_000_000  # the first checkpoint is an hour before the period
EPOCH, LAST_SHOWN_US, COUNT_MAX = datetime.datetime(1970, 1, 1), 9_214_646_399_999_999, 1 << 50
KINDS = """select insert update delete merge truncate copy_in copy_out copy_server_file copy_program create alter drop grant role
 set_role set transaction cursor prepare explain notify lock maintenance do call discard server empty unknown""".split()
DECISIONS, EFFECTS = ("allow", "mask", "hold", "deny"), ("forwarded", "withheld")
ERRORS = OSError, EOFError, ValueError, LookupError, TypeError, AttributeError, ArithmeticError, sqlite3.Error, zipfile.BadZipFile, zlib.error
found, database = [], sqlite3.connect(":memory:")
lines = functools.partial(gzip.open, mode="rt", encoding="utf-8", newline="\n")


def wrong(file, what):
    found.append(f"{file}: {what}")


def sha256(*parts):
    return hashlib.sha256(b"".join(parts)).digest()


def moment(micros):
    return (EPOCH + datetime.timedelta(0, 0, min(max(micros, 0), LAST_SHOWN_US))).isoformat("T", "microseconds")


def us(time):
    return (datetime.datetime.fromisoformat(time) - EPOCH) // datetime.timedelta(microseconds=1)


def insert(table, *values):
    database.execute(f"INSERT INTO {table} VALUES (?{', ?' * (len(values) - 1)})", values)


# --- The signature: Ed25519 as in RFC 8032 ---
P, ORDER = 2**255 - 19, 2**252 + 27742317777372353535851937790883648493
D, BASE = -121665 * pow(121666, -1, P) % P, (4 * pow(5, -1, P) % P).to_bytes(32, "little")


def point(data):
    sign, y = divmod(int.from_bytes(data, "little"), 2**255)
    square = (y * y - 1) * pow(D * y * y + 1, P - 2, P) % P
    x = pow(square, (P + 3) // 8, P)
    if (x * x - square) % P:
        x = x * pow(2, (P - 1) // 4, P) % P
    if y >= P or (x * x - square) % P or (x == 0 and sign):
        raise ValueError("no point of the curve")
    return P - x if x & 1 != sign else x, y


def add(p, q):
    (x1, y1), (x2, y2) = p, q
    both = D * x1 * x2 * y1 * y2
    return (x1 * y2 + x2 * y1) * pow(1 + both, -1, P) % P, (y1 * y2 + x1 * x2) * pow(1 - both, -1, P) % P


def times(number, p):
    result = 0, 1
    while number:
        result, p, number = (add(result, p) if number & 1 else result), add(p, p), number >> 1
    return result


def signed_by(key, message, signature):
    s, challenge = (int.from_bytes(data, "little") for data in (signature[32:], hashlib.sha512(signature[:32] + key + message).digest()))
    return len(signature) == 64 and s < ORDER and times(s, point(BASE)) == add(point(signature[:32]), times(challenge % ORDER, point(key)))


# --- Records and checkpoints ---
class Reader:
    """Their bytes: numbers with seven bits a byte, texts and lists with their length in front."""
    def __init__(self, data):
        self.data, self.at = data, 0

    def read(self, shape):
        """Values by the names of their kinds: `?text` may be there, `*text` is a list."""
        return [FIELDS[kind](self) for kind in shape.split()]

    def bytes(self, count):
        self.at += count
        if self.at > len(self.data):
            raise ValueError("it ends too early")
        return self.data[self.at - count:self.at]

    def byte(self):
        self.at += 1
        return self.data[self.at - 1]

    def number(self):
        byte, self.at = self.data[self.at], self.at + 1
        return byte if byte < 128 else byte - 128 + (self.number() << 7)


FIELDS = {
    "byte": Reader.byte, "number": Reader.number, "count": lambda r: min(r.number(), COUNT_MAX), "hash": lambda r: r.bytes(32),
    "blob": lambda r: r.bytes(r.number()), "text": lambda r: r.bytes(r.number()).decode(), "texts": lambda r: ",".join(*r.read("*text")),
    "time": lambda r: moment(int.from_bytes(r.bytes(8), "big", signed=True)),
    "quote": lambda r: r.read({1: "text", 2: "none", 3: "none blob", 4: "none hash number"}[r.byte()])[0],  # a text, or what stands for one
    "none": lambda r: None, "pair": lambda r: r.read("text text"), "head": lambda r: r.read("text number hash"),
    "column": lambda r: r.read("text ?text byte"), "relation": lambda r: r.read("text text *column"), "role": lambda r: r.read("text byte ?time"),
}
FIELDS |= {f"*{kind}": lambda r, one=one: [one(r) for _ in range(r.number())] for kind, one in FIELDS.items()}
FIELDS |= {f"?{kind}": lambda r, one=one: one(r) if r.byte() else None for kind, one in FIELDS.items()}
repeated = functools.lru_cache(4096)(lambda data, shape: Reader(data).read(shape))  # many statements have one session, and one decision


def checkpoint(text):
    """What a signed checkpoint says, the bytes that are signed, the key's name and the signature."""
    signed, key, signature = Reader(bytes.fromhex(text)).read("blob text blob")
    r = Reader(signed)
    if r.bytes(19) != b"writ checkpoint v1\n":
        raise ValueError("no checkpoint")
    content = dict(zip(("lake", "number", "size", "root", "heads", "at"), r.read("text number number hash *head time")))
    return {**content, "heads": {source: seq for source, seq, _ in content["heads"]}}, signed, key, signature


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
        return functools.reduce(lambda right, left: sha256(b"\1", left, right), [digest for _, digest in reversed(self.subtrees)] or [sha256()])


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
    _, kind, source, _, _ = (r := Reader(data)).read("byte byte text number time")
    writer = source.split(":")[0] if source.startswith(("control-plane:", "lake:")) else "edge"
    if (kind, writer, with_text) == (6, "edge", False):
        profile = r.read("text blob blob")[2]
        is_left_out = profile[0] == 2 and not any(detail for _, detail in repeated(profile, "byte *byte *relation *relation *text *pair")[5])
        return "statements (who, for whom, when, where, what was used, the decision, the approval)" if (
            is_left_out and r.read("byte byte ?text byte")[3] in (1, 3)) else None
    if (kind, writer, with_text) == (10, "lake", False):
        return "questions to the lake (who, when)" if r.read("text *text text text byte byte")[4:] in ([2, 1], [2, 3]) else None
    if (kind, writer) == (8, "control-plane"):
        _, name, _, payload = r.read("number text text text")
        for part, fields, always, called in database.execute("SELECT part, fields, always, called FROM left_out WHERE kind = ?", [name]):
            rest = json.loads(payload) if part is None else json.loads(payload).get(part)
            return called if (always or not with_text) and isinstance(rest, dict) and not set(fields.split()) & set(rest) else None


def take_statement(r, index, at, source, seq, leaf, quoted):
    name, session, profile, _, effect, approval = r.read("text blob blob byte byte ?text")
    _, user, behalf, _, _, db, environment, _ = repeated(session, "text text texts text text text text text")
    text, kinds, reads, writes, *_, decision, rules, _, epoch = repeated(profile, "quote *byte *relation *relation *text *pair byte texts text count")
    both = index, at, name, user, environment, db, EFFECTS[effect - 1]
    insert("statements", *both, source, seq, user.split(":")[0], behalf, text if quoted is None else quoted,
           ",".join(KINDS[kind - 1] for kind in kinds), DECISIONS[decision - 1], rules, epoch, approval, leaf)
    for operation, relations in (("read", reads), ("write", writes)):
        for _, relation, columns in relations:
            for column in columns or [("", None, False)]:
                insert("access", *both, operation, relation, *column)


def take(index, data, leaf, beside, sources, settings, shapes):
    """Puts a record into the database. `sources`: what each wrote since the first checkpoint; None for a record from before it."""
    r, quoted = Reader(data), Reader(beside[16:]).read("quote")[0] if beside else None
    _, kind, source, seq, at = r.read("byte byte text number time")
    in_period = sources is not None and settings["period_start"] <= at < settings["period_end"]
    if sources is not None:
        first_index, first_seq, last_seq, earliest, latest = sources.get(source, (index, seq, seq - 1, at, at))
        if seq != last_seq + 1:
            raise ValueError(f"record {index} is not the next that {source} wrote")
        sources[source] = first_index, first_seq, seq, min(earliest, at), max(latest, at)
    if kind == 6 and in_period:
        take_statement(r, index, at, source, seq, leaf, quoted)
    elif kind in shapes:
        table, shape = shapes[kind]
        *fields, last = r.read(shape)
        insert(table, index, at, source, seq, in_period, *fields, quoted if table == "questions" and quoted is not None else last)
        for role in r.read("*role")[0] if table == "role_lists" else ():
            insert("roles", index, *role)


def read_records(directory, setup, first, last, anchors):
    """Puts the lake's tree together and compares its roots with those that are signed. Returns how many records of each kind are not proven."""
    begin, with_text, settings = first["size"] if first else 0, setup["with_text"], setup["settings"]
    tree, roots, sources, not_proven = Tree(), {}, {}, collections.Counter()
    shapes = {kind: (table, shape) for kind, table, shape in database.execute("SELECT * FROM shapes")}
    if first and us(first["at"]) + BEFORE_US > us(settings["period_start"]) or last["at"] < settings["period_end"]:
        wrong("records.jsonl.gz", "its checkpoints are not around the period: records of it may be hidden")
    wanted = {begin, last["size"], *(anchor["records"] for anchor in anchors)}
    for line in map(json.loads, lines(directory / "records.jsonl.gz")):
        if (index := line["index"]) != tree.size:
            raise ValueError(f"record {tree.size} should come, and record {index} does: what is between was removed, or something was put in")
        if "record" in line:
            hashed, data, beside = apart(base64.b64decode(line["record"], validate=True))
            if with_text and hashed != data and not beside:
                not_proven["that it was the lake that erased texts and values (see its table `erasures`), of records"] += 1
            leaf = bytes.fromhex(line["hash"]) if "hash" in line else sha256(b"\0", hashed)
            if "hash" in line:
                if hashed != data or not (called := unproven(data, with_text)):
                    raise ValueError(f"record {index} stands beside a hash that it does not have, and is none that this pack leaves a part out of")
                not_proven[called] += 1
            take(index, data, leaf, beside, sources if index >= begin else None, settings, shapes)
        elif index >= begin:
            raise ValueError(f"the records from {index} on are not shown, although they are of the period's time")
        tree.push(*((1, leaf) if "record" in line else (line["count"], bytes.fromhex(line["hash"]))))
        if tree.size in wanted:
            roots[tree.size] = tree.root()
    for content in filter(None, (first, last)):
        if content["size"] and roots.get(content["size"]) != content["root"]:
            wrong("records.jsonl.gz", f"they are not the {content['size']} records that the lake's checkpoint {content['number']} signs")
    if tree.size != last["size"]:
        wrong("records.jsonl.gz", f"there are {tree.size} records, and the lake signed {last['size']}")
    if first and first["lake"] != last["lake"]:
        wrong("manifest.json", "its checkpoints are of two lakes")
    for source in {*last["heads"], *sources}:
        before, (_, first_seq, last_seq, *_) = first["heads"].get(source, 0) if first else 0, sources.get(source, (0, 1, 0))
        signed, here = last["heads"].get(source, before) - before, last_seq - first_seq + 1
        if signed != here or (here and last_seq != last["heads"][source]):
            wrong("records.jsonl.gz", f"{source} wrote {signed} records in this time, and {here} are here")
    for anchor in anchors:
        if anchor["lake"] != last["lake"] or (anchor["records"] and roots.get(anchor["records"]) != anchor["root"]):
            wrong("records.jsonl.gz", f"the lake did not grow out of your anchor of {anchor['records']} records, or the pack cannot tell")
    database.executemany("INSERT INTO sources VALUES (?, ?, ?, ?, ?, ?, ?)", ((source, *wrote, not first) for source, wrote in sources.items()))
    return not_proven


# --- Tables and tests ---
def said(value, *path):
    """What an event has at a path, for tables/*.sql. SQLite's own functions for JSON end a text at its first zero."""
    if isinstance(value, list):
        return bytes(value).hex() if all(type(item) is int for item in value) else ",".join(said(item, *path) for item in value)
    if path and isinstance(value, dict):
        return said(value.get(path[0]), *path[1:])
    return "" if path or value is None else value


def prepare(sql, tables, setup):
    """The empty tables, what the manifest says, and the functions that the SQL needs: three for tables/, and three of DuckDB for queries/."""
    parsed, settings = functools.lru_cache(16)(json.loads), setup["settings"]
    for name, function in {
        "said": lambda payload, *path: said(parsed(payload), *path), "us": us, "person": lambda name: name.strip().lower().removeprefix("user:"),
        "string_to_array": lambda text, _: text, "date_trunc": lambda _, time: time[:13],
        "array_has_any": functools.lru_cache(4096)(lambda a, b: None not in (a, b) and bool(set(a.split(",")) & set(b.split(",")))),
    }.items():
        database.create_function(name, -1, function)
    database.executescript(sql.pop("tables/0-records.sql"))
    insert("settings", *(settings[name] for name, _ in tables["settings"]))
    for leaver in setup["leavers"] or ():
        insert("leavers", leaver["person"], leaver["left"], leaver.get("returned"))
    start, end = us(settings["period_start"]), us(settings["period_end"])  # times are compared as texts, so each has one way to be written
    if [settings[name] for name in ("period_start", "period_end", "outcome_before")] != [moment(start), moment(end), moment(end - DAY_US)]:
        wrong("manifest.json", "its period is not written as times of records are, or its `outcome_before` is not a day before the period ends")


def compare(directory, table, columns):
    """Each line of a population is, byte for byte, a row that the records give, and each such row is there."""
    flag = "json(CASE WHEN [{0}] THEN 'true' WHEN NOT [{0}] THEN 'false' END)"
    fields = ", ".join(f"'{name}', " + (flag if kind == "BOOLEAN" else "[{0}]").format(name) for name, kind in columns)
    file, rows = f"populations/{table}.jsonl.gz", f"SELECT json_object({fields}) || char(10) FROM {table}"
    due = collections.Counter(sha256(row.encode()) for row, in database.execute(rows))  # by digest: a million fit into memory
    for number, line in enumerate(lines(directory / file), 1):
        due[digest := sha256(line.encode())] -= 1
        if due[digest] < 0:
            wrong(file, f"row {number} is not what the records say: {line.strip()[:160]!a}")
    if missing := +due:
        first = next(row for row, in database.execute(rows) if sha256(row.encode()) in missing)
        wrong(file, f"{missing.total()} rows are missing, the first: {first.strip()[:160]!a}")


def run_tests(results, tests, setup):
    for test in results["tests"]:
        cases, items = tests.pop(f"queries/{test['id']}.sql").split(";\n")[:2]
        cases, items = database.execute(cases).fetchone()[0], {item for item, in database.execute(items)}
        insert("results", test["id"], cases, len(items))
        if (cases, items) != (test["cases"], set(test["items"])):
            wrong("results.json", f"{test['id']}: the rows give {len(items)} of {cases}, it says {len(test['items'])} of {test['cases']}")
    if missing := [name for name in tests if setup["leavers"] is not None or not name.startswith("queries/leaver-")]:
        wrong("results.json", f"the results of {', '.join(missing)} are missing")
    if database.execute("SELECT count(*) FROM events_missing").fetchone()[0] and "control plane's events" not in str(results["incomplete"]):
        wrong("results.json", "events of the control plane are missing, and it does not say so")
    found.extend(f"results.json: the pack says itself: {doubt}" for doubt in results["doubts"])


def check_words(directory):
    """What tables/words.sql makes of the records stands in each form of the report, word for word and in its order."""
    read, sheet = lambda name: (directory / name).read_text("latin-1"), zipfile.ZipFile(directory / "report.xlsx").read
    words = lambda text: " " + "  ".join(re.findall(r"\w[\w-]*(?:,\d{3})*", text, re.ASCII)) + " "
    shown = re.findall(r"(?m)^(?:\((.*)\)|<(\w*)>) Tj$", read("report.pdf"))
    forms = {"report.html": read("report.html"), "report.xlsx": "".join(sheet(f"xl/worksheets/sheet{n}.xml").decode() for n in (1, 2))}
    forms = {file: re.sub("<[^>]*>", " ", text) for file, text in forms.items()} | {"results.json": read("results.json")}
    for file, text in (forms | {"report.pdf": " ".join(text or bytes.fromhex(digits).decode("latin-1") for text, digits in shown)}).items():
        rest, said = words(text) + ".", database.execute("SELECT words FROM words WHERE instr(files, ?) ORDER BY place", [file.split(".")[1]])
        if missing := next((due for due, in said if not (rest := rest.partition(words(due))[2])), None):
            wrong(file, f"it does not say what the records give: `{missing}`")


def check_files(directory):
    """Whether the files are those of the list. Returns the manifest, and the pack's SQL by name."""
    text = (directory / "manifest.json").read_bytes()
    if (directory / "manifest.sha256").read_bytes().decode() != f"{sha256(text).hex()}  manifest.json\n":
        wrong("manifest.json", "it was changed: manifest.sha256 is of another one")
    manifest = json.loads(text)
    listed = {file["name"]: file["sha256"] for file in manifest["files"]}
    there = {path.relative_to(directory).as_posix() for path in directory.rglob("*") if not path.is_dir()}
    for name in sorted(there ^ {*listed, "manifest.json", "manifest.sha256"}):
        wrong(name, "it does not belong to the pack" if name in there else "it is missing")
    for name in sorted(there & set(listed)):
        with open(directory / name, "rb") as file:
            if hashlib.file_digest(file, "sha256").hexdigest() != listed[name]:
                wrong(name, "its bytes were changed since the list of files was written")
    return manifest, {name: (directory / name).read_bytes().decode() for name in sorted(there) if name.startswith(("queries/", "tables/"))}


def confirm(options, last, key, trusted, tests, not_proven):
    whose = "is yours" if options.key else "is the one in the pack; with --key FILE it is one that you trust"
    whose = whose if trusted else "is not in the pack: the signature was NOT checked. Give it with --key FILE"
    print(f"All {last['size']} records are in their places by checkpoint {last['number']} of {last['lake']}, which names key {key}. The key {whose}.")
    print(f"Every table has its rows, and {len(tests)} tests give the results that the pack says; so do the report's first lines and its numbers.")
    print("Its other words were not read. The tests found:", ", ".join(f"{t['id']} {len(t['items'])}" for t in tests if t["items"]) or "nothing")
    if which := "; ".join(f"{called}: {count}" for called, count in not_proven.items()):
        print("NOT proven, but the word of whoever exported it, is what these say, and that they are of this kind:", which)
    if options.seed is not None:
        leaves = database.execute("SELECT lake_index, leaf FROM statements")
        drawn = sorted((sha256(options.seed.encode(), b"\0", leaf), index) for index, leaf in leaves)
        print("Sample of the statements, by lake_index:", *(index for _, index in drawn[:options.size]))


def check(directory, options):
    manifest, sql = check_files(directory)
    first, last = manifest["first_checkpoint"] and checkpoint(manifest["first_checkpoint"]), checkpoint(manifest["last_checkpoint"])
    trusted = options.key.read_text().strip() if options.key else manifest["key"]
    for content, signed, key, signature in filter(None, (first, last)):
        if trusted and not signed_by(bytes.fromhex(trusted), signed, signature):
            wrong("manifest.json", f"checkpoint {content['number']} is not signed with this key; it says {key}")
    anchors = [dict(word.split("=", 1) for word in line.split()[1:]) for line in options.anchor]
    anchors = [{"lake": a["lake"], "records": int(a["records"]), "root": bytes.fromhex(a["root"])} for a in anchors]
    if sha256(*(f"{sha256(text.encode()).hex()}  {name}\0".encode() for name, text in sql.items())).hex() != KNOWN_SQL:
        return wrong("queries/ or tables/", "this is not the SQL that this script knows, so none was run: it is of another version, or was changed")
    # Names of tables and columns come from the SQL that is known, never from the manifest.
    loaded = re.findall(r"TABLE (\w+) .* columns = {(.*)}", sql.pop("queries/load.sql"))
    tables = {table: [list(column) for column in re.findall(r'"(\w+)": .(\w+)', columns)] for table, columns in loaded}
    if tables != manifest["tables"]:
        wrong("manifest.json", "its tables are not those that the tests are for")
    prepare(sql, tables, manifest["setup"])
    try:
        not_proven = read_records(directory, manifest["setup"], first and first[0], last[0], anchors)
    except ERRORS as error:
        return wrong("records.jsonl.gz", f"it cannot be read on: {error}")
    database.executescript("".join(sql.pop(name) for name in list(sql) if name.startswith("tables/")))
    for table, columns in tables.items():
        compare(directory, table, columns)
    results = json.loads((directory / "results.json").read_bytes())
    run_tests(results, sql, manifest["setup"])
    if not found:
        check_words(directory)
    if not found:
        confirm(options, last[0], last[2], trusted, results["tests"], not_proven)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", metavar="DIR", type=pathlib.Path)
    parser.add_argument("--key", type=pathlib.Path, help="the lake's public checkpoint key, from another place than the pack")
    parser.add_argument("--anchor", action="append", default=[], help="a line of `writ evidence anchor` that you kept")
    parser.add_argument("--seed", help="draw a sample of the statements by these words")
    parser.add_argument("--size", type=int, default=25)
    options = parser.parse_args()
    if options.key and not (options.key.is_file() and re.fullmatch(rb"\s*[0-9a-fA-F]{64}\s*", options.key.read_bytes())):
        parser.error(f"{options.key} is no checkpoint.pub: that is one line of 64 hexadecimal digits")
    try:
        check(options.directory, options)
    except ERRORS as error:
        wrong(options.directory, f"it cannot be read on: {error}")
    if found:
        print(*found, "This pack is NOT as it was made.", sep="\n")
        raise SystemExit(1)
