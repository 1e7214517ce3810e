//! Extracts a statement's reads and writes from the range tables in the server's query trees.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::catalog::FIRST_USER_OID;
use writ_model::{Catalog, RelationKind};

use super::tree::{Node, Value};

// Bits of `requiredPerms`.
const INSERT: u32 = 1;
const SELECT: u32 = 2;
const DELETE: u32 = 8;
/// The offset that the server adds to column numbers in bitmap sets, because system columns have
/// negative numbers.
const COLUMN_OFFSET: i64 = 7;

/// The node names of range table entries. Since PostgreSQL 16, permissions are in separate nodes.
const ENTRIES: [&str; 3] = ["RTE", "RANGETBLENTRY", "RTEPERMISSIONINFO"];

/// The server's use of one relation. Columns are given by number, and 0 means the whole row.
#[derive(Debug, Clone, Default)]
pub(crate) struct Use {
    /// The columns read, or `None` if the relation is not read.
    pub(crate) read: Option<BTreeSet<i64>>,
    /// Columns that a view's definition names, which may be read.
    pub(crate) may_read: BTreeSet<i64>,
    /// The columns written, or `None` if the relation is not written.
    pub(crate) written: Option<BTreeSet<i64>>,
    /// True if rows are deleted.
    pub(crate) deleted: bool,
    /// True if the relation is used only inside view definitions.
    pub(crate) below_view: bool,
}

/// The relations that query trees use, by OID.
pub(crate) type Seen = BTreeMap<u32, Use>;

/// The tree fields that hold row security conditions.
const ROW_SECURITY: [&str; 2] = ["securityQuals", "withCheckOptions"];

/// Adds the relations that a tree uses to `seen`, except those in row security conditions.
pub(crate) fn collect_relations(value: &Value, catalog: &Catalog, seen: &mut Seen) {
    match value {
        Value::Atom(_) => {}
        Value::List(items) => items.iter().for_each(|item| collect_relations(item, catalog, seen)),
        Value::Node(node) => {
            if ENTRIES.contains(&node.name.as_str()) {
                add_range_table_entry(node, seen);
                if is_system_view(node, catalog, seen) {
                    return;
                }
            }
            for (_, values) in node.fields.iter().filter(|f| !ROW_SECURITY.contains(&f.0.as_str()))
            {
                values.iter().for_each(|value| collect_relations(value, catalog, seen));
            }
        }
    }
}

/// Adds the relations that row security conditions read to `seen`.
pub(crate) fn collect_row_security(value: &Value, catalog: &Catalog, seen: &mut Seen) {
    match value {
        Value::Atom(_) => {}
        Value::List(items) => {
            items.iter().for_each(|item| collect_row_security(item, catalog, seen));
        }
        Value::Node(node) => {
            for (name, values) in &node.fields {
                let wanted = ROW_SECURITY.contains(&name.as_str());
                let add = if wanted { collect_relations } else { collect_row_security };
                values.iter().for_each(|value| add(value, catalog, seen));
            }
        }
    }
}

/// Returns true if the entry is a system view, and records the view in `seen`. System views are not
/// expanded.
fn is_system_view(node: &Node, catalog: &Catalog, seen: &mut Seen) -> bool {
    let [Value::Node(query)] = node.field("subquery") else { return false };
    let [Value::List(entries)] = query.field("rtable") else { return false };
    let Some(Value::Node(old)) = entries.first() else { return false };
    let view = catalog.relation_by_oid(old.number("relid"));
    let of_server = view.is_some_and(|v| v.is_system() && v.kind == RelationKind::View);
    if of_server {
        add_range_table_entry(old, seen);
    }
    of_server
}

fn add_range_table_entry(node: &Node, seen: &mut Seen) {
    let oid = node.number("relid");
    let rights = node.number("requiredPerms");
    // EXCLUDED is the row that a statement brings along, not a stored one.
    if node.number("rtekind") != 0 || oid == 0 || rights == 0 || node.word("relkind") == "c" {
        return;
    }
    let columns = |field: &str| {
        node.bits(field).into_iter().map(|bit| i64::from(bit) - COLUMN_OFFSET).collect::<Vec<_>>()
    };
    let fresh = !seen.contains_key(&oid);
    let used = seen.entry(oid).or_default();
    if rights & SELECT != 0 {
        used.read.get_or_insert_default().extend(columns("selectedCols"));
    }
    used.may_read.extend(columns("selectedCols"));
    let written: Vec<i64> =
        columns("insertedCols").into_iter().chain(columns("updatedCols")).collect();
    if rights & (INSERT | DELETE) != 0 || !written.is_empty() {
        used.written.get_or_insert_default().extend(written);
    }
    used.deleted |= rights & DELETE != 0;
    let below = node.number("checkAsUser") != 0;
    used.below_view = below && (fresh || used.below_view);
}

/// Returns true if a flattened range table may list this relation only because a system view uses
/// it.
pub(crate) fn may_be_below_system_view(oid: u32, used: &Use) -> bool {
    oid < FIRST_USER_OID && used.below_view
}
