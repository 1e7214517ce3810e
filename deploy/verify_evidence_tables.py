"""For `verify-evidence.py`, which lies beside it: what records say, and the rows of all tables that follow from them."""
import bisect
import datetime
import functools
import hashlib
import json

KINDS = """select insert update delete merge truncate copy_in copy_out copy_server_file copy_program create alter drop grant role
 set_role set transaction cursor prepare explain notify lock maintenance do call discard server empty unknown""".split()
DECISIONS, EFFECTS = ("allow", "mask", "hold", "deny"), ("forwarded", "withheld")
LAST_SHOWN_US, COUNT_MAX = 9_214_646_399_999_999, 1 << 50
HOUR, DAY = 3_600_000_000, 86_400_000_000
SILENT_US = 300_000_000  # who said nothing for so long, and not that it ended, is gone
UNKNOWN = 1 << 60  # more than any server counts
EPOCH = datetime.datetime(1970, 1, 1)
# What many records have alike is worked out once: their second, their session, and what was decided.
second = functools.lru_cache(4096)(lambda number: (EPOCH + datetime.timedelta(seconds=number)).isoformat())
repeated = functools.lru_cache(4096)(lambda data, shape: Reader(data).read(shape))


def moment(micros):
    seconds, rest = divmod(min(max(micros, 0), LAST_SHOWN_US), 1_000_000)
    return f"{second(seconds)}.{rest:06}"


def us(time):
    return (datetime.datetime.fromisoformat(time) - EPOCH) // datetime.timedelta(microseconds=1)


class Reader:
    """Records and checkpoints as bytes: numbers with seven bits a byte, texts and lists with their length in front."""
    def __init__(self, data):
        self.data, self.at = data, 0

    def read(self, shape):
        """Values by the names of their kinds: `?text` may be there, `*text` is a list."""
        return [take(self) for take in takers(shape)]

    def bytes(self, count):
        self.at += count
        if self.at > len(self.data):
            raise ValueError("it ends too early")
        return self.data[self.at - count:self.at]

    def number(self):
        byte = self.data[self.at]
        self.at += 1
        return byte if byte < 128 else byte - 128 + (self.number() << 7)

    def byte(self):
        self.at += 1
        return self.data[self.at - 1]

    def hash(self):
        return self.bytes(32)

    def blob(self):
        return self.bytes(self.number())

    def text(self):
        return self.bytes(self.number()).decode()

    def time(self):
        return moment(int.from_bytes(self.bytes(8), "big", signed=True))

    def said(self):
        """A text that may have been left out."""
        kind = self.byte()
        rest = self.read({1: "text", 2: "", 3: "blob", 4: "hash number"}[kind])
        return rest[0] if kind == 1 else None

    def column(self):
        return self.read("text ?text byte")

    def relation(self):
        return self.read("text text *column")

    def pair(self):
        return self.read("text text")

    def head(self):
        return self.read("text number hash")

    def role(self):
        return self.read("text byte ?time")


@functools.cache
def takers(shape):
    def taker(kind):
        if kind[0] not in "*?":
            return getattr(Reader, kind)
        one = taker(kind[1:])
        return (lambda r: [one(r) for _ in range(r.number())]) if kind[0] == "*" else lambda r: one(r) if r.byte() else None
    return [taker(kind) for kind in shape.split()]


def row_digest(values):
    """Not Python's own hash, which is the same for many numbers. A record has 1 for true."""
    return hashlib.blake2b(repr([+value if type(value) is bool else value for value in values]).encode(), digest_size=16).digest()


