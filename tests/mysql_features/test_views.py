"""A view over masked columns gives the server's own rows, with masks in place of those columns and of what it computes from them."""

import itertools
import re

import pytest

from mysql.servers import apply_policy, connect, connect_directly_as, direct, turn_on_accounts
from mysql.wire import Connection
from testkit.dev import SSN, until

pytestmark = pytest.mark.timeout(600)

MASK = "***-**-****"
MEMBERS = 20
VIEWS = {
    "plain": "SELECT id, ssn AS code FROM members WHERE tier > 0",
    "computed": "SELECT m.id, concat(m.ssn, '/', t.title) AS code, t.title FROM members m LEFT JOIN tiers t ON t.id = m.tier",
    "renamed (id, code)": "SELECT id + 100, upper(ssn) FROM members",
    "sorted": "SELECT tier AS id, max(ssn) AS code, count(ssn) AS n FROM members GROUP BY tier HAVING n > 1 ORDER BY tier DESC",
    "rolled_up": "SELECT coalesce(tier, 9) AS id, max(ssn) AS code, count(*) AS n FROM members GROUP BY tier WITH ROLLUP",
    "total": "SELECT count(*) AS id, max(ssn) AS code FROM members",
    "nested": "SELECT p.id, lower(c.code) AS code FROM plain p JOIN computed c USING (id) WHERE c.title <> 'gold'",
    "united": "SELECT id, upper(ssn) AS code FROM members UNION ALL SELECT id + 100, title FROM tiers",
    "derived": "WITH c AS (SELECT id, ssn AS s FROM members) SELECT d.id, d.t AS code FROM (SELECT id, s AS t FROM c) d",
    "subquery": "SELECT id, (SELECT max(ssn) FROM members WHERE tier = tiers.id) AS code FROM tiers",
    "ranked": "SELECT id, ssn AS code, rank() OVER (ORDER BY tier) AS place FROM members",
    "literals": "SELECT id, ssn AS code, 'can''t \\\\ ?😀' AS note FROM members WHERE 'a' <> _binary'A' WITH CHECK OPTION",
}
REFUSED = {
    "filtered": ("SELECT id FROM members WHERE ssn LIKE '59%'", "members.ssn is masked for you"),
    "grouped": ("SELECT count(*) AS id FROM members GROUP BY left(ssn, 2)", "members.ssn is masked for you"),
    "first_three": ("SELECT id, ssn FROM members ORDER BY ssn LIMIT 3", "members.ssn is masked for you"),
    "last_three": ("SELECT id, concat(ssn) AS code FROM members ORDER BY 2 DESC LIMIT 3", "members.ssn is masked for you"),
    "by_code": ("SELECT id FROM (SELECT id, ssn FROM members ORDER BY ssn LIMIT 9) d", "members.ssn is masked for you"),
    "by_account": ("SELECT id, ssn FROM members WHERE current_user() LIKE 'app@%'", "it depends on the current account"),
}
SCHEMA = [
    "CREATE TABLE tiers (id int PRIMARY KEY, title varchar(9) NOT NULL)",
    "INSERT INTO tiers VALUES (1, 'gold'), (2, 'silver')",
    "CREATE TABLE members (id int PRIMARY KEY, tier int NOT NULL, ssn varchar(11) NOT NULL, KEY (ssn))",
    "INSERT INTO members VALUES " + ", ".join(f"({n}, {n % 3}, '{600 - n}-45-{6000 + n}')" for n in range(1, MEMBERS + 1)),
    *(f"CREATE VIEW {name} AS {query}" for name, query in VIEWS.items()),
    *(f"CREATE VIEW {name} AS {query}" for name, (query, _) in REFUSED.items()),
    "CREATE VIEW measured AS SELECT t.id, m.ssn, length(m.ssn) AS size FROM tiers t LEFT JOIN members m ON m.id = t.id AND t.id = 1",
    "CREATE VIEW alphabet AS SELECT id, concat(ssn) AS code FROM members ORDER BY code",
    "CREATE VIEW first_two AS SELECT * FROM alphabet LIMIT 2",
    "CREATE VIEW indexed AS SELECT id FROM members",
]


@pytest.fixture(scope="module")
def dev(server):
    dev = server.serve_with_accounts(SCHEMA, "app.members.ssn")
    dev.writ("databases", "classify", "app", "app.tiers.title", "--harmless", "--reason", "test", token="ADMIN")
    return dev


