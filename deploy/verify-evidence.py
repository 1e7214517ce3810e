#!/usr/bin/env python3
"""Verifies an evidence pack from `writ evidence export` offline, using only Python's standard library.

    python3 verify-evidence.py DIR [--key checkpoint.pub] [--witness-policy FILE] [--anchor 'writ-anchor ...'] [--seed 'your words' --size 25]

Checks the files against the manifest and the records against the signed checkpoints. Then loads the records into SQLite and re-creates every
table (tables/*.sql), test result (queries/*.sql) and document (documents/*.sql). Exits with 0, or lists the differences and exits with 1.

report.pdf and report.xlsx are compared only with the unsigned manifest. Only `writ evidence verify` derives them from the records.
"""
import argparse, base64, collections, datetime, functools, hashlib, itertools, json, os, pathlib, re, sqlite3, unicodedata, uuid, zlib
# A pack's SQL is run only if it has this digest: `LC_ALL=C sha256sum -z documents/* queries/* tables/* | sha256sum`.
SQL_DIGEST = "cf5214ba37cbf159c1a9ba1b7967b3d26b91d1d1114e58223fc4269130598c7e"
EPOCH, LAST_SHOWN_US, COUNT_MAX = datetime.datetime(1970, 1, 1), 9_214_646_399_999_999, 1 << 50
KINDS = """select insert update delete merge truncate copy_in copy_out copy_server_file copy_program create alter drop grant role
 set_role set transaction cursor prepare explain notify lock maintenance do call discard server empty unknown alter_new""".split()
DECISIONS, EFFECTS, NO_SIGN = ("allow", "mask", "hold", "deny"), ("forwarded", "withheld", "dry_run"), r"[^ -~\xa1-\xac\xae-\xff\u2013\u2026]"
ERRORS = OSError, EOFError, ValueError, LookupError, TypeError, AttributeError, ArithmeticError, sqlite3.Error, zlib.error
found, counts, database = [], collections.Counter(), sqlite3.connect(":memory:")
LINE = re.compile(r'{"index":(0|[1-9]\d*)(?:,"count":([1-9]\d*)(?=,"hash":"\w+"}))?(?:,"hash":"(\w{64})")?(?:,"record":"([^"]*)")?}|.*', re.A)
wrong, sha256 = lambda file, what: found.append(f"{file}: {what}"), lambda *parts: hashlib.sha256(b"".join(parts)).digest()
moment = lambda micros: (EPOCH + datetime.timedelta(0, 0, min(max(micros, 0), LAST_SHOWN_US))).isoformat("T", "microseconds")
us = lambda time: (datetime.datetime.fromisoformat(time) - EPOCH) // datetime.timedelta(microseconds=1)
inserting, cursor = functools.cache(lambda table, count: f"INSERT INTO {table} VALUES (?{', ?' * (count - 1)})"), database.cursor()
insert = lambda table, *values: cursor.execute(inserting(table, len(values)), values)


# --- The signature: Ed25519 as in RFC 8032 ---
P, ORDER = 2**255 - 19, 2**252 + 27742317777372353535851937790883648493
D, BASE = -121665 * pow(121666, -1, P) % P, (4 * pow(5, -1, P) % P).to_bytes(32, "little")

