"""Samples, differences and the errors of an undo are the same for two data sets that differ only in masked values (E3).

The statements guess the values of the first data set.
"""

import random
import re

import pytest

from testkit.dev import until

from .helpers import Undo, change, create, show

pytestmark = pytest.mark.timeout(600)

STEP_COUNT = 24
GUESSES = ["113-17-1001", "113-17-1002"]
HELD = [f"UPDATE members SET ssn = '{GUESSES[0]}'", f"UPDATE visits SET ssn = '{GUESSES[1]}'", "DELETE FROM members"]
SCHEMA = """
CREATE TABLE members (id int PRIMARY KEY, level int, ssn text);
CREATE TABLE visits (id int PRIMARY KEY, member int REFERENCES members ON DELETE CASCADE ON UPDATE CASCADE, ssn text);
CREATE TABLE level_log (member int, level int);
CREATE FUNCTION log_level() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO level_log VALUES (NEW.id, NEW.level); RETURN NULL; END $$;
CREATE TRIGGER log AFTER UPDATE ON members FOR EACH ROW EXECUTE FUNCTION log_level();
INSERT INTO members SELECT n, n, '113-17-1001' FROM generate_series(1, 40) n;
INSERT INTO visits SELECT id, id, ssn FROM members;
INSERT INTO level_log SELECT id, level FROM members
"""
DATA_SETS = ["'113-17-100' || 1 + id % 2", "nullif(repeat('9', id % 3 * 7), '')"]


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    create(dev, "visits", SCHEMA)
    until("the classification", lambda: dev.psql("DEVELOPER", "SELECT max(level) FROM members") == "40", interval=0.2)
    return dev


def load(dev, ssn):
    dev.direct(
        "TRUNCATE members, visits, level_log, writ.images, writ.samples",
        f"INSERT INTO members SELECT id, id, {ssn} FROM generate_series(1, 4) id",
        "INSERT INTO visits SELECT id, id, ssn FROM members",
    )


def random_write(rng, step):
    key = rng.randint(1, 4)
    guess = rng.choice(GUESSES)
    return rng.choice([
        f"UPDATE members SET ssn = '{guess}' WHERE id = {key}",
        f"UPDATE visits SET ssn = '{guess}' WHERE id = {key}",
        f"UPDATE members SET level = level + 1 WHERE id = {key}",
        f"DELETE FROM members WHERE id = {key}",
        f"INSERT INTO members VALUES ({key}, {step}, '{guess}') ON CONFLICT (id) DO NOTHING",
    ])


def observe(dev, seed, viewer):
    """Plays one history, and returns everything that the requester and `viewer` were shown."""
    rng = random.Random(seed)
    numbers = []
    outputs = []
    for step in range(STEP_COUNT):
        if step % 4 == 3:
            chosen = rng.sample(numbers, rng.randint(1, 2))
            waiting = Undo(dev, *chosen)
            outputs.append(dev.writ("approvals", "show", waiting.request["id"], "--sample", token=viewer).stdout)
            status, output = waiting.approve().end()
            outputs.append(output)
            numbers = [it for it in numbers if status != 0 or it not in chosen]
        elif step % 6 == 4:
            held = dev.hold(HELD[step // 6 % len(HELD)])
            outputs.append(dev.writ("approvals", "show", held.id, "--sample", token=viewer, check=False).stdout)
            dev.writ("approvals", "deny", held.id, "--reason", "only a test", token="DBA1")
            held.end()
        else:
            # The second statement makes sure that the change has a row.
            numbers.append(change(dev, random_write(rng, step), f"INSERT INTO members VALUES ({100 + step}, 0, NULL)"))
            outputs.append(show(dev, numbers[-1], who=viewer))

    return [re.sub(r"apr-\w+|\d{4}-\d\d-\d\d[ T][\d:]+Z|(?i:(?<=change )|(?<=with )|(?<=undoes ))[\d, ]+", "N", it) for it in outputs]


def test_nothing_that_a_masked_principal_sees_depends_on_masked_values(dev, pytestconfig):
    seed = pytestconfig.getoption("--seed") or 1

    def observe_both(viewer):
        for ssn in DATA_SETS:
            load(dev, ssn)
            yield observe(dev, seed, viewer)

    first, second = observe_both("DBA1")
    assert first == second
    assert "ssn: assigned" in "".join(first) and "This undo reverses" in "".join(first)

    first, second = observe_both("ADMIN")
    assert first != second, "control"
