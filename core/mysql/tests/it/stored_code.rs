//! Procedures and triggers cannot hand a masked value to their session.

use writ_model::mask::ColumnMask;
use writ_model::{ColumnMasks, MaskKind, OpaqueReason};
use writ_mysql::catalog::CatalogListing;
use writ_mysql::decision::build_catalog;
use writ_mysql::{NameScope, StatementAnalysis, analyze};

use crate::shop::rows;

/// Analyzes a statement under a limited account for which `people.ssn` is masked. `triggers` and `routines` have catalog rows.
fn analyze_with_code(sql: &str, triggers: &str, routines: &str) -> StatementAnalysis {
    let tables = "people|BASE TABLE|InnoDB; first|BASE TABLE|InnoDB; second|BASE TABLE|InnoDB";
    let columns =
        "people|id|int|NO||; people|ssn|varchar(11)|YES||; first|n|int|YES||; second|n|int|YES||";
    let listing = CatalogListing {
        server: vec!["10.11.6-MariaDB".to_owned(), "0".to_owned()],
        definitions: [tables, columns, "", "", "", "", "", triggers, "", routines, ""].map(rows),
        schemas_with_hidden_triggers: Vec::new(),
    };
    let catalog = build_catalog(&listing, &[], None).expect("a catalog");

    let mut masks = ColumnMasks::default();
    let tag = "pii.national_id".parse().expect("a tag");
    masks.insert("shop", "people", "ssn", ColumnMask { kind: MaskKind::Redact, tag });
    masks.mark_for_limited_role();

    let names = NameScope { database: Some("shop".to_owned()), ..NameScope::default() };
    analyze(sql.as_bytes(), &catalog, &names, &masks)
}

#[test]
fn a_trigger_that_can_keep_a_masked_value_needs_a_rule_however_it_fires() {
    let routines = "fire|PROCEDURE|DEFINER||INSERT INTO first VALUES (1)";
    let needs_rule = OpaqueReason::UntrustedFunction("shop.passes".to_owned());

    for body in [
        "DO @x := (SELECT min({}) FROM people)",
        "SELECT count(*) INTO @x FROM people WHERE {} LIKE @guess",
    ] {
        for (column, is_masked) in [("ssn", true), ("id", false)] {
            let body = body.replace("{}", column);
            let triggers = format!(
                "first|passes|INSERT||INSERT INTO second VALUES (1); second|keeps|INSERT||{body}"
            );

            for sql in ["INSERT INTO first VALUES (1)", "CALL fire()"] {
                let facts = analyze_with_code(sql, &triggers, routines).facts;
                assert_eq!(facts.opaque.contains(&needs_rule), is_masked, "{sql}: {body}");
            }
        }
    }
}

#[test]
fn a_procedure_may_name_a_masked_column_only_where_the_server_checks_it() {
    for (security, body, is_refused) in [
        ("INVOKER", "SELECT ssn FROM people", false),
        ("DEFINER", "SELECT ssn FROM people", true),
        ("INVOKER", "SELECT id FROM people JOIN (SELECT guess AS ssn) g USING (ssn)", true),
    ] {
        let routines = format!("look|PROCEDURE|{security}||{body}");
        assert_eq!(
            analyze_with_code("CALL look()", "", &routines).is_unmaskable,
            is_refused,
            "{security}: {body}"
        );
    }
}