def point(data):
    sign, y = divmod(int.from_bytes(data, "little"), 2**255)
    square = (y * y - 1) * pow(D * y * y + 1, P - 2, P) % P
    x = root * pow(2, (P - 1) // 4, P) % P if ((root := pow(square, (P + 3) // 8, P)) ** 2 - square) % P else root
    return None if y >= P or (x * x - square) % P or (x == 0 and sign) else (P - x if x & 1 != sign else x, y)

def add(p, q):
    (x1, y1), (x2, y2), both = p, q, D * p[0] * q[0] * p[1] * q[1]
    return (x1 * y2 + x2 * y1) * pow(1 + both, -1, P) % P, (y1 * y2 + x1 * x2) * pow(1 - both, -1, P) % P

def times(number, p):
    return add(times(number >> 1, add(p, p)), p if number & 1 else (0, 1)) if number else (0, 1)

def signed_by(key, message, signature):
    s, challenge = (int.from_bytes(data, "little") for data in (signature[32:], hashlib.sha512(signature[:32] + key + message).digest()))
    r, a = point(signature[:32]), point(key)
    return len(signature) == 64 and s < ORDER and r and a and times(s, point(BASE)) == add(r, times(challenge % ORDER, a))

def signer(keys, its):
    """Returns the key in the text of a checkpoint.pub that has signed a checkpoint. A retired key, KEY:RECORDS:TIME, signs no later records."""
    usable = [bytes.fromhex(key) for key, *bounds in (word.split(":") for word in keys.split()) if not bounds or its["size"] <= int(bounds[0])]
    return next((key for key in usable if sha256(key)[:8].hex() == its["key"] and signed_by(key, its["signed"], its["signature"])), None)

def cosigners(policy, note, last, signers):
    """Returns the witnesses that cosigned the last checkpoint, if they are a quorum. The formats are C2SP's tlog-policy and tlog-cosignature."""
    rules, (body, _, signatures) = [line.split() for line in policy.splitlines()], note.partition("\n\n")
    of, key_in = lambda kind: [rule[1:] for rule in rules if rule[:1] == [kind]], lambda vkey: base64.b64decode(vkey.split("+", 2)[2])[1:]
    due = [f"{key.split('+')[0]}\n{last['size']}\n{base64.b64encode(last['root']).decode()}" for key, *_ in of("log") if key_in(key) in signers]
    due = due if signers <= {key_in(key) for key, *_ in of("log")} else []
    signed = [base64.b64decode(line.split()[2])[4:] for line in signatures.splitlines() if body in due]
    message = lambda signature: f"cosignature/v1\ntime {int.from_bytes(signature[:8], 'big')}\n{body}\n".encode()
    witnesses = {key_in(key): name for name, key, *_ in of("witness") if any(signed_by(key_in(key), message(it), it[8:]) for it in signed)}
    agreed = {*witnesses.values()}
    for name, needed, *members in of("group"):
        agreed |= {name} if len(agreed & {*members}) >= max(1, int({"all": len(members), "any": 1}.get(needed, needed))) else set()
    return [*witnesses.values()] if [name in agreed for name, in of("quorum")] == [True] else []


# --- Records and checkpoints ---
class Reader:
    """Decodes the binary format: variable-length integers, and length-prefixed strings and lists."""
    def __init__(self, data):
        self.data, self.at = data, 0

    def read(self, shape):
        """Reads one value per type name in `shape`. `?text` is optional and `*text` is a list."""
        return [field(self) for field in fields_of(shape)]

    def bytes(self, count):
        self.at += count
        if self.at > len(self.data):
            raise ValueError("unexpected end of data")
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
    "time": lambda r: moment(int.from_bytes(r.bytes(8), "big", signed=True)), "rest": lambda r: r.data[r.at + 1:],  # skips the length
    "quote": lambda r: r.read({1: "text", 2: "none", 3: "none blob", 4: "none hash number"}[r.byte()])[0],  # SQL text or its placeholder
    "none": lambda r: None, "pair": lambda r: r.read("text text"), "head": lambda r: r.read("text number hash"),
    "column": lambda r: r.read("text ?text byte"), "relation": lambda r: r.read("text text *column"), "role": lambda r: r.read("text byte ?time"),
    "login": lambda r: r.read("text ?delegation")[0], "delegation": lambda r: r.read("text text text"),
    "controls": lambda r: r.read("count count byte texts"),
}
FIELDS |= {f"*{kind}": lambda r, one=one: [one(r) for _ in range(r.number())] for kind, one in FIELDS.items()}
FIELDS |= {f"?{kind}": lambda r, one=one: one(r) if r.byte() else None for kind, one in FIELDS.items()}
fields_of = functools.cache(lambda shape: [FIELDS[kind] for kind in shape.split()])
repeated = functools.lru_cache(4096)(lambda data, shape: Reader(data).read(shape))  # many statements share a session and a decision