def test_each_view_has_the_servers_rows_with_masks(dev):
    with connect(dev) as dana, connect(dev, "ANALYST") as analyst:
        for view in (name.split()[0] for name in VIEWS):
            query = f"SELECT * FROM {view}" + ("" if view == "sorted" else " ORDER BY id")
            real = direct(dev, query)
            assert SSN.search(str(real)), "control"

            assert dana.rows(query) == [(key, MASK, *rest) for key, _, *rest in real], view
            assert not SSN.search(str(dana.binary(query).ok().rows)), view
            assert analyst.value(f"SELECT count(*) FROM app.{view} WHERE app.{view}.id > 0") == direct(dev, f"SELECT count(*) FROM {view} WHERE id > 0")[0][0]

        assert dana.rows("SELECT * FROM measured ORDER BY id") == [("1", MASK, None), ("2", None, None)]

        assert len(dana.rows("SELECT * FROM alphabet LIMIT 2")) == len(dana.rows("SELECT id FROM alphabet ORDER BY id LIMIT 2")) == 2

        assert b"\x03app\x01x\x05plain" in dana.query("SELECT id FROM plain x").columns[0], "the original table"

        dana.rows("USE information_schema")
        assert dana.rows("SELECT a.code, b.code FROM app.plain a JOIN app.nested b USING (id) WHERE id = 2") == [(MASK, MASK)]


def test_what_would_be_a_wrong_answer_is_refused_with_its_reason(dev):
    cases = [(f"SELECT count(*) FROM {name}", reason) for name, (_, reason) in REFUSED.items()] + [
        *((f"SELECT id FROM {view} WHERE code LIKE '59%'", "members.ssn is masked for you") for view in ("plain", "computed", "nested", "derived", "united")),
        *((query, "members.ssn is masked for you") for query in ("SELECT id FROM alphabet LIMIT 2", "SELECT * FROM first_two")),
        (" UNION ALL ".join(["SELECT id FROM nested"] * 100), "exceeds a limit"),
        ("SELECT * FROM plain FOR UPDATE", "locking clause"),
        ("UPDATE plain SET id = 99 WHERE id = 1", "has masked columns"),
        ("EXPLAIN SELECT * FROM plain", "a plan can show its values"),
    ]
    with connect(dev) as dana:
        for query, reason in cases:
            assert reason in str(dana.query(query).error), query

        dana.rows("SET collation_connection = utf8mb4_bin")
        assert "collation_connection is case-sensitive" in str(dana.query("SELECT id FROM nested").error)
        assert dana.rows("SELECT id FROM plain")


def test_literals_compare_as_in_the_view_or_are_refused(dev):
    compared = {"sharp_s": "'ß' = 'ss'", "listed": "concat('ß') IN ('ss', 'x')", "punctuation": "'_' < 'a'"}
    kept = "SELECT m.id, concat(ssn, ' ', title) AS code, CASE tier WHEN 1 THEN 'groß' ELSE 'é ' END AS size FROM members m, tiers WHERE title <> 'ß' AND title NOT IN ('é', 'x')"
    direct(dev, "SET NAMES utf8mb4 COLLATE utf8mb4_unicode_ci", f"CREATE VIEW accents AS {kept}",
           *(f"CREATE VIEW {view} AS SELECT id, ssn FROM members WHERE {test}" for view, test in compared.items()))

    general = "SET NAMES utf8mb4 COLLATE utf8mb4_general_ci"
    with connect(dev) as dana:
        for view, test in compared.items():
            query = f"SELECT count(*) FROM {view}"
            assert direct(dev, general, f"SELECT {test}, ({query})") == [("0", str(MEMBERS))], "control"

            dana.rows(general)
            remedy = "SET collation_connection = utf8mb4_unicode_ci"
            assert remedy in str(dana.query(query).error), view
            dana.rows(remedy)
            assert dana.value(query) == str(MEMBERS)

        dana.rows(general)
        assert dana.rows("SELECT size FROM accents WHERE id = '1' ORDER BY id") == [("groß",)] * 2
        for query in "SELECT DISTINCT size FROM accents", "SELECT size FROM accents ORDER BY 1", "SELECT count(*) FROM accents WHERE size = 'gross'":
            assert remedy in str(dana.query(query).error), query