class Expected:
    """The rows that there should be, by digest: a million fit into memory."""
    def __init__(self, setup, begin, tables):
        self.start, self.end = setup["settings"]["period_start"], setup["settings"]["period_end"]
        self.setup, self.begin, self.rows, self.leaves, self.unproven = setup, begin, {name: {} for name in tables}, {}, {}
        self.open, self.streams, self.used, self.servers, self.roles, self.events = {}, {}, {}, {}, {}, []
        self.row("settings", 0, *(setup["settings"][name] for name, _ in tables["settings"]))

    def row(self, table, index, *values):
        rows, key = self.rows[table], row_digest(values)
        rows[key] = rows.get(key, (0,))[0] + 1, index, values[0]

    def take(self, index, data, leaf, beside=b""):
        r = Reader(data)
        quoted = Reader(beside[16:]).said() if beside else None
        _, kind, source, seq, at = r.read("byte byte text number time")
        inside = index >= self.begin and self.start <= at < self.end
        if index >= self.begin:
            first, last, count, lost, unclean, latest = self.streams.get(source, (seq, seq - 1, 0, 0, 0, at))
            if seq != last + 1:
                raise ValueError(f"record {index} is not the next that {source} wrote")
            if kind == 1:
                unclean += not r.read("text text byte")[2] and seq > 1
            elif kind == 2:
                begin, end = r.read("number number")
                lost += max(end - begin, 0) + 1 if begin else max(end, 1)
            self.streams[source] = first, seq, count + 1, lost, unclean, max(latest, at)
        if kind == 7:
            ended, state, rows = r.read("text ?text number")
            if ended in self.open:
                place, row = self.open.pop(ended)
                self.row("statements", place, *row[:15], min(rows, COUNT_MAX), state, at, *row[18:])
        elif kind == 4:
            ended = r.text()
            if ended in self.open:
                place, row = self.open.pop(ended)
                self.row("sessions", place, *row[:-1], at)
        elif kind == 8 and at < self.end:
            self.events.append((at, *r.read("number text text text hash")))
        elif kind == 3 and at < self.end:
            name, user, _, _, _, database, environment, _, how, tls = r.read("text text *text text text text text text text byte")
            self.used.setdefault(user, []).append(at)
            if inside:
                self.open[name] = index, (at, index, name, user, environment, database, how, tls, None)
        elif kind == 5 and inside:
            self.row("connections_refused", index, at, index, *r.read("text text text text"))
        elif kind == 10 and inside:
            reader, _, _, _, text = r.read("text *text text text said")
            self.row("record_reads", index, at, index, reader, quoted or text)
        elif kind == 12:
            database, _, server, counted, since, process, *opened = r.read("text text text ?number ?time time number number byte")
            databases, readings = self.servers.setdefault(server, (set(), []))
            databases.add(database), readings.append((us(at), source.split("#")[0], counted, since, us(process), *opened))
        elif kind == 13 and at < self.end:
            database, _, server, own, roles = r.read("text text text text *role")
            self.roles[server] = index, database, own, roles
        elif kind == 6 and inside:
            self.leaves[index] = leaf
            self.intent(index, source, seq, at, r, quoted)

    def intent(self, index, source, seq, at, r, quoted):
        statement, session, profile, _, effect, approval = r.read("text blob blob byte byte ?text")
        _, user, behalf, _, _, database, environment, _ = repeated(session, "text text *text text text text text text")
        text, kinds, reads, writes, _, _, decision, rules, _, epoch = repeated(
            profile, "said *byte *relation *relation *text *pair byte *text text number")
        kinds, where, effect = ",".join(KINDS[kind - 1] for kind in kinds), (environment, database), EFFECTS[effect - 1]
        self.open[statement] = index, (at, index, statement, user, user.split(":")[0], ",".join(behalf), *where, quoted or text, kinds,
                                       DECISIONS[decision - 1], effect, ",".join(rules), epoch, approval, None, None, None, source, seq)
        for operation, used in (("read", reads), ("write", writes)):
            for _, relation, columns in used:
                for column, tag, masked in columns or [("", None, False)]:
                    self.row("access", index, at, index, statement, user, *where, relation, column, operation, tag, masked, effect)

    def finish(self):
        for index, row in self.open.values():
            self.row("statements" if len(row) == 20 else "sessions", index, *row)
        for table, index, *row in derived(self.setup, self.events, self.streams, self.used, self.servers, self.roles):
            self.row(table, index, *row)


class Nothing(str):
    """Stands for what an event does not say, as earlier ones and too large ones: it is empty, and so is all in it."""
    def __getitem__(self, _):
        return self


class Said(dict):
    def __missing__(self, _):
        return Nothing()


def derived(setup, events, streams, used, servers, roles):
    """Rows as their table, what each is made of, and its values."""
    start, end = setup["settings"]["period_start"], setup["settings"]["period_end"]
    events = list(ordered(events))
    yield from approvals(events, start)
    yield from changes(events, start)
    yield from accounts(events, end, used, setup["leavers"] or [])
    yield from stream_rows(events, start, end, streams)
    own = {(host(server), own) for server, (_, _, own, _) in roles.items()}
    for server, (index, database, _, its) in roles.items():
        for role, superuser, until in its:
            yield "server_roles", index, database, role, True, superuser, (host(server), role) in own, until
    for databases, readings in servers.values():
        for row in server_days(sorted(readings, key=lambda reading: reading[0]), us(start), us(end)):
            yield "server_sessions", row[0], min(databases), *row


def host(server):
    return server.rsplit("/", 1)[0]


def ordered(events):
    """Several nodes may ship one event, and a log that was replaced is there twice."""
    events, before = sorted(events, key=lambda event: event[:2]), None
    for at, seq, kind, actor, payload, digest in events:
        if digest != before:
            yield at, seq, kind, actor, json.loads(payload, object_hook=Said)
        before = digest