def lines(directory, name):
    """Yields the lines of a gzip file. Rejects extra members and header fields, which tools interpret differently."""
    inflater, rest, file = zlib.decompressobj(31), b"", (directory / name).open("rb")
    while packed := file.read(1 << 14):
        *whole, rest = (rest + inflater.decompress(packed)).split(b"\n")
        yield from map(bytes.decode, whole)
    if rest or inflater.unused_data or not inflater.eof or file.seek(3) and file.read(1) != b"\0":
        wrong(name, "gzip file is truncated, or has extra members or header fields")

def checkpoint(text):
    """Decodes a checkpoint, including the signed bytes, the key name and the signature."""
    signed, key, signature = Reader(bytes.fromhex(text)).read("blob text rest")
    if (r := Reader(signed)).bytes(19) != b"writ checkpoint v1\n":
        raise ValueError("invalid checkpoint")
    content = dict(zip(("lake", "number", "size", "root", "heads", "at"), r.read("text number number hash *head time")))
    return {**content, "heads": {source: seq for source, seq, _ in content["heads"]}, "signed": signed, "key": key, "signature": signature}


class Tree:
    """The lake's Merkle tree: omitted records are represented by subtree roots."""
    def __init__(self):
        self.size, self.subtrees = 0, []

    def push(self, count, digest):
        if count & (count - 1) or self.size % count:
            raise ValueError(f"the subtree at record {self.size} is misaligned")
        self.size += count
        while self.subtrees and self.subtrees[-1][0] == count:
            count, digest = count * 2, sha256(b"\1", self.subtrees.pop()[1], digest)
        self.subtrees.append((count, digest))

    def root(self):
        return functools.reduce(lambda right, left: sha256(b"\1", left, right), [digest for _, digest in reversed(self.subtrees)] or [sha256()])

def apart(data):
    """Splits a record into its hashed bytes, its content without SQL text and values, and the separately stored text and values."""
    if data[0] != 1:
        raise ValueError(f"a record has format version {data[0]}, but this script reads only version 1")
    if data[1] != 0:
        return data, data, b""
    end = 6 + int.from_bytes(data[2:6], "big")
    if data[end:] and sha256(data[end:]) != data[end - 32:end]:
        raise ValueError("a record's SQL text and values do not match their digest")
    return data[:end], data[:1] + data[6:end - 32], data[end:]

def unproven(data, with_text):
    """Classifies a redacted record. Returns None if an export would not have redacted the record in this way."""
    _, kind, source, _, _ = (r := Reader(data)).read("byte byte text number time")
    if kind == 8 and source.startswith("control-plane:"):
        _, name, _, payload = r.read("number text text text")
        for part, fields, always in database.execute("SELECT part, fields, always FROM left_out WHERE kind = ?", [name]):
            rest = json.loads(payload) if part is None else json.loads(payload).get(part)
            return name if (always or not with_text) and isinstance(rest, dict) and not set(fields.split()) & set(rest) else None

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
    """Inserts a record. `sources` tracks each source since the first checkpoint, and is None for earlier records."""
    r, quoted = Reader(data), Reader(beside[16:]).read("quote")[0] if beside else None
    _, kind, source, seq, at = r.read("byte byte text number time")
    in_period = sources is not None and settings["period_start"] <= at < settings["period_end"]
    if sources is not None:
        first_index, first_seq, last_seq, earliest, latest = sources.get(source, (index, seq, seq - 1, at, at))
        if seq != last_seq + 1:
            raise ValueError(f"record {index} is not the next that {source} wrote")
        if seq == first_seq or at[:10] > latest[:10]:
            insert("source_days", source, at[:10], index)
        sources[source] = first_index, first_seq, seq, min(earliest, at), max(latest, at)
    if kind == 6 and in_period:
        take_statement(r, index, at, source, seq, leaf, quoted)
    elif kind in shapes:
        table, (*fields, last) = shapes[kind][0], r.read(shapes[kind][1])
        insert(table, index, at, source, seq, in_period, *fields, quoted if table == "questions" and quoted is not None else last)
        if table == "role_lists":
            limited, roles = r.read("*text *role")
            database.executemany("INSERT INTO limited_roles VALUES (?, ?)", ((index, role) for role in limited))
            database.executemany("INSERT INTO roles VALUES (?, ?, ?, ?)", ((index, *role) for role in roles))
        epoch, controls = r.read("count ?controls") if table == "sessions_opened" else (None, None)
        if controls:
            insert("session_controls", index, epoch, *controls)

