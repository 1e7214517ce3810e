//! Tests the facts that policy decides on.

use writ_model::facts::WriteExtent::{Bounded, Everything, Filtered};
use writ_model::{RelationUse, StatementFacts, StatementKind};

use crate::shop::analyze_in_shop;

fn facts(sql: &str) -> StatementFacts {
    analyze_in_shop(sql.as_bytes(), false).facts
}

fn describe<'a>(uses: impl IntoIterator<Item = &'a RelationUse>) -> String {
    let mut all: Vec<_> = uses
        .into_iter()
        .map(|it| format!("{}({})", it.name, Vec::from_iter(it.columns.clone()).join(",")))
        .collect();
    all.sort();
    all.join(" ")
}

#[test]
fn statements_list_the_columns_that_they_read_and_write() {
    for (sql, reads, writes) in [
        ("SELECT count(*) FROM people", "people()", ""),
        (
            "SELECT o.* FROM orders o JOIN people p ON p.id = o.id",
            "orders(code,id,total) people(id)",
            "",
        ),
        ("SELECT EXTRACT(DAY FROM total) FROM orders", "orders(total)", ""),
        ("SELECT 1 /*!50000 FROM people WHERE SSN */", "people(ssn)", ""),
        ("SELECT 1 /*!999999 FROM people */", "", ""),
        ("SELECT code FROM codes", "codes(code) people(ssn)", ""),
        ("INSERT INTO orders (id) SELECT id FROM people", "people(id)", "orders(id)"),
        (
            "UPDATE orders o, people p SET o.total = p.id",
            "orders(total) people(id)",
            "orders(total)",
        ),
        ("INSERT DELAYED orders (id) VALUES (1)", "", "orders(id)"),
        (
            "WITH quick AS (SELECT 1) UPDATE quick JOIN people SET tier = ssn",
            "people(ssn,tier)",
            "people(tier)",
        ),
        ("SELECT 1 FROM people JOIN orders ON (SELECT 1) MOD (ssn)", "orders() people(ssn)", ""),
        ("SELECT (window) AS w FROM people", "people()", ""),
        ("DELETE FROM orders WHERE id = 1", "orders(id)", "lines() orders(code,id,total)"),
        ("TRUNCATE orders", "", "orders(code,id,total)"),
        (
            "ALTER TABLE orders ADD twice int AS (2 * total), ADD KEY (code)",
            "orders(code,total)",
            "orders()",
        ),
        ("select $$", "", ""),
    ] {
        let facts = facts(sql);
        assert_eq!(
            (&*describe(&facts.reads), &*describe(&facts.writes), facts.opaque.len()),
            (reads, writes, 0),
            "{sql}"
        );
    }
}

#[test]
fn only_equality_with_a_key_of_the_same_type_bounds_a_change() {
    for (condition, extent) in [
        ("id = 1", Bounded),
        ("id IN (1, ?) AND total > 0", Bounded),
        ("code = 'a'", Bounded),
        ("code = ?", Filtered),
        ("id = 1 OR total = 2", Filtered),
        ("id > 1", Filtered),
        ("code = 0", Everything),
        ("id = 1 || TRUE", Everything),
        ("id = 1 OR 1 = 1", Everything),
        ("id = id", Everything),
    ] {
        assert_eq!(
            facts(&format!("UPDATE orders SET total = 0 WHERE {condition}")).extent,
            extent,
            "{condition}"
        );
    }
}

#[test]
fn statements_that_are_not_listed_are_opaque() {
    for sql in [
        "SELECT 1; SELECT 2",
        "SELECT * FROM unknown",
        "SELECT * FROM mysql.user",
        "SELECT upper('a stored function has this name')",
        "SELECT load_file('/etc/passwd')",
        "SELECT 1 INTO OUTFILE '/tmp/x'",
        "WITH people AS (SELECT 1) SELECT * FROM people",
        "CALL anything()",
        "EXECUTE IMMEDIATE 'SELECT 1'",
        "HANDLER people OPEN",
        "SET GLOBAL general_log = 1",
        "SET optimizer_trace = 'enabled=on'",
        "CREATE TABLE t (n int) ENGINE = FEDERATED",
        "CREATE TABLE after ENGINE CSV SELECT 1",
        "ALTER TABLE orders TABLESPACE modify ENGINE CSV",
        "WITH `left` AS (SELECT 1) SELECT 1 FROM left",
        "SELECT (WITH a AS (SELECT 1) (SELECT 1) ORDER BY 1, ssn) FROM people",
        "WITH a AS (SELECT 1 n) UPDATE a, orders SET n = 1",
        "CREATE TEMPORARY TABLE people (n int)",
        "CREATE TRIGGER t BEFORE INSERT ON orders FOR EACH ROW SET @n = 1",
    ] {
        assert!(!facts(sql).opaque.is_empty(), "{sql}");
    }
}

