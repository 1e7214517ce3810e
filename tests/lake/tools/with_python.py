"""Checks with SQLAlchemy, pandas, psycopg2, psycopg 3 and asyncpg, including a replay of Grafana's queries."""
import asyncio
import contextlib
import datetime
import functools
import io

import asyncpg
import pandas
import psycopg
import psycopg2
import sqlalchemy as sa
from sqlalchemy import orm

from common import Check, plain, replays, view
from with_psql import ROWS

LONG_AGO = datetime.datetime(2020, 1, 2, tzinfo=datetime.timezone.utc)
# Declared and not reflected, so that queries are checked whatever becomes of reflection.
STATEMENTS = sa.Table("statements", sa.MetaData(), sa.Column("statement_id", sa.Text, primary_key=True), sa.Column("time", sa.DateTime(True)),
                      sa.Column("decision", sa.Text), sa.Column("rows", sa.BigInteger), sa.Column("lake_index", sa.BigInteger))
C = STATEMENTS.c


def reflected(connection):
    metadata = sa.MetaData()
    metadata.reflect(connection, views=True)
    return [(name, [(it.name, repr(it.type)) for it in table.columns]) for name, table in sorted(metadata.tables.items())]


def join_by_reflected_keys(connection):
    metadata = sa.MetaData()
    access, statements = (sa.Table(name, metadata, autoload_with=connection) for name in ("access", "statements"))
    return connection.scalar(sa.select(sa.func.count()).select_from(access.join(statements)))


def mapped(connection):
    class Statement:
        pass

    orm.registry().map_imperatively(Statement, STATEMENTS)
    with orm.Session(connection) as session:
        query = session.query(Statement).filter(C.rows > 3).order_by(C.lake_index)
        return query.count(), [(it.statement_id, it.time) for it in query.yield_per(4)]


def frame(data):
    return [(name, str(kind)) for name, kind in data.dtypes.items()], sorted(data.to_csv(index=False).splitlines())


INSPECTOR = {
    "get_schema_names": lambda it: (it.default_schema_name, "public" in it.get_schema_names()),
    "get_table_names": lambda it: sorted(it.get_table_names()),
    "has_table": lambda it: (it.has_table("statements"), it.has_table("statements", "public"), it.has_table("nothing")),
    "get_columns": lambda it: [(column["name"], repr(column["type"])) for column in it.get_columns("statements")],
    "get_pk_constraint": lambda it: it.get_pk_constraint("statements")["constrained_columns"],
    "get_foreign_keys": lambda it: [(key["constrained_columns"], key["referred_columns"]) for key in it.get_foreign_keys("access")
                                    if key["referred_table"] == "statements"],
    "get_table_comment": lambda it: list(it.get_table_comment("statements")),
    **{name: lambda it, name=name: type(getattr(it, name)("statements"))
       for name in ["get_indexes", "get_unique_constraints", "get_check_constraints"]},
    **{name: lambda it, name=name: getattr(it, name)()
       for name in ["get_view_names", "get_materialized_view_names", "get_sequence_names", "get_temp_table_names", "get_enums", "get_domains"]},
}
SQLALCHEMY = {
    **{what: lambda it, look=look: look(sa.inspect(it)) for what, look in INSPECTOR.items()},
    "reflect": reflected, "a join by reflected keys": join_by_reflected_keys, "the ORM": mapped,
    "a Core query": lambda it: it.execute(sa.select(C.decision, sa.func.count(), sa.func.max(C.time)).group_by(C.decision).order_by(C.decision)
                                          .where(C.time > LONG_AGO, C.decision.in_(["allow", "mask"]), C.rows >= 2).limit(5).offset(0)).all(),
    "stream_results": lambda it: list(it.execution_options(stream_results=True, max_row_buffer=4).execute(sa.text(ROWS))),
    "isolation and read only": lambda it: it.execution_options(isolation_level="REPEATABLE READ", postgresql_readonly=True).execute(sa.text(ROWS)).all(),
}
PANDAS = {
    "read_sql": lambda it: frame(pandas.read_sql(ROWS, it)),
    "read_sql_query with parameters": lambda it: frame(pandas.read_sql_query(
        sa.text("SELECT time, rows FROM statements WHERE time > :since AND rows > :n"), it, params={"since": LONG_AGO, "n": 3})),
    "read_sql_table": lambda it: frame(pandas.read_sql_table("statements", it)),
    "chunksize": lambda it: [frame(part) for part in pandas.read_sql_query(ROWS, it.execution_options(stream_results=True), chunksize=7)],
}


