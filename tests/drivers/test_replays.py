"""Replays of the queries of DuckDB and pgAdmin (programs/replays.py), and PostGIS, through the edge."""

import json
import os
import time
from urllib.parse import urlsplit

import pytest

from testkit import tools
from .helpers import PROGRAMS, PYTHON, execute, run, same, wait_for_image_triggers

pytestmark = pytest.mark.timeout(900)

# The columns of `customers` that a developer sees masked.
MASKED = {"full_name", "email", "phone", "ssn", "birth_date", "card_number", "address", "notes"}
# Index-only scans are off for a user with masked columns (docs/concepts/masking.md), and users have a lock timeout.
SET_BY_EDGE = {"enable_indexonlyscan", "lock_timeout"}

# With the last two: PostGIS has operators of the same names as the server's, which must not change for it.
POSTGIS = r"""
CREATE SCHEMA mig;

CREATE TABLE mig.places (id int PRIMARY KEY, at geometry(Point, 4326), area geometry(Polygon, 4326), whole geography(Point));

INSERT INTO mig.places SELECT n, p, ST_MakeEnvelope(n % 50, 0, n % 50 + 1, 1, 4326), p::geography
  FROM (SELECT n, ST_SetSRID(ST_MakePoint(n % 50, n / 50.0), 4326) AS p FROM generate_series(1, 2000) n) x;

CREATE INDEX places_at ON mig.places USING gist (at);

CREATE INDEX places_whole ON mig.places USING gist (whole);

ANALYZE mig.places;

\d mig.places

SELECT * FROM geometry_columns;

SELECT auth_name, srtext FROM spatial_ref_sys WHERE srid = 4326;

EXPLAIN (COSTS OFF) SELECT id FROM mig.places WHERE ST_DWithin(at, 'SRID=4326;POINT(3 4)', 1.5);

SELECT id FROM mig.places WHERE ST_DWithin(at, 'SRID=4326;POINT(3 4)', 1.5) ORDER BY id;

SELECT id, ST_AsGeoJSON(at) FROM mig.places WHERE id < 4 ORDER BY id;

SELECT id, at <-> 'SRID=4326;POINT(3.1 4.2)'::geometry AS far FROM mig.places ORDER BY far, id LIMIT 5;

SELECT id, round(ST_Distance(whole, 'POINT(3 4)'::geography)) FROM mig.places
  WHERE ST_DWithin(whole, 'POINT(3 4)'::geography, 99000) ORDER BY id;

SELECT a.id, count(*) FROM mig.places a JOIN mig.places b ON ST_Intersects(a.area, b.at) WHERE a.id < 4 GROUP BY a.id ORDER BY a.id;

SELECT ST_AsText(ST_Transform(at, 3857), 0), ST_X(at), ST_Y(at) FROM mig.places WHERE id = 7;

SELECT id FROM mig.places WHERE at && ST_MakeEnvelope(1, 1, 3, 1.1, 4326) ORDER BY id;

SELECT ST_AsText(at), ST_Area(area), ST_Length(ST_MakeLine(at, ST_Centroid(area))) FROM mig.places WHERE id = 7;

SELECT ST_NumGeometries(ST_Collect(at)), ST_Area(ST_Buffer(ST_Union(at), 0.1)) > 0 FROM mig.places WHERE id < 9;

SELECT ST_AsGeoJSON(p) FROM (SELECT id, at FROM mig.places WHERE id = 7) p;

SELECT sku FROM products WHERE sku ~ '1$' ORDER BY id LIMIT 3;

SELECT count(*) FROM tools.parent WHERE ARRAY[id] && ARRAY[1, 2]::bigint[];
"""


def answers_of(dev, name):
    """Returns the statement, the columns and the rows of each result, through the edge and directly."""
    return ([json.loads(line) for line in run(dev, [PYTHON, PROGRAMS / "replays.py", dev.url(who), name]).stdout.splitlines()]
            for who in ["DEVELOPER", "DIRECT"])