def read_records(directory, setup, first, last, anchors):
    """Rebuilds the Merkle tree and compares its roots with the signed checkpoints."""
    begin, with_text, settings, tree, roots, sources = first["size"] if first else 0, setup["with_text"], setup["settings"], Tree(), {}, {}
    wanted, shapes = {begin, last["size"], *(its["records"] for its in anchors)}, {n: its for n, *its in database.execute("SELECT * FROM shapes")}
    for index, count, digest, record in (LINE.fullmatch(line).groups() for line in lines(directory, "records.jsonl.gz")):
        if (index := index and int(index)) != tree.size:
            raise ValueError(f"expected record {tree.size}, found record {index}: records were removed or inserted")
        if record is not None:
            hashed, data, beside = apart(base64.b64decode(record, validate=True))
            leaf, form = sha256(b"\0", hashed), "whole" if beside or hashed == data else "bare"
            if digest:
                leaf, form = bytes.fromhex(digest), hashed == data and unproven(data, with_text)
                if not form:
                    raise ValueError(f"record {index} does not match its hash and is not a valid redaction")
            counts[form] += 1
            take(index, data, leaf, beside, sources if index >= begin else None, settings, shapes)
        elif index >= begin:
            raise ValueError(f"the records from {index} on were withheld although they are within the period")
        tree.push(*((int(count), bytes.fromhex(digest)) if record is None else (1, leaf)))
        if tree.size in wanted:
            roots[tree.size] = tree.root()
    for content in filter(None, (first, last)):
        if content["size"] and roots.get(content["size"]) != content["root"] or content is last and tree.size != last["size"]:
            wrong("records.jsonl.gz", f"they are not the {content['size']} records that the lake's checkpoint {content['number']} signs")
    for anchor in anchors:
        if anchor["lake"] != last["lake"] or (anchor["records"] and roots.get(anchor["records"]) != anchor["root"]):
            wrong("records.jsonl.gz", f"the log does not extend your anchor of {anchor['records']} records, or the export lacked --anchor")
    database.executemany("INSERT INTO sources VALUES (?, ?, ?, ?, ?, ?, ?)", ((source, *wrote, not first) for source, wrote in sources.items()))


# --- Tables and tests ---
def said(value, *path):
    """Returns an event's value at a path, for tables/*.sql. SQLite's JSON functions would truncate strings at a NUL."""
    if isinstance(value, list):
        return bytes(value).hex() if all(type(item) is int for item in value) else ",".join(said(item, *path) for item in value)
    if path and isinstance(value, dict):
        return said(value.get(path[0]), *path[1:])
    return "" if path or value is None else value

def plain(text, is_meant=lambda letter: letter.isprintable() or unicodedata.category(letter) == "Cn"):
    """Escapes visible characters, on which Unicode versions disagree. An invisible character never equals its escape."""
    return re.sub(NO_SIGN, lambda letter: f"\\u{{{ord(letter[0]):x}}}" if is_meant(letter[0]) else letter[0], text)

