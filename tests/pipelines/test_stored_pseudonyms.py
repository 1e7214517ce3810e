"""Stored pseudonyms that look like real data are masked twice. A join with their source is refused, because it would find no rows."""

import pytest

from testkit.dev import until

from .helpers import DECLARATIONS, PipelineShop, declare, service_session, start_with_owners

pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = start_with_owners(new_dev())
    masks = "token, pii.salary: hash"
    declare(dev, DECLARATIONS % masks + f"  developers:\n    masks: {{pii.email: {masks}}}\n")
    return dev


def join(copy, other, column):
    return f"SELECT count(*) FROM {copy} a JOIN {other} b ON a.{column} = b.{column}"


@pytest.mark.parametrize("source, column, tag, count", [("customers", "email", "pii.email", "500"), ("staff", "salary", "pii.salary", "40")])
def test_a_join_of_stored_pseudonyms_with_their_source_is_right_or_refused(dev, source, column, tag, count):
    shop = PipelineShop(dev, "postgresql")
    until("the masks", lambda: service_session(shop, "marts").run(join(source, source, column)).rows == [(count,)], interval=0.3)
    marts = service_session(shop, "marts")

    first, second = f"marts.first_{source}", f"marts.second_{source}"
    marts.run("CREATE SCHEMA IF NOT EXISTS marts").ok()
    for copy in first, second:
        marts.run(f"CREATE TABLE {copy} AS SELECT id, {column} FROM {source}").ok()
        until("the copy's tag", lambda: shop.tag_of(f"{copy.split('.')[1]}.{column}", "marts") == tag, interval=0.2)

    until("the refusal", lambda: "masked twice" in str(marts.run(join(first, source, column)).error), interval=0.2)
    values = f"SELECT {column} FROM %s WHERE id = 1"
    assert marts.run(values % first).ok() != marts.run(values % source).ok(), "control: the join would find nothing"
    until("the join of two copies", lambda: marts.run(join(first, second, column)).rows == [(count,)], interval=0.2)

    def refusal_of_reader():
        return dev.psql("DEVELOPER", join(first, source, column), check=False).stderr

    until("the refusal of another reader", lambda: "masked twice" in refusal_of_reader(), interval=0.2)

    if column == "email":
        dev.writ("databases", "classify", "shop", f"{second}.email", "--set", "pii.email", "--reason", "real", token="ADMIN")
        until("the join of values that a person calls real", lambda: marts.run(join(second, source, column)).rows == [("0",)], interval=0.2)
        dev.writ("databases", "classify", "shop", f"{first}.email", "--harmless", "--reason", "tokens", token="ADMIN")
        until("the join with the source", lambda: marts.run(join(first, source, column)).rows == [(count,)], interval=0.2)
    shop.close()


def test_a_copy_of_real_values_in_an_owned_schema_can_be_joined_with_its_source(dev):
    shop = PipelineShop(dev, "postgresql")
    scorer = service_session(shop, "scorer")
    scorer.run("CREATE SCHEMA IF NOT EXISTS ml").ok()
    scorer.run("CREATE TABLE ml.pay AS SELECT id, salary FROM staff").ok()

    until("the join", lambda: dev.psql("DEVELOPER", join("ml.pay", "staff", "salary"), check=False).stdout.strip() == "40", interval=0.2)
    shop.close()
