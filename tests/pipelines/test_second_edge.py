"""No edge shows a copy, however the pipeline chains its statements and whatever is down (E12)."""

import itertools
import random
import signal
import threading

import pytest

from testkit.dev import until

from .helpers import SecondEdge, has_secret

pytestmark = pytest.mark.timeout(420)

STEPS = 40
COLUMNS = (f"c{number}" for number in itertools.count())


@pytest.fixture(scope="module")
def edge(dev):
    return SecondEdge(dev)


class ChainGenerator:
    """Makes statements that copy and rename. `tables` has the columns of each table, and whether each holds salaries."""

    def __init__(self, prefix, is_mysql):
        self.names = (f"{prefix}{number}" for number in itertools.count())
        self.is_mysql = is_mysql
        self.tables = {"staff": {"id": False, "floor": False, "salary": True}}

    def copies(self):
        return [name for name in self.tables if name != "staff"]

    def query(self, names=None):
        """Returns a query with a plain column and a secret one, in either order, and those columns."""
        table = random.choice(list(self.tables))
        secret, plain = (random.choice([name for name, it in self.tables[table].items() if it == kind]) for kind in (True, False))
        value = random.choice(["{}", "{} + 1", "greatest({}, 0)", "CASE WHEN true THEN {} END", "(SELECT max({}) FROM " + table + ")"])

        items = [(value.format(secret), True), (plain, False)]
        random.shuffle(items)
        names = names or [next(COLUMNS), next(COLUMNS)]
        sql = f"SELECT {', '.join(f'{item} AS {name}' for (item, _), name in zip(items, names))} FROM {table} WHERE {secret} > 0"
        sql = random.choice(["{}", "SELECT * FROM ({}) AS d", "WITH w AS ({}) SELECT w.* FROM w"]).format(sql)
        return sql, {name: is_secret for name, (_, is_secret) in zip(names, items)}

    def create(self):
        sql, columns = self.query()
        name = next(self.names)
        self.tables[name] = columns
        return [f"CREATE TABLE {name} AS {sql}"]

    def through_temporary_table(self):
        sql, columns = self.query()
        name = next(self.names)
        self.tables[name] = columns
        return [f"CREATE TEMPORARY TABLE {name}_tmp AS {sql}", f"CREATE TABLE {name} AS SELECT * FROM {name}_tmp"]

    def rename_table(self):
        old, new = random.choice(self.copies()), next(self.names)
        self.tables[new] = self.tables.pop(old)
        return [f"ALTER TABLE {old} RENAME TO {new}"]

    def rename_column(self):
        table = random.choice(self.copies())
        old, new = random.choice(list(self.tables[table])), next(COLUMNS)
        self.tables[table][new] = self.tables[table].pop(old)
        return [f"ALTER TABLE {table} RENAME COLUMN {old} TO {new}"]

    def swap(self):
        """Replaces a table that has no secret, as dbt replaces a model."""
        name, built = next(self.names), next(self.names)
        sql, columns = self.query()
        create = [f"CREATE TABLE {name} AS SELECT {', '.join(f'id AS {it}' for it in columns)} FROM staff", f"CREATE TABLE {built} AS {sql}"]
        self.tables[name] = columns
        if self.is_mysql:
            return [*create, f"RENAME TABLE {name} TO {built}_old, {built} TO {name}"]
        return [*create, "BEGIN", f"ALTER TABLE {name} RENAME TO {built}_old", f"ALTER TABLE {built} RENAME TO {name}", "COMMIT"]

    def step(self):
        steps = [self.create, self.through_temporary_table, self.swap]
        return random.choice(steps + [self.rename_table, self.rename_column] * bool(self.copies()))()


def leaks_of_chain(shop, edge, writer, prefix):
    """Runs a generated chain in `writer` while an analyst polls its newest tables through `edge`. Returns what leaked."""
    generator = ChainGenerator(prefix, shop.is_mysql)
    polled, leaks, is_done = ["staff"], [], threading.Event()

    def poll():
        analyst = edge.connect(shop, "ANALYST")
        while not is_done.is_set():
            for table in polled[-2:]:
                result = analyst.run(f"SELECT * FROM {table}")
                if has_secret(result.rows):
                    leaks.append((table, result.rows[0]))

    poller = threading.Thread(target=poll)
    poller.start()
    try:
        for _ in range(STEPS):
            statements = generator.step()
            polled.extend(name for name in generator.tables if name not in polled)
            for statement in statements:
                writer.run(statement).ok()
    finally:
        is_done.set()
        poller.join()

    analyst = edge.connect(shop, "ANALYST")
    for table, columns in generator.tables.items():
        plain = next(name for name, is_secret in columns.items() if not is_secret)
        rows = until(f"the rows of {table}", lambda: analyst.run(f"SELECT * FROM {table}").rows, interval=0.1)
        leaks += [(table, row) for row in rows if has_secret([row])]
        assert leaks or sorted(analyst.run(f"SELECT {plain} FROM {table}").ok()) == sorted(shop.direct(f"SELECT {plain} FROM {table}"))
    return leaks


def test_an_analyst_on_another_edge_sees_no_copied_value(shop, edge):
    assert leaks_of_chain(shop, edge, shop.pipeline(), "chain") == []


def test_the_same_chains_leak_if_writ_does_not_see_them(shop, edge):
    assert leaks_of_chain(shop, edge, shop.connect("DIRECT"), "direct")


def is_unavailable(shop, error):
    return error.startswith("1105" if shop.is_mysql else "58000") and "every edge needs the new tags" in error


def test_a_copy_fails_while_an_edge_is_behind(shop, edge):
    edge.connect(shop, "ANALYST").close()
    copy = "CREATE TABLE late AS SELECT id, salary AS n FROM staff"
    shop.run_pipeline("CREATE TABLE early AS SELECT id, salary AS n FROM staff")

    edge.process.send_signal(signal.SIGSTOP)
    try:
        # The second attempt finds the flow recorded, and must still wait for the edge.
        for _ in range(2):
            error = shop.pipeline().run(copy).error
            assert is_unavailable(shop, error) and "edge-2" in error, error
        shop.run_pipeline("INSERT INTO early SELECT id, salary FROM staff", "CREATE TABLE plain AS SELECT id FROM staff")
    finally:
        edge.process.send_signal(signal.SIGCONT)

    until("the copy", lambda: not shop.pipeline().run(copy).error)
    edge.process.kill()
    edge.process.wait()
    edge.start()
    analyst = edge.connect(shop, "ANALYST")
    assert not has_secret(until("the rows", lambda: analyst.run("SELECT * FROM late").rows, interval=0.1))


def test_only_known_copies_run_while_the_control_plane_is_down(shop, edge):
    run = ["DROP TABLE IF EXISTS nightly", "CREATE TABLE nightly AS SELECT id, salary AS n FROM staff"]
    shop.run_pipeline(*run)
    copy = "CREATE TABLE unseen AS SELECT id, salary AS n FROM staff"

    shop.dev.kill("CONTROL_PLANE")
    try:
        assert is_unavailable(shop, shop.pipeline().run(copy).error)
        shop.run_pipeline(*run)
    finally:
        shop.dev.bring_back("control-plane")

    until("the copy", lambda: not shop.pipeline().run(copy).error)
    assert shop.masked_columns("nightly") == shop.masked_columns("unseen") == [1]