def replay(dev, name):
    """Each result as directly, but for masked columns: those have one mask in all rows."""
    edge, direct = answers_of(dev, name)
    same("the results", *("\n".join(f"{names} {text}" for text, names, _ in answers) for answers in [edge, direct]))
    masks = {}
    for (text, names, rows), (_, _, real_rows) in zip(edge, direct):
        for row, real in zip(rows, real_rows):
            for n, column in enumerate(names):
                if column in MASKED:
                    assert row[n] != real[n], f"{column} is not masked: {text}"
                    masks.setdefault((text, column), set()).add(row[n])
                    real[n] = row[n]
            if str(row[0]) in SET_BY_EDGE:
                real[:] = row
    assert masks and all(len(seen) == 1 for seen in masks.values()), masks
    same("what comes back", *("\n".join(f"{row}" for _, _, rows in answers for row in rows) for answers in [edge, direct]))
    return f"{len(edge)} results, {len(masks)} masked columns, a replay"


def test_replayed_duckdb_queries_match_a_direct_connection(dev, client_tools, on_main_login):
    print(replay(dev, "duckdb"))


def test_replayed_pgadmin_queries_match_a_direct_connection(dev, client_tools, on_main_login):
    print(replay(dev, "pgadmin"))


def test_pgadmin_under_the_writer_role_differs_only_in_masks_and_privileges(dev, client_tools):
    """Only masked columns, and results about the role and its privileges, differ from those of the main login."""
    assert dev.psql("DEVELOPER", "SELECT current_user") == "shop_writer"
    for (text, names, rows), (_, real_names, real_rows) in zip(*answers_of(dev, "pgadmin"), strict=True):
        assert names == real_names and bool(rows) == bool(real_rows), text
        if not any(word in text for word in ("_privilege(", "rolsuper", "pg_settings")):
            for row, real in zip(rows, real_rows, strict=True):
                assert {name for name, a, b in zip(names, row, real) if a != b} == MASKED & set(names), text


def as_superuser(dev, text):
    """PostGIS is for the database's own administrator to install, whom the edge does not know."""
    parts = urlsplit(dev.url("DIRECT"))
    with open(os.path.join(dev.dir, "secrets/postgres.password"), encoding="utf-8") as file:
        password = file.read().strip()
    run(dev, ["psql", f"postgresql://postgres@{parts.hostname}:{parts.port}{parts.path}", "-X", "-q", "-c", text], PGPASSWORD=password)


@pytest.fixture
def postgis():
    tools.debian("postgresql-postgis")


def test_postgis_results_match_a_direct_connection(dev, postgis, on_main_login):
    """The last check, since the extension changes what the others describe. Each statement and its errors."""
    statements = POSTGIS.strip().split("\n\n")
    outputs, wrong = [], []
    # Writ masks geographic locations by default.
    for column in ["at", "area", "whole"]:
        dev.writ("databases", "classify", "shop", f"mig.places.{column}", "--harmless", "--ahead", token="ADMIN")
    as_superuser(dev, "CREATE EXTENSION postgis")
    try:
        for _ in range(100):  # The edge learns of it within a second.
            if run(dev, ["psql", dev.url("DEVELOPER"), "-X", "-c", "SELECT 'POINT(1 2)'::geometry"], False).returncode == 0:
                break
            time.sleep(0.1)
        for who in ["DEVELOPER", "DIRECT"]:
            done = []
            for text in statements:
                done.append(run(dev, ["psql", dev.url(who), "-X", "-c", text], False))
                wait_for_image_triggers(dev)
            outputs.append([one.stdout + one.stderr for one in done])
            execute(dev, "DIRECT", "DROP SCHEMA mig CASCADE")
    finally:
        as_superuser(dev, "DROP EXTENSION postgis CASCADE")
    for text, *both in zip(statements, *outputs):
        try:
            same(text, *both)
        except AssertionError as error:
            wrong.append(str(error))
    assert not wrong, f"{len(wrong)} of {len(statements)}:\n" + "\n".join(wrong)
    print(f"{len(statements)} statements")
