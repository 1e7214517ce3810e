//! Tests the masking rewrite and its refusals (E3, E10).

use proptest::prelude::*;

use crate::shop::{analyze_in_shop, check_invariants};

fn masked_sql(sql: &str) -> String {
    let masked = analyze_in_shop(sql.as_bytes(), true).masked_sql.unwrap_or_default();
    String::from_utf8_lossy(&masked).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_masked_table_becomes_a_derived_table_with_its_lock_and_without_its_masked_indexes() {
    assert_eq!(
        masked_sql(
            "SELECT /*+ INDEX(p by_ssn) */ p.ssn FROM people p FORCE INDEX (by_ssn) FOR UPDATE"
        ),
        "SELECT p.ssn FROM (SELECT `id`, `tier`, '***-**-****' AS `ssn` \
         FROM `shop`.`people` AS `p` IGNORE INDEX (`by_ssn`) FOR UPDATE ) AS `p` FOR UPDATE"
    );
    assert_eq!(masked_sql("SELECT * FROM orders"), "");
}

#[test]
fn text_that_the_finder_has_not_read_as_a_unit_is_refused() {
    for sql in [
        "SELECT ssn FROM orders FOR SYSTEM_TIME ALL o USE INDEX FOR ORDER BY (), people",
        "UPDATE orders FOR SYSTEM_TIME ALL o IGNORE KEY FOR GROUP BY (), log SET n = 1",
        "SELECT 1 DELETE FROM people",
    ] {
        assert!(analyze_in_shop(sql.as_bytes(), true).is_unmaskable, "{sql}");
    }

    let facts = analyze_in_shop(b"WITH ties (a) AS (SELECT 1) DELETE FROM orders", true).facts;
    assert!(facts.changes_rows());
    assert!(
        !masked_sql("SELECT replace(tier, 'a', 'b'), insert(tier, 1, 1, 'c') FROM people")
            .is_empty()
    );
}

#[test]
fn statements_that_cannot_be_masked_are_refused_only_with_masks() {
    for sql in [
        "SELECT * FROM codes FOR UPDATE",
        "EXPLAIN SELECT id FROM people",
        "UPDATE people SET tier = 'a' WHERE ssn = '1'",
        "UPDATE people SET ssn = '1' WHERE id = 1",
        "DELETE FROM people WHERE id = 1 RETURNING *",
        "REPLACE INTO people (id) VALUES (1)",
        "ALTER TABLE people RENAME COLUMN ssn TO code",
        "CREATE VIEW v AS SELECT ssn FROM people",
        "SELECT * FROM information_schema.processlist",
        "SHOW PROCESSLIST",
    ] {
        assert_eq!(
            [true, false].map(|it| analyze_in_shop(sql.as_bytes(), it).is_unmaskable),
            [true, false],
            "{sql}"
        );
    }
}

#[test]
fn a_constant_mask_may_only_be_selected_and_ordered() {
    for (sql, is_computed) in [
        ("SELECT ssn, p.ssn AS code FROM people p ORDER BY ssn DESC", false),
        ("SELECT id FROM people ORDER BY ssn", true),
        ("SELECT * FROM codes", false),
        ("SELECT count(*) FROM codes WHERE code = ''", true),
        ("SELECT count(*) FROM (SELECT id FROM people ORDER BY ssn) p", false),
        ("CREATE TEMPORARY TABLE kept AS SELECT * FROM people", true),
        ("CREATE TABLE kept AS SELECT * FROM people", false),
        ("SELECT ssn INTO @kept FROM people WHERE id = 1", true),
        ("SET @kept = (SELECT ssn FROM people WHERE id = 1)", true),
        ("SELECT count(ssn) FROM people", true),
        ("SELECT id FROM people WHERE ssn IS NOT NULL", true),
        ("SELECT ssn code FROM people", false),
        ("SELECT 1 FROM (SELECT ssn code FROM people) p WHERE code > '1'", true),
        ("SELECT code FROM (SELECT ssn AS code FROM people) t", false),
        ("SELECT id FROM people WHERE ssn = '1'", true),
        ("SELECT length(ssn) FROM people", true),
        ("SELECT ssn FROM people GROUP BY ssn", true),
        ("SELECT 1 FROM (SELECT ssn AS code FROM people) t WHERE code > ''", true),
        ("SELECT 1 FROM orders WHERE code IN (SELECT ssn FROM people)", true),
        ("SELECT 1 FROM people a JOIN people b USING (ssn)", true),
        ("SELECT 1 FROM people a NATURAL JOIN people b", true),
        ("SELECT 1 FROM people NATURAL JOIN (SELECT '1' AS ssn) guess", true),
        ("SELECT tier FROM people NATURAL JOIN orders", false),
        ("SELECT DISTINCT ssn FROM people", true),
        ("SELECT DISTINCT p.id, ssn FROM people p JOIN orders o", false),
        ("SELECT DISTINCT o.id, ssn FROM people p JOIN orders o", true),
        ("SELECT DISTINCT * FROM people", false),
        ("SELECT DISTINCT * FROM (SELECT ssn FROM people) t", true),
        ("SELECT p.id, p.ssn, count(*) FROM people p JOIN orders GROUP BY p.id, p.ssn", false),
        ("WITH t (code) AS (SELECT ssn FROM people) SELECT 1 FROM t WHERE code = ''", true),
        ("SELECT 1 FROM orders WHERE (1, 2, 3) IN (SELECT * FROM people)", true),
        ("SELECT ssn FROM people UNION SELECT code FROM orders", true),
        ("SELECT ssn FROM people UNION ALL SELECT code FROM orders", false),
        ("SELECT ssn, count(*) FROM people GROUP BY 1", true),
        ("INSERT INTO orders (id, code) SELECT id, ssn FROM people", true),
        ("INSERT INTO orders SELECT * FROM (SELECT * FROM people) d", true),
        ("INSERT INTO orders WITH d AS (SELECT * FROM people) SELECT * FROM d", true),
        ("INSERT INTO orders TABLE people", true),
        ("TABLE people", false),
        ("SELECT ssn AS 'Code' FROM people ORDER BY Code", false),
        ("SELECT ssn AS 'Code', count(*) FROM people GROUP BY Code", true),
        ("SELECT (SELECT ssn FROM people WHERE id = o.id) AS b FROM orders o", false),
        ("SELECT (SELECT ssn FROM people WHERE id = o.id) AS b FROM orders o GROUP BY b", true),
        (
            "SELECT max(b) FROM (SELECT (SELECT ssn FROM people WHERE id = o.id) AS b FROM orders o) d",
            true,
        ),
    ] {
        assert_eq!(
            !analyze_in_shop(sql.as_bytes(), true).computed_on.is_empty(),
            is_computed,
            "{sql}"
        );
    }
}

#[test]
fn the_search_for_computations_ends_on_a_very_long_statement() {
    let is_computed = |sql: String| !analyze_in_shop(sql.as_bytes(), true).computed_on.is_empty();
    assert!(!is_computed(format!("SELECT DISTINCT {}id FROM people", "ssn, ".repeat(20_000))));

    let derived = |count: usize| {
        format!("SELECT 1 FROM {}people", "(SELECT DISTINCT id, ssn FROM people) d, ".repeat(count))
    };
    assert_eq!([2, 200].map(derived).map(is_computed), [false, true]);
}

#[test]
fn an_alias_with_the_name_of_a_table_may_be_sorted_by() {
    let sql = "SELECT code, count(*) AS people FROM orders GROUP BY 1 ORDER BY code DESC, people";
    assert!(!analyze_in_shop(sql.as_bytes(), true).is_unmaskable);
}

#[test]
fn a_table_statement_has_only_the_servers_grammar() {
    for sql in [
        "TABLE people",
        "TABLE people ORDER BY id LIMIT 1",
        "(TABLE people) UNION ALL TABLE people",
    ] {
        let analysis = analyze_in_shop(sql.as_bytes(), true);
        assert!(analysis.facts.opaque.is_empty() && analysis.rewrite_fault.is_none(), "{sql}");
    }
    for sql in
        ["TABLE people, people p", "TABLE people p JOIN people q", "TABLE people WHERE id = 1"]
    {
        assert!(analyze_in_shop(sql.as_bytes(), true).is_unmaskable, "{sql}");
    }
}

#[test]
fn the_name_of_a_sequence_does_not_end_its_clause() {
    for sql in [
        "SELECT ssn, PREVIOUS VALUE FOR share of FROM people",
        "DELETE people FROM orders JOIN (SELECT 1) b ON NEXT VALUE FOR share, people",
        "SELECT 1 FROM orders JOIN (SELECT 1) b ON NEXT VALUE FOR system_time, people",
        "SELECT ssn FOR SHARE OF FROM people",
    ] {
        assert!(analyze_in_shop(sql.as_bytes(), true).is_unmaskable, "{sql}");
    }

    let control = analyze_in_shop(b"SELECT ssn, PREVIOUS VALUE FOR numbers of FROM people", true);
    assert!(control.masked_sql.is_some() && !control.is_unmaskable);
}

#[test]
fn a_name_outside_the_scope_of_its_cte_is_an_unknown_table() {
    for (sql, is_known) in [
        ("WITH t AS (SELECT 1) SELECT * FROM t", true),
        ("WITH t AS (SELECT 1), u AS (SELECT * FROM t) SELECT * FROM (SELECT * FROM u) v", true),
        ("WITH RECURSIVE t AS (SELECT 1 UNION SELECT * FROM t) SELECT * FROM t", true),
        ("WITH t AS (WITH u AS (SELECT 1) SELECT * FROM u) SELECT * FROM t", true),
        (
            "WITH t AS (SELECT 1) SELECT * FROM (WITH u AS (SELECT * FROM t) SELECT * FROM u) d",
            false,
        ),
        ("WITH t AS (SELECT * FROM t) SELECT 1", false),
        ("SELECT * FROM t, (WITH t AS (SELECT 1) SELECT 1) u", false),
        ("SELECT * FROM (WITH t AS (SELECT 1) SELECT 1) u, t", false),
        ("WITH t AS (SELECT 1) SELECT * FROM T", false),
    ] {
        assert_eq!(
            analyze_in_shop(sql.as_bytes(), true).facts.opaque.is_empty(),
            is_known,
            "{sql}"
        );
    }
}

const TOKENS: &str = "select from people ssn id orders codes shop where join on using as union table with values update set delete insert \
    into for order by natural explain create alter lock show ( ) ( ) , , . * = ? @v 1 'a' `people` /*! /*!50000 */ /* -- # ; \\ \n";

proptest! {
    #[test]
    fn any_sequence_of_tokens_keeps_the_invariants(tokens in prop::collection::vec(prop::sample::select(Vec::from_iter(TOKENS.split(' '))), 0..16)) {
        for start in ["", "select ", "select * from "] {
            check_invariants(format!("{start}{}", tokens.join(" ")).as_bytes());
        }
    }
}