def shown(text, most):
    text = (text := text.decode() if isinstance(text, bytes) else text) and plain(text[:most] + "…" * (text[:most] != text), bool)
    return text and text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;").replace('"', "&quot;")

def prepare(sql, tables, setup, last):
    """Creates the tables, loads the export options and registers the functions listed in each SQL directory's first file."""
    parsed, settings = functools.lru_cache(16)(json.loads), setup["settings"]
    pack = f"https://writ.example/ns/evidence {last['lake']} {last['root'].hex()} {settings['period_start']} {settings['period_end']} "
    for name, function in {
        "said": lambda payload, *path: said(parsed(payload), *path), "person": lambda name: name.strip(" ").lower().removeprefix("user:"),
        "string_to_array": lambda text, _: text, "date_trunc": lambda _, time: time[:13], "epoch_us": us,  # DuckDB functions, for queries/
        "array_has_any": functools.lru_cache(4096)(lambda a, b: None not in (a, b) and bool(set(a.split(",")) & set(b.split(",")))),
        "shown": functools.lru_cache(4096)(shown), "short": lambda time: time and re.sub(r"(T00:00)?:00\.0+$|\.\d+$", "", time).replace("T", " "),
        "replaced": lambda text, pattern, by: re.sub(pattern, by, text), "own": lambda: sha256(pathlib.Path(__file__).read_bytes()).hex(),
        "pretty": lambda text: json.dumps(json.loads(text), indent=2, ensure_ascii=False) + "\n", "us": us, "moment": moment, "wrong": wrong,
        "id": lambda name: str(uuid.uuid5(uuid.uuid5(uuid.NAMESPACE_URL, pack + setup["exported_at"]), name)),
    }.items():
        database.create_function(name, -1, function)
    database.executescript(sql["tables/0-records.sql"])
    insert("settings", *(settings[name] for name, _ in tables["settings"]))
    for leaver in setup["leavers"] or ():
        insert("leavers", leaver["person"], leaver["left_at"], leaver.get("returned"))

def compare(file, due, there):
    """Reports the first lines that differ from the expected content, ignoring lines that only moved."""
    differ = [*itertools.islice((its for its in enumerate(itertools.zip_longest(due, there, fillvalue=""), 1) if its[1][0] != its[1][1]), 10_000)]
    dues, theres = ({"", *(pair[side] for _, pair in differ)} for side in (0, 1))
    for number, pair in differ[:1] + [(number, pair) for number, pair in differ[1:25] if pair[0] not in theres or pair[1] not in dues]:
        due, there = (line[max(len(os.path.commonprefix(pair)) - 100, 0):][:200].strip() for line in pair)
        wrong(file, f"line {number} does not match the records: found {there!a}, expected {due!a}")

def compare_table(directory, table, columns):
    flag = "json(CASE WHEN [{0}] THEN 'true' WHEN NOT [{0}] THEN 'false' END)"
    fields = ", ".join(f"'{name}', " + (flag if kind == "BOOLEAN" else "[{0}]").format(name) for name, kind in columns)
    file, rows = f"populations/{table}.jsonl.gz", f"{table} ORDER BY {'time, lake_index, ' * (['lake_index', 'BIGINT'] in columns)} rowid"
    compare(file, (row for row, in database.execute(f"SELECT json_object({fields}) FROM {rows}")), lines(directory, file))

def run_tests(sql, day):
    database.executescript(sql["tables/day.sql"] if day else "")
    for test, text in ((name[8:-4], text) for name, text in sql.items() if name.startswith("queries/")):
        for table, query in zip(("cases", "found"), text.split(";\n")):
            database.execute(f"INSERT INTO {table} SELECT DISTINCT ?, ?, * FROM ({query})", [day, test])

