//! Determines the columns that a limited account may read, and handles the relations in which it may read none.
//!
//! Such a *closed* relation is usually a view over a masked column. The server lets an account lock or describe a
//! relation only if it may read one of its columns, and dump tools do both for every view.

use std::collections::BTreeSet;

use writ_model::{ColumnMasks, StatementKind};

use crate::analyzer::system_schema;
use crate::catalog::{MysqlCatalog, MysqlTable};
use crate::masking::{depends_on_account, is_constant_mask};
use crate::syntax::lexer::{Tokens, tokenize};
use crate::syntax::tokens::ObjectName;
use crate::{NameScope, StatementAnalysis, analyze_view};

/// Returns the reason that a relation is closed, unless the edge would replace or refuse it under any account.
pub(super) fn explain_if_closed(
    table: &MysqlTable,
    readable: &BTreeSet<&str>,
    catalog: &MysqlCatalog,
) -> Option<String> {
    if !readable.is_empty() {
        return None;
    }

    let name = format!("{}.{}", table.schema, table.name);
    if table.definition.is_none() {
        return Some(format!(
            "every column of {name} is masked, so the server does not let a limited account query it"
        ));
    }
    depends_on_account(&analyze_view(table, catalog, &ColumnMasks::default()).facts).then(|| {
        format!("the view {name} depends on the current account, so limited accounts cannot read it; query its tables instead")
    })
}

/// Returns the columns that sessions with these `masks` see, or from which they compute a mask.
pub(super) fn readable_columns<'t>(
    table: &'t MysqlTable,
    catalog: &MysqlCatalog,
    masks: &ColumnMasks,
) -> BTreeSet<&'t str> {
    // A view reads with its definer's privileges. Even its other columns can reveal a masked one, through a condition.
    if table.definition.is_some() {
        let analysis = analyze_view(table, catalog, masks);
        let reads_masked = crate::decision::reads_masked_column(&analysis.facts, masks);
        if reads_masked || analysis.is_unmaskable || depends_on_account(&analysis.facts) {
            return BTreeSet::new();
        }
    }

    let of_table = masks.masks_of_relation(&table.schema, &table.name);
    let mut readable = BTreeSet::new();
    for column in &table.columns {
        let mask = of_table.and_then(|masks| masks.get(&column.name));
        if mask.is_none_or(|mask| !is_constant_mask(column, mask)) {
            readable.insert(column.name.as_str());
        }
    }
    readable
}

/// Lets a session of a limited account describe and lock closed relations. A description runs on the main login, and
/// `LOCK TABLES` leaves out the read locks on relations that the session cannot read anyway.
pub fn adapt_to_column_grants(
    analysis: &mut StatementAnalysis,
    catalog: &MysqlCatalog,
    names: &NameScope,
    masks: &ColumnMasks,
) {
    let is_lock = analysis.facts.kinds.contains(&StatementKind::Lock);
    if !(is_lock || analysis.session.is_description) || !analysis.facts.opaque.is_empty() {
        return;
    }
    let Ok(tokens) = tokenize(&analysis.sql, catalog.version, names.is_latin1) else { return };

    let is_closed = |name: &ObjectName| {
        let schema = name.schema.as_ref().or(names.database.as_ref());
        let table = schema.and_then(|schema| catalog.table(schema, &name.name));
        table.is_some_and(|table| readable_columns(table, catalog, masks).is_empty())
    };
    // A limited account is denied a table that does not exist, and clients would not recognize that error.
    let is_missing = |name: &ObjectName| {
        let Some(schema) = name.schema.as_ref().or(names.database.as_ref()) else { return false };
        let full_name = (catalog.normalize_name(schema), catalog.normalize_name(&name.name));
        system_schema(schema).is_none()
            && catalog.table(schema, &name.name).is_none()
            && !names.temporary_tables.contains(&full_name)
    };

    if !is_lock {
        analysis.session.describes_on_main_login |=
            described_relation(&tokens).is_some_and(|name| is_closed(&name) || is_missing(&name));
    } else if let Some(sql) = omit_read_locks(&tokens, is_closed) {
        analysis.masked_sql = Some(sql);
    }
}

/// Returns the relation of `DESCRIBE`, `SHOW COLUMNS`, `SHOW CREATE TABLE` or `SHOW CREATE VIEW`.
fn described_relation(tokens: &Tokens) -> Option<ObjectName> {
    if tokens.keyword(0) != "show" {
        return tokens.object_name(1);
    }

    let subject_at = tokens.skip_keywords(1, &["full", "extended"]);
    let mut name = match (tokens.keyword(subject_at), tokens.keyword(subject_at + 1)) {
        ("columns" | "fields", "from" | "in") | ("create", "table" | "view") => {
            tokens.object_name(subject_at + 2)?
        }
        _ => return None,
    };

    // The schema can follow the name.
    if matches!(tokens.keyword(name.tokens.end), "from" | "in") {
        name.schema = tokens.exact_identifier(name.tokens.end + 1);
    }
    Some(name)
}

/// Returns `LOCK TABLES` without its read locks on closed relations. Returns `None` if it has none, or nothing else.
fn omit_read_locks(tokens: &Tokens, is_closed: impl Fn(&ObjectName) -> bool) -> Option<Vec<u8>> {
    const LIST_START: usize = 2;
    let items = tokens.split_at_commas(LIST_START..tokens.len());

    let mut kept: Vec<&[u8]> = Vec::new();
    for item in &items {
        let name = tokens.object_name(item.start)?;
        let is_plain_read_lock = tokens.keyword(name.tokens.end) == "read"
            && tokens.skip_phrase(name.tokens.end + 1, &["local"]) == item.end;
        if !(is_plain_read_lock && is_closed(&name)) {
            kept.push(tokens.sql.get(tokens.span(item.clone()))?);
        }
    }

    if kept.is_empty() || kept.len() == items.len() {
        return None;
    }
    Some([b"LOCK TABLES ".as_slice(), &kept.join(b", ".as_slice())].concat())
}
