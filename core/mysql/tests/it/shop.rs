//! A small catalog with masks, and the invariants of every analysis. The fuzz target uses this file too.

use std::sync::LazyLock;

use writ_model::mask::ColumnMask;
use writ_model::{ColumnMasks, MaskKind};
use writ_mysql::catalog::{MysqlCatalog, TextRow};
use writ_mysql::{NameScope, StatementAnalysis, analyze};

/// Parses rows that are separated by semicolons, with `|` between their values. Each starts with the schema `shop`.
pub(crate) fn rows(text: &str) -> Vec<TextRow> {
    let row = |line: &str| {
        ["shop"].into_iter().chain(line.trim().split('|')).map(str::to_owned).collect()
    };
    text.split(';').filter(|it| !it.is_empty()).map(row).collect()
}

static CATALOG: LazyLock<MysqlCatalog> = LazyLock::new(shop_catalog);

/// Returns the catalog of the database `shop`.
pub(crate) fn shop_catalog() -> MysqlCatalog {
    let definitions = [
        "people|BASE TABLE|InnoDB; orders|BASE TABLE|InnoDB; lines|BASE TABLE|InnoDB; log|BASE TABLE|MyISAM; codes|VIEW|",
        "people|id|int|NO||; people|tier|varchar(9)|NO||; people|ssn|varchar(11)|YES||; orders|id|int|NO||; orders|code|varchar(9)|NO||;
         orders|total|int|YES||; lines|order_id|int|NO||; log|n|int|YES||; codes|code|varchar(11)|YES||",
        "people|PRIMARY|0|id|||0; people|by_ssn|0|ssn|||0; orders|PRIMARY|0|id|||0; orders|by_code|0|code|||0",
        "",
        "lines|of_order|order_id|shop|orders|id",
        "lines|of_order|CASCADE|RESTRICT",
        "",
        "log|counts|INSERT||0",
        "codes|utf8mb4_general_ci|select `shop`.`people`.`ssn` AS `code` from `shop`.`people`|select `people`.`ssn` AS `code` from `people`",
        "upper|FUNCTION",
        "",
    ];
    let server = vec!["10.11.6-MariaDB".to_owned(), "0".to_owned()];
    MysqlCatalog::from_rows(&server, &definitions.map(rows), &[], None).expect("a catalog")
}

/// Analyzes a statement in the database `shop`. With `is_masked`, the column `people.ssn` is redacted.
pub(crate) fn analyze_in_shop(sql: &[u8], is_masked: bool) -> StatementAnalysis {
    let mut masks = ColumnMasks::default();
    if is_masked {
        let tag = "pii.national_id".parse().expect("a tag");
        masks.insert("shop", "people", "ssn", ColumnMask { kind: MaskKind::Redact, tag });
        for (schema, relation, column) in
            [writ_mysql::SERVER_COUNTERS_COLUMN, writ_mysql::SERVER_STATISTICS_COLUMN]
        {
            let tag = "system.work".parse().expect("a tag");
            masks.insert(schema, relation, column, ColumnMask { kind: MaskKind::Redact, tag });
        }
    }
    analyze(
        sql,
        &CATALOG,
        &NameScope { database: Some("shop".to_owned()), ..NameScope::default() },
        &masks,
    )
}

/// Panics if the SQL that the server gets would be read differently from the client's, or has a masked table as it is.
pub(crate) fn check_invariants(text: &[u8]) {
    let first = analyze_in_shop(text, true);
    if first.is_unmaskable {
        return assert!(!first.facts.opaque.is_empty(), "a refusal has a reason");
    }
    if first.facts.opaque.is_empty() {
        assert_eq!(first.rewrite_fault, None, "the rewrite passes its check");
    }

    let again = analyze_in_shop(&first.sql, true);
    if first.sql != b"DO 0" {
        assert_eq!(first.facts, again.facts, "removing comments changes no fact");
    }
    let reads_mask =
        first.facts.reads.iter().any(|it| it.name == "people" && it.columns.contains("ssn"));
    assert!(
        !reads_mask || first.masked_sql.is_some() || !first.facts.opaque.is_empty(),
        "a masked column is read as it is"
    );
}