def compare_documents(directory, names, sql):
    """Re-creates each document with documents/*.sql and compares it with the stored file."""
    files = [(name, (directory / name).read_bytes().decode()) for name in names if not name.endswith((".gz", ".pdf", ".xlsx"))]
    database.executemany("INSERT INTO files VALUES (?, ?)", files)
    database.executemany("INSERT INTO counts VALUES (?, ?)", counts.items())
    database.executescript("".join(text for name, text in sql.items() if re.fullmatch(r"documents/.*\.sql", name)))
    for file, due, there in database.execute("SELECT * FROM documents"):
        compare(file, *((plain(text) if file == "report.html" else text).split("\n") for text in (due, there or dict(files).get(file, ""))))

def check_files(directory, manifest):
    """Checks the files against the manifest. Returns their names."""
    text = (directory / "manifest.json").read_bytes()
    if (directory / "manifest.sha256").read_bytes().decode() != f"{sha256(text).hex()}  manifest.json\n":
        wrong("manifest.json", "file was changed: it does not match manifest.sha256")
    listed = {file["name"]: (file["sha256"], file["bytes"]) for file in manifest["files"]}
    there = {it.relative_to(directory).as_posix() + "@" * it.is_symlink() for it in directory.rglob("*") if it.is_symlink() or not it.is_dir()}
    for name in sorted(there ^ {*listed, "manifest.json", "manifest.sha256"}):
        wrong(name, "file does not belong to the pack" if name in there else "file is missing")
    for name in sorted(there & set(listed)):
        if (hashlib.file_digest((directory / name).open("rb"), "sha256").hexdigest(), (directory / name).stat().st_size) != listed[name]:
            wrong(name, "file was changed: its size or hash does not match the manifest")
    return sorted(there)

def confirm(options, last, trusted, witnesses):
    whose = "is the one that you provided" if options.key or witnesses else "came from the pack; use --key FILE to check against a key that you trust"
    whose = whose if trusted else "is not in the pack, so signatures were NOT checked. Use --key FILE"
    print("Verified {size} records against checkpoint {number} of {lake} (key {key}).".format(**last), f"The key {whose}.")
    if trusted and signer(trusted, last) != bytes.fromhex(trusted.split()[0]):
        print("That key has since been retired. If it was stolen, trust this pack only with an anchor or with witnesses.")
    print(f"Cosigned by {', '.join(witnesses)}." if witnesses else "No witness was checked; use --witness-policy FILE if the lake has witnesses.")
    print(*(line for line, in database.execute("SELECT * FROM summary")), sep="\n")
    if options.seed is not None:
        drawn = sorted((sha256(options.seed.encode(), b"\0", leaf), at) for at, leaf in database.execute("SELECT lake_index, leaf FROM statements"))
        print("Sample of the statements, by lake_index:", *(index for _, index in drawn[:options.size]))