def approvals(events, start):
    """The approvals to which anything happened in the period, and the uses of the period."""
    known, waiting = {}, {}
    for at, seq, kind, _, said in events:
        if not kind.startswith("approval_"):
            continue
        name, status = said["id"], kind.removeprefix("approval_")
        if status in ("requested", "joined"):
            asked = said["request" if status == "requested" else "session"]
            waiting[asked["idempotency_key"]] = asked["session"], hexed(asked["binding_digest"])
        if status == "requested":
            waiting[name] = waiting[asked["idempotency_key"]]
            known[name] = {"last": at, "by": set(), "time": at, "status": "pending", "who": asked["principal"], "granted": None, "used": None,
                           "for": ",".join(asked["on_behalf_of"]), "text": asked["statement_text"] or None}
        if status == "used" and at >= start:
            session, digest = waiting.get(said["key"] or name, ("", None))
            yield "approval_uses", seq, name, session, said["key"], at, digest, hexed(said["binding_digest"])
        if name not in known:
            continue
        its = known[name]
        its["last"] = at
        if status == "voted" and said["vote"]["approve"]:
            its["by"].add(said["vote"]["approver"])
        if status in ("granted", "used"):
            its[status] = its[status] or at
        # What ended by a revocation stays revoked.
        if status == "revoked" or status in ("granted", "used", "denied", "expired", "cancelled") and its["status"] not in ("revoked", "used"):
            its["status"] = status
    for name, its in known.items():
        if its["last"] >= start:
            yield ("approvals", name, name, *(its[part] for part in ("time", "status", "who", "for", "text")), ",".join(sorted(its["by"])) or None,
                   its["granted"], its["used"])


def hexed(digest):
    return bytes(digest).hex() if isinstance(digest, list) else None


def changes(events, start):
    """Who changed accounts and rules in the period, and who was refused to."""
    groups = {}
    for at, seq, kind, actor, said in events:
        change = None
        if kind in ("principal_added", "principal_groups_set"):
            account = said["principal"] or said
            change = account["id"], groups.get(account["id"], "") if kind == "principal_groups_set" else "", ",".join(account["groups"])
            groups[account["id"]] = change[2]
        elif kind in ("principal_disabled", "principal_enabled"):
            change = said["id"], *(("enabled", "disabled") if kind == "principal_disabled" else ("disabled", "enabled"))
        elif kind in ("password_set", "password_removed"):
            password = f"password {said['number'] or 0}"
            change = said["id"], *(("", password) if kind == "password_set" else (password, ""))
        if at < start:
            continue
        if change:
            yield "account_changes", seq, at, seq, kind, change[0], actor, *change[1:]
        elif kind == "command_refused":
            yield "refused_commands", seq, at, seq, actor, said["command"], said["reason"], said["unnamed"] or 0
        elif kind in RULE_CHANGES:
            yield "rule_changes", seq, at, seq, kind, actor, RULE_CHANGES[kind](said)


def column(said, of):
    return f"{said['database']} {of['schema']}.{of['relation']}.{of['column']}"


RULE_CHANGES = {
    "policies_applied": lambda said: ",".join(file["name"] for file in said["files"]),
    "environment_set": lambda said: said["environment"]["name"],
    "database_set": lambda said: said["database"]["name"],
    "database_removed": lambda said: said["name"],
    "classification_detected": lambda said: f"{said['database']}: {len(said['columns'])} columns",
    "classification_overridden": lambda said:
        f"{column(said, said['classification']['column'])} is {said['classification']['tag'] or 'harmless'}",
    "classification_reset": lambda said: column(said, said["column"]),
}