def test_a_label_is_not_compared_with_an_accented_string_under_another_collation(dev):
    direct(dev, "SET NAMES utf8mb4 COLLATE utf8mb4_unicode_ci", "CREATE VIEW labels AS SELECT id, ssn, 'gross' AS size FROM members")
    remedy = "SET collation_connection = utf8mb4_unicode_ci"
    query = "SELECT count(*) FROM labels WHERE size = 'groß'"
    with connect(dev) as dana:
        dana.rows("SET NAMES utf8mb4 COLLATE utf8mb4_general_ci")
        assert remedy in str(dana.query(query).error)
        assert dana.value("SELECT count(*) FROM labels WHERE size = 'gross'") == str(MEMBERS)
        assert dana.rows("SELECT 'ß', size FROM labels WHERE id = 1") == [("ß", "gross")]

        dana.rows(remedy)
        assert dana.value(query) == str(MEMBERS)


def test_a_view_does_not_return_rows_in_the_order_of_a_masked_index(dev):
    in_order = [(str(n),) for n in range(1, MEMBERS + 1)]
    assert direct(dev, "SELECT * FROM indexed") != in_order, "control"
    with connect(dev) as dana:
        assert dana.rows("SELECT * FROM indexed") == in_order


def test_the_limited_account_cannot_read_the_view_itself(dev):
    with connect_directly_as(dev, "app_writer") as session:
        assert session.query("SELECT id FROM plain").error.number in (1142, 1143)


def test_a_view_that_is_replaced_while_it_is_read_stays_masked(dev):
    with connect(dev) as dana:
        for number, query in enumerate(["ssn FROM members", "ssn FROM members WHERE id < 3", "concat(ssn) FROM members WHERE id = 1"]):
            direct(dev, f"CREATE OR REPLACE VIEW changing (code, n) AS SELECT {query.replace(' FROM', f', {number} FROM')}")

            def has_new_definition():
                reply = dana.query("SELECT * FROM changing")
                assert not SSN.search(str(reply))
                return (MASK, str(number)) in reply.rows
            until("the new definition", has_new_definition, interval=0.05)


def replace_harmless_view(dev, view):
    """Returns a session that has read `view`, which has since been replaced with one over a masked column."""
    direct(dev, f"CREATE VIEW {view} AS SELECT id, title AS code FROM tiers", f"CREATE VIEW over_{view} AS SELECT * FROM {view}")
    dana = connect(dev)
    until("the views", lambda: all(("1", "gold") in dana.query(f"SELECT * FROM {name}").rows for name in (view, f"over_{view}")), interval=0.05)
    direct(dev, f"CREATE OR REPLACE VIEW {view} AS SELECT id, ssn AS code FROM members")
    return dana


def test_a_harmless_view_that_is_replaced_directly_shows_no_real_value(dev):
    """The edge may read the new definition before the statement arrives, so each case is repeated until it has not."""
    names = (f"swapped_{n}" for n in itertools.count())

    def is_withheld(template, send):
        query = template.format(next(names))
        with replace_harmless_view(dev, re.search(r"swapped_\d+", query)[0]) as dana:
            reply = send(dana, query)
            assert not SSN.search(str(reply) + str(dana.query("SHOW WARNINGS")))
            assert not SSN.search(str(send(dana, query)))
            assert SSN.search(str(direct(dev, query, "SHOW WARNINGS")) + str(direct(dev, query))), "control"
            return "run it again" in str(reply.error)

    for template in "SELECT * FROM {}", "SELECT * FROM over_{}", "SELECT * FROM {} LOCK IN SHARE MODE", "SELECT CAST(code AS SIGNED) FROM {}":
        until(template, lambda: is_withheld(template, Connection.query))
    until("a prepared statement", lambda: is_withheld("SELECT * FROM {}", Connection.binary))

    def ends_session():
        view = next(names)
        dana = replace_harmless_view(dev, view)
        if "was replaced" not in str(dana.query(f"SET @kept = (SELECT code FROM {view} WHERE id = 1)").error):
            assert not SSN.search(str(dana.query("SELECT @kept")))
            return False
        with pytest.raises(OSError):
            dana.query("SELECT @kept")
        return True
    until("a statement that keeps the value", ends_session)


def test_under_a_partial_mask_a_view_computes_nothing_on_the_masked_text(dev):
    apply_policy(dev, '@id("test.partial") @mask("partial(0,2)") forbid (principal == User::"dana", action == Action::"Unmasked", resource) '
                      'when { resource.tag == "pii.national_id" };')
    turn_on_accounts(dev)
    with connect(dev) as dana:
        assert dana.rows("SELECT * FROM measured ORDER BY id") == [("1", "****01", None), ("2", None, None)]
        assert "members.ssn is masked for you" in str(dana.query("SELECT * FROM filtered").error)
    apply_policy(dev, "")