def with_engine(driver, use, url):
    engine = sa.create_engine(url.replace("postgresql://", f"postgresql+{driver}://", 1), poolclass=sa.NullPool)
    with engine.connect() as connection:
        return use(connection)


def named_cursor(connection, **options):
    with connection.cursor("named", **options) as cursor:
        cursor.execute(ROWS.replace("ORDER", "WHERE rows > %s ORDER"), [2])
        first = cursor.fetchmany(3)
        cursor.scroll(2)
        return first, cursor.fetchone(), cursor.fetchall()


def copy_expert(connection):
    connection.cursor().copy_expert(f"COPY ({ROWS}) TO STDOUT WITH CSV HEADER", out := io.StringIO())
    return out.getvalue().splitlines()


def copied_rows(connection, options=""):
    with connection.cursor().copy(f"COPY ({ROWS}) TO STDOUT {options}") as copy:
        copy.set_types(["text", "timestamptz", "text", "int8", "bool", "text"])
        return list(copy.rows())


def after_an_error(connection):
    with contextlib.suppress(psycopg.errors.UndefinedTable):
        connection.execute("SELECT * FROM nothing")
    connection.rollback()
    return connection.execute(ROWS).fetchall()


DRIVERS = {
    psycopg2: {"a named cursor": named_cursor, "copy_expert": copy_expert},
    psycopg: {
        "a named cursor": named_cursor, "a named cursor in binary": lambda it: named_cursor(it, binary=True), "copy": copied_rows,
        "copy in binary": lambda it: copied_rows(it, "(FORMAT binary)"), "after an error": after_an_error,
        "stream": lambda it: list(it.cursor().stream(ROWS)),
        "7 times in binary": lambda it: [it.execute(ROWS.replace("ORDER", "WHERE rows > %s AND time > %s AND decision = ANY (%s) ORDER"),
                                                    [n, LONG_AGO, ["allow"]], binary=True).fetchall() for n in range(7)],
    },
}


def with_driver(driver, use, url):
    with contextlib.closing(driver.connect(url)) as connection:
        return use(connection)


async def fetch(connection):
    return list(map(tuple, await connection.fetch(ROWS.replace("ORDER", "WHERE rows > $1 AND time > $2 AND decision = $3 ORDER"), 2, LONG_AGO, "allow")))


async def arrays(connection):
    sql = "SELECT array_agg(seq ORDER BY seq) FROM statements WHERE decision = ANY ($1) AND rows = ANY ($2::bigint[])"
    return await connection.fetchval(sql, ["allow", "mask"], [3, 5])


async def prepare(connection):
    statement = await connection.prepare("SELECT * FROM statements WHERE seq > $1 AND time < $2")
    return [it.name for it in statement.get_parameters()], [(it.name, it.type.name) for it in statement.get_attributes()]


async def cursor(connection):
    async with connection.transaction(isolation="repeatable_read", readonly=True):
        return [tuple(row) async for row in connection.cursor(ROWS, prefetch=4)]


async def copy_from_query(connection):
    return await connection.copy_from_query(ROWS, output=(out := io.BytesIO()), format="csv", header=True), out.getvalue().splitlines()


async def copy_from_table(connection):
    await connection.copy_from_table("statements", columns=["statement_id", "rows"], output=(out := io.BytesIO()))
    return sorted(out.getvalue().splitlines())


async def reset_as_a_pool_does(connection):
    await connection.reset()
    return plain(await connection.fetchval("SELECT sum(rows) FROM statements"))


def with_asyncpg(use, url):
    async def run():
        connection = await asyncpg.connect(url)
        try:
            return await use(connection)
        finally:
            connection.terminate()

    return asyncio.run(run())


def replay(how, sql, connection):
    result = connection.execute(sql)
    return view(how, [list(zip((it.name for it in result.description), row)) for row in (result if result.description else [])])


def checks():
    for driver, uses in DRIVERS.items():
        for tool, through_engine in {"sqlalchemy": SQLALCHEMY, "pandas": PANDAS}.items():
            for what, use in through_engine.items():
                yield Check(tool, f"{what} ({driver.__name__})", functools.partial(with_engine, driver.__name__, use))
        for what, use in uses.items():
            yield Check(driver.__name__, what, functools.partial(with_driver, driver, use))
    for use in [fetch, arrays, prepare, cursor, copy_from_query, copy_from_table, reset_as_a_pool_does]:
        yield Check("asyncpg", use.__name__, functools.partial(with_asyncpg, use))
    for what, how, sql in replays("grafana"):
        yield Check("grafana", what, functools.partial(with_driver, psycopg, functools.partial(replay, how, sql)), sql)