def accounts(events, end, used, leavers):
    """Everybody who could connect at any moment of the period, and how leavers were shut out."""
    lives, gone = {}, {}
    for at, _, kind, actor, said in events:
        if kind == "principal_added":
            new = said["principal"]
            lives[new["id"]] = {"added": at, "by": actor, "groups": new["groups"], "for": new["on_behalf_of"] or "", "reviewed": at,
                                "shut": [(at, None)] if new["disabled"] else []}
        for account in said["accounts"] if kind == "access_reviewed" else ():
            lives.get(account["id"], {})["reviewed"] = at
        life = lives.get(said["id"]) if kind in ("principal_groups_set", "principal_disabled", "principal_enabled") else None
        is_shut = life and life["shut"] and not life["shut"][-1][1]
        if life and kind == "principal_groups_set":
            life["groups"] = said["groups"]
        elif life and kind == "principal_disabled" and not is_shut:
            life["shut"].append((at, None))
        elif is_shut and kind == "principal_enabled":
            life["shut"][-1] = life["shut"][-1][0], at
    for leaver in leavers:
        person = leaver["person"].strip().lower().removeprefix("user:")
        if leaver["left"] < end and (person not in gone or leaver["left"] > gone[person]["left"]):
            gone[person] = leaver
    for who, life in lives.items():
        leaver = gone.get(who.lower().removeprefix("user:"), {}) if who.startswith("user:") else {}
        left, until = leaver.get("left"), min(leaver.get("returned") or end, end)  # who came back was to be shut out until then
        shut, at_end = ([since for since, to in life["shut"] if since < by and (not to or to >= by)][-1:] for by in (until, end))
        shut, sessions = shut[0] if shut else None, used.get(who, [])
        last = max(life["added"], *(to or "" for _, to in life["shut"]), *sessions, "")
        idle, age = ((us(end) - us(since)) // DAY for since in (last, life["reviewed"]))
        hours = -(-max(us(shut) - us(left), 0) // HOUR) if left and shut else None
        yield ("accounts", who, who, who.split(":")[0], ",".join(life["groups"]), life["for"], "disabled" if at_end else "enabled", life["added"],
               life["by"], shut, idle, left, hours, sum(left <= at < until for at in sessions) if left else 0, age)


def stream_rows(events, start, end, streams):
    """What each source wrote, and each edge that wrote nothing."""
    edges, latest = {}, {}
    for at, _, kind, _, said in events:
        if kind == "node_enrolled" and said["kind"] == "edge":
            edges[said["name"]] = None
        elif kind == "node_removed" and said["name"] in edges:
            edges[said["name"]] = at
    for source, stream in streams.items():
        edge = source.split("#")[0]
        latest[edge] = max(stream[5], latest.get(edge, ""))
    silent = {edge: (1, 0, 0, 0, 0) for edge, removed in edges.items() if edge not in latest and not (removed and removed < start)}
    for source, stream in {**streams, **silent}.items():
        edge = source.split("#")[0]
        reaches = bool(edges[edge]) or latest.get(edge, "") >= end if edge in edges else None
        yield "streams", source, source, *stream[:5], reaches


def server_days(readings, start, end):
    """What a server counted against what edges opened there, by day. Edges read while connections are opened, so each reading gives bounds for the
    sessions that no edge opened. That number never falls, so bounds hold for earlier and later readings too."""
    own, pieces, before = {}, [], None
    for reading in readings:
        own.setdefault((reading[1], reading[4]), []).append(reading)
    gone = [its[-1][0] for its in own.values() if not its[-1][7] and its[-1][0] + SILENT_US < readings[-1][0]]
    for at, edge, counted, since, process, opened, opened_max, _ in readings:
        if counted is None:
            continue
        if not before or before[1] > counted or before[2] != since or any(before[0] <= moment < at for moment in gone):
            pieces.append([])
        before = at, counted, since
        for its in (its for key, its in own.items() if key != (edge, process) and key[1] <= at):
            after = bisect.bisect_left(its, at, key=lambda reading: reading[0])
            last = its[after - 1] if after else (0, "", 0, "", 0, 0, 0, True)
            opened += last[5]
            opened_max += its[after][6] if after < len(its) else last[6] if last[7] or last[0] in gone else UNKNOWN
        pieces[-1].append([at, counted, opened, counted - opened_max, counted - opened])
    for piece in pieces:
        for one, other in zip(piece, piece[1:]):
            other[3] = max(one[3], other[3])
        for one, other in zip(piece[-2::-1], piece[:0:-1]):
            one[4] = min(one[4], other[4])
    places = [(number, *reading) for number, piece in enumerate(pieces) for reading in piece]
    day = max(start, readings[0][0] // DAY * DAY)
    while day < end:
        to = min(day // DAY * DAY + DAY, end)
        yield moment(day)[:10], *(between(places, day, to) if places else (None, None, 0, None))
        day = to


def between(places, begin, end):
    """Counted by the server, opened by edges, of how many it is not sure, and whether the counter was reset."""
    one, other = (next((place for place in places if place[1] >= at), places[-1]) for at in (begin, end))
    if (one[1] > begin + SILENT_US and one[1] == places[0][1]) or other[1] < end - SILENT_US or one[1] >= end:
        return None, None, 0, None
    if one[0] != other[0]:
        return None, None, 0, True
    counted = other[2] - one[2]
    # Bounds that contradict each other: the server counts other sessions than edges open.
    if one[4] > one[5] or other[4] > other[5]:
        opened = other[3] - one[3]
        return counted, opened, 0, False if counted < opened else None
    more = max(other[4] - one[5], 0)
    return counted, counted - more, min(max(other[5] - one[4] - more, 0), counted - more), False
