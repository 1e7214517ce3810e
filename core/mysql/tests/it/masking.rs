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
        "SELECT p.ssn FROM (SELECT `id`, `tier`, IF(`ssn` IS NULL, NULL, '***-**-****') AS `ssn` \
         FROM `shop`.`people` AS `p` IGNORE INDEX (`by_ssn`) FOR UPDATE ) AS `p` FOR UPDATE"
    );
    assert_eq!(masked_sql("SELECT * FROM orders"), "");
}

#[test]
fn statements_that_cannot_be_masked_are_refused_only_with_masks() {
    for sql in [
        "SELECT * FROM codes",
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
fn a_constant_mask_may_only_be_selected_ordered_and_tested_for_null() {
    for (sql, is_computed) in [
        ("SELECT ssn, p.ssn AS code FROM people p ORDER BY ssn DESC", false),
        ("SELECT count(ssn) FROM people WHERE ssn IS NOT NULL", false),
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
    ] {
        assert_eq!(
            !analyze_in_shop(sql.as_bytes(), true).computed_on.is_empty(),
            is_computed,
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