def check(directory, options):
    manifest = json.loads((directory / "manifest.json").read_bytes())
    # Some development builds gave the same number to another format, which lacks `writ_version`.
    if manifest.get("format") != 1 or "writ_version" not in manifest.get("setup", ()):
        advice = "verify the pack with the version of Writ that exported it, or export the period again"
        return wrong("manifest.json", f"unsupported pack format; {advice}")
    names = check_files(directory, manifest)
    first, last = manifest["first_checkpoint"] and checkpoint(manifest["first_checkpoint"]), checkpoint(manifest["last_checkpoint"])
    trusted = options.key.read_text().strip() if options.key else manifest["key"]
    anchors = [dict(word.split("=", 1) for word in line.split()[1:]) for line in options.anchor]
    anchors = [{"lake": a["lake"], "records": int(a["records"]), "root": bytes.fromhex(a["root"])} for a in anchors]
    sql = {name: (directory / name).read_bytes().decode() for name in names if name.startswith(("documents/", "queries/", "tables/"))}
    if sha256(*(f"{sha256(text.encode()).hex()}  {name}\0".encode() for name, text in sql.items())).hex() != SQL_DIGEST:
        return wrong("documents/, queries/ or tables/", "unrecognized SQL was not run; the pack was altered or needs another version of this script")
    # Table and column names come from the pinned SQL, never from the manifest.
    loaded = re.findall(r"TABLE (\w+) .* columns = {(.*)}", sql.pop("queries/load.sql"))
    tables = {table: [list(column) for column in re.findall(r'"(\w+)": .(\w+)', columns)] for table, columns in loaded}
    if [*tables.items()] != [*manifest["tables"].items()]:
        wrong("manifest.json", "the table definitions do not match the tests")
    prepare(sql, tables, manifest["setup"], last)
    for place, its in (("first", first), ("last", last))[not first:]:
        insert("checkpoints", place, its["lake"], its["number"], its["size"], its["root"].hex(), its["key"], its["at"], json.dumps(its["heads"]))
        if not all(signer(keys, its) for keys in {trusted, manifest["key"]} - {None}):
            wrong("manifest.json", f"checkpoint {its['number']} is not signed with this key; it names key {its['key']}")
    for key, _, retired_at in (word.split(":") for word in (trusted.split()[1:] if options.key else ())):
        if signer(key, last) and int(retired_at) < us(manifest["setup"]["settings"]["period_end"]):
            wrong("manifest.json", "the pack's key was retired before the end of its period")
    note, policy = bytes.fromhex(manifest.get("cosigned", "")).decode(), options.witness_policy
    signers = {signer(manifest["key"] or "", its) for its in (first, last) if its}
    if (witnesses := policy and cosigners(policy.read_text(), note, last, signers)) == []:
        wrong("manifest.json", "no quorum of your witnesses has cosigned the pack's last checkpoint, or your policy has no `log` line with its key")
    try:
        read_records(directory, manifest["setup"], first, last, anchors)
    except ERRORS as error:
        return wrong("records.jsonl.gz", f"cannot read file: {error}")
    database.executescript("".join(text for name, text in sql.items() if re.match("tables/(?!0-|day)", name)))
    for table, columns in tables.items():
        compare_table(directory, table, columns)
    for day, in [[None], *database.execute("SELECT day FROM days WHERE ?", [manifest["setup"]["framework"] == "fedramp"])]:
        run_tests(sql, day)
    if not found:
        compare_documents(directory, names, sql)
    return None if found else confirm(options, last, trusted, witnesses)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", metavar="DIR", type=pathlib.Path)
    parser.add_argument("--key", type=pathlib.Path, help="the lake's public checkpoint key, obtained separately from the pack")
    parser.add_argument("--witness-policy", type=pathlib.Path, help="the lake's key, its witnesses and their quorum")
    parser.add_argument("--anchor", action="append", default=[], help="earlier output of `writ evidence anchor`")
    parser.add_argument("--seed", help="draw a sample of statements with this seed")
    parser.add_argument("--size", type=int, default=25)
    options = parser.parse_args()
    if options.key and not (options.key.is_file() and re.fullmatch(rb"\s*[0-9a-fA-F]{64}(\s+[0-9a-fA-F]{64}:\d+:\d+)*\s*", options.key.read_bytes())):
        parser.error(f"{options.key} is not a checkpoint key: expected one line of 64 hexadecimal digits, and then the retired keys")
    for line in (" ".join(line.split()) for line in options.anchor):
        if f"{line[:-15]} check={sha256(line[:-15].encode()).hex()[:8]}" != line:
            parser.error("anchor checksum does not match; check for a copying error")
    try:
        check(options.directory, options)
    except ERRORS as error:
        wrong(options.directory, f"cannot read file: {error}")
    if found:
        print(*(plain(line, bool) for line in found), "Verification FAILED.", sep="\n")
        raise SystemExit(1)
