"""Random histories of changes, each of which an undo must restore exactly or refuse."""

import collections
import json

import psycopg

SCHEMA = r"""
CREATE TYPE mood AS ENUM ('calm', 'cross');
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TABLE clubs (
    id int PRIMARY KEY, code int UNIQUE, parent int REFERENCES clubs ON DELETE SET NULL ON UPDATE CASCADE, n int DEFAULT 0,
    twice int GENERATED ALWAYS AS (n * 2) STORED, seat_count int DEFAULT 0, r text DEFAULT E'a "b", (c) \\ \n é', t numeric DEFAULT 1.50,
    "odd name" jsonb DEFAULT 'null', k json DEFAULT '{"a": 1,  "a": 2}', a int[] DEFAULT '[0:1]={1,NULL}', f float8 DEFAULT random(),
    g real DEFAULT 'NaN', d date DEFAULT '2026-03-04', at timestamptz DEFAULT clock_timestamp(), local timestamp DEFAULT 'infinity',
    b bytea DEFAULT '\x00ff', span interval DEFAULT '-1 day +2 hours', u uuid DEFAULT gen_random_uuid(), m money DEFAULT 12.34,
    ip inet DEFAULT '10.0.0.1/8', during tstzrange DEFAULT '[2026-01-01,)', place point DEFAULT '(0.1,2)', x xml DEFAULT 'a<b/>',
    words tsvector DEFAULT 'a:1', padded char(4) DEFAULT 'a', bits varbit DEFAULT '101', feeling mood DEFAULT 'calm', size positive DEFAULT 1);
CREATE TABLE seats (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, club int REFERENCES clubs ON DELETE CASCADE ON UPDATE CASCADE,
    price int DEFAULT 1, updated_at timestamp DEFAULT now());
CREATE TABLE tickets (seat int REFERENCES seats ON DELETE CASCADE, part int, PRIMARY KEY (seat, part)) PARTITION BY LIST (part);
CREATE TABLE tickets0 PARTITION OF tickets FOR VALUES IN (0);
CREATE TABLE tickets1 PARTITION OF tickets DEFAULT;
CREATE TABLE seat_log (seat int, operation text);

CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.updated_at := clock_timestamp(); RETURN NEW; END $$;
CREATE TRIGGER touch BEFORE UPDATE ON seats FOR EACH ROW EXECUTE FUNCTION touch();
CREATE FUNCTION log_seat() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN INSERT INTO seat_log VALUES (coalesce(NEW.id, OLD.id), TG_OP); RETURN NULL; END $$;
CREATE TRIGGER log AFTER INSERT OR UPDATE OR DELETE ON seats FOR EACH ROW EXECUTE FUNCTION log_seat();
CREATE FUNCTION count_seat() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN UPDATE clubs SET seat_count = seat_count + 1 WHERE id = NEW.club; RETURN NULL; END $$;
CREATE TRIGGER tally AFTER INSERT ON seats FOR EACH ROW EXECUTE FUNCTION count_seat();
"""
RESET = """
TRUNCATE clubs, seats, tickets, seat_log, writ.images RESTART IDENTITY;
INSERT INTO clubs (id, code, parent) SELECT n, n, n % 12 + 1 FROM generate_series(1, 12) n;
INSERT INTO seats (club) SELECT n % 12 + 1 FROM generate_series(1, 24) n;
INSERT INTO tickets SELECT id, 0 FROM seats
"""
STATE = """
SELECT 'clubs' || clubs::text FROM clubs UNION ALL SELECT 'seats' || (id, club, price)::text FROM seats
UNION ALL SELECT 'tickets' || tickets::text FROM tickets
"""
FORMS = [
    "DELETE FROM clubs WHERE id = {0}",
    "UPDATE clubs SET n = n + 1, f = random(), t = 1.5, span = -span, feeling = 'cross' WHERE id IN ({0}, {1})",
    "UPDATE clubs SET n = n WHERE id = {0}",
    "UPDATE clubs SET id = id + 20 WHERE id = {0}",
    "UPDATE clubs SET code = code + 100 WHERE id = {0}",
    "INSERT INTO clubs (id, code) VALUES ({0}, {1} + 50) ON CONFLICT (id) DO UPDATE SET r = NULL, a = '{{}}'",
    "INSERT INTO seats (club) VALUES ({0})",
    "UPDATE seats SET club = {0} WHERE id = {1}",
    "UPDATE seats SET price = price + 1 WHERE club = {0}",
    "DELETE FROM seats WHERE id = {0}",
    "UPDATE tickets SET part = 1 - part WHERE seat = {0}",
    "DELETE FROM tickets0 WHERE seat = {0}",
]
# A session with these settings prints rows in a form that another session would misread.
ODD_SETTINGS = "-c DateStyle=SQL,DMY -c extra_float_digits=-3 -c TimeZone=Asia/Tokyo -c bytea_output=escape -c IntervalStyle=sql_standard"


class Histories:
    """Runs histories directly on a database that has `SCHEMA` and row images. The edge would only slow them down."""

    def __init__(self, url, random):
        self.random = random
        self.application = psycopg.connect(url, autocommit=True)
        self.writer = psycopg.connect(url, autocommit=True, options=f"-c writ.images=user:writer {ODD_SETTINGS}")
        self.undoer = psycopg.connect(url, autocommit=True, options="-c writ.images=user:undoer")

    def state(self):
        return collections.Counter(row for (row,) in self.application.execute(STATE))

    def write(self, connection, count):
        """Runs `count` random statements in one transaction, and returns its number. Some fail, and are rolled back."""
        with connection.transaction():
            for _ in range(count):
                statement = self.random.choice(FORMS).format(self.random.randint(1, 15), self.random.randint(1, 15))
                try:
                    with connection.transaction():
                        connection.execute(statement)
                except psycopg.IntegrityError:
                    pass
            return connection.execute("SELECT txid_current()").fetchone()[0]

    def undo(self, changes):
        """Returns the number of the undo, or the reason for its refusal."""
        query = "SELECT change, table_name, is_history, stamped_columns, inserted + updated + deleted FROM writ.changes(%s)"
        rows = self.undoer.execute(query, [json.dumps({"changes": changes, "is_own": False})]).fetchall()
        plan = {
            "changes": sorted({row[0] for row in rows}),
            "tables": [table for _, table, is_history, *_ in rows if not is_history],
            "rows": sum(count for _, _, is_history, _, count in rows if not is_history),
            "left_out": [table for _, table, is_history, *_ in rows if is_history]
            + [f"{table}.{column}" for _, table, is_history, stamped, _ in rows if not is_history for column in stamped],
        }
        try:
            return self.undoer.execute("SELECT writ.undo(%s)", [json.dumps(plan)]).fetchone()[0]
        except psycopg.errors.ObjectNotInPrerequisiteState as error:
            return error.diag.message_primary

    def run_one(self, later_writer):
        """Returns "undone" or the refusal. `later_writer` is the connection that writes before the undo, if any does."""
        self.application.execute(RESET)
        before = self.state()
        changes = [self.write(self.writer, 3) for _ in range(2)]
        after = self.state()
        if later_writer:
            self.write(later_writer, 1)
        now = self.state()

        outcome = self.undo(changes)
        if isinstance(outcome, str):
            assert self.state() == now, outcome
            return outcome

        expected = collections.Counter(now)
        expected.update(before)
        expected.subtract(after)
        assert self.state() == expected, changes

        if not later_writer and self.random.random() < 0.2:
            assert isinstance(redone := self.undo([outcome]), int), redone
            assert self.state() == after
        return "undone"