#[test]
fn a_trigger_is_trusted_in_a_session_without_masks() {
    assert!(facts("INSERT INTO log VALUES (1)").opaque.is_empty());
}

#[test]
fn a_change_to_a_table_without_transactions_cannot_be_counted() {
    assert!(facts("DELETE FROM log WHERE n > 1").uncounted_changes);
    assert!(!facts("DELETE FROM people WHERE id > 1").uncounted_changes);
}

#[test]
fn ddl_lists_the_data_that_it_discards() {
    for (sql, expected) in [
        ("DROP TABLE IF EXISTS log, missing", "log"),
        ("TRUNCATE orders", "orders"),
        ("CREATE OR REPLACE SEQUENCE orders", "orders"),
        ("DROP DATABASE shop", "lines log orders people"),
        (
            "ALTER TABLE orders DROP shop.orders.code, DROP COLUMN IF EXISTS TOTAL",
            "orders.code orders.total",
        ),
        ("ALTER TABLE orders TRUNCATE PARTITION old", "orders"),
        ("ALTER TABLE orders DROP INDEX code, ALTER total DROP DEFAULT", ""),
        ("DROP INDEX by_code ON orders", ""),
        ("DROP VIEW codes", ""),
    ] {
        let discards = analyze_in_shop(sql.as_bytes(), false).discards.into_iter();
        let names: Vec<_> = discards
            .map(|it| Vec::from_iter([it.table].into_iter().chain(it.column)).join("."))
            .collect();
        assert_eq!(names.join(" "), expected, "{sql}");
    }
}

#[test]
fn the_operand_of_interval_is_not_taken_for_conditions() {
    let extent =
        |condition: &str| facts(&format!("UPDATE orders SET total = 0 WHERE {condition}")).extent;
    assert_eq!(extent("now() + INTERVAL 1 AND id = 1 AND 1 DAY"), Filtered);
    assert_eq!(extent("now() + INTERVAL (1) AND id = 1 AND 1 DAY"), Filtered);
    assert_eq!(extent("total < now() + INTERVAL 1 DAY AND id = 1"), Bounded);
}

#[test]
fn definitions_and_assignments_have_the_facts_that_rules_need() {
    for sql in [
        "CREATE TEMPORARY TABLE z (a char(9), b char(32) AS (md5(a)))",
        "ALTER TABLE orders ADD CHECK (length(md5(code)) > 1)",
        "CREATE INDEX i ON orders ((md5(code)))",
    ] {
        let functions = facts(sql).functions;
        assert!(
            functions.iter().any(|it| it.ends_with(".md5"))
                && !functions.iter().any(|it| it.ends_with(".char")),
            "{sql}"
        );
    }

    let view = facts("CREATE VIEW v AS SELECT total FROM orders");
    assert!(view.reads.iter().any(|it| it.name == "orders" && it.columns.iter().eq(["total"])));

    assert!(
        facts("SET @a = (SELECT max(total) FROM orders)").kinds.contains(&StatementKind::Select)
    );
    assert!(!facts("SET @a = 1").kinds.contains(&StatementKind::Select));
}

#[test]
fn a_change_cannot_end_itself_halfway() {
    let update = "UPDATE orders JOIN (SELECT 1 LIMIT 1) d SET total = 0 WHERE id > 0";
    assert!(facts(update).opaque.is_empty());
    assert!(!facts(&update.replace("LIMIT 1", "LIMIT ROWS EXAMINED 900")).opaque.is_empty());
}

#[test]
fn a_new_index_reads_its_columns() {
    for sql in ["CREATE INDEX i ON orders (total)", "ALTER TABLE orders ADD UNIQUE (total)"] {
        assert_eq!(describe(&facts(sql).reads), "orders(total)", "{sql}");
    }
}

#[test]
fn a_stored_expression_calls_only_harmless_functions() {
    let is_opaque = |column: &str| {
        !facts(&format!("CREATE TEMPORARY TABLE t (n bigint {column})")).opaque.is_empty()
    };

    for call in ["setval(s, 9)", "(udf(1))", "abs(udf(1))", "CASE WHEN 1 THEN setval(s, 9) END"] {
        assert!(is_opaque(&format!("DEFAULT {call}")), "{call}");
    }
    assert!(!is_opaque("DEFAULT (abs(-1)) CHECK (n IN (1, 2)), a char(9), KEY k ((n + 1), a(3))"));
}
