//! Compares a statement's facts (relations, columns and statement kind) with what the server
//! reported.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::catalog::Relation;
use writ_model::{Catalog, RelationUse, StatementFacts, StatementKind as Kind};

use super::seen::{Seen, may_be_below_system_view};

/// The differences between the facts and the server's report.
#[derive(Debug, Default)]
pub(crate) struct Difference {
    /// Reads and writes that the server reports and the facts omit.
    pub(crate) missing: Vec<String>,
    /// Reads and writes that the facts list and the server does not report.
    pub(crate) extra: Vec<String>,
}

type Columns = BTreeMap<u32, BTreeSet<String>>;

/// Compares `facts` with `seen`. Set `flat` if `seen` comes from flattened range tables, which may
/// include relations that only system views use.
pub(crate) fn compare(
    facts: &StatementFacts,
    seen: &Seen,
    catalog: &Catalog,
    flat: bool,
) -> Difference {
    let planned =
        facts.kinds.contains(&Kind::Explain) && !facts.kinds.iter().any(|k| k.is_modifying());
    let mut reads = Columns::new();
    let mut optional = Columns::new();
    let mut writes = Columns::new();
    for (oid, used) in seen {
        let Some(relation) = catalog.relation_by_oid(*oid) else { continue };
        optional.entry(*oid).or_default().extend(column_names(relation, &used.may_read));
        let hidden = flat && may_be_below_system_view(*oid, used);
        let reads = if hidden { &mut optional } else { &mut reads };
        if let Some(columns) = &used.read {
            reads.entry(*oid).or_default().extend(column_names(relation, columns));
        }
        if let Some(columns) = &used.written {
            if planned {
                // Nothing is written; the facts list the target as read.
                reads.entry(*oid).or_default();
            } else {
                let written = writes.entry(*oid).or_default();
                written.extend(column_names(relation, columns));
                if used.deleted {
                    written.extend(relation.columns.iter().map(|c| c.name.clone()));
                }
            }
        }
    }
    let mut difference = Difference::default();
    report_missing("reads", &reads, &facts.reads, catalog, &mut difference.missing);
    report_missing("writes", &writes, &facts.writes, catalog, &mut difference.missing);
    for (oid, columns) in optional {
        reads.entry(oid).or_default().extend(columns);
    }
    report_surplus("reads", &reads, &facts.reads, catalog, &mut difference.extra);
    // What a utility statement changes is in no tree.
    let utility = [Kind::CopyIn, Kind::CopyServerFile, Kind::Maintenance, Kind::Truncate];
    if facts.kinds.iter().any(|k| utility.contains(k)) {
        return difference;
    }
    report_surplus("writes", &writes, &facts.writes, catalog, &mut difference.extra);
    difference
}

/// Maps column numbers to names. Omits system columns, which hold no user data.
fn column_names(relation: &Relation, numbers: &BTreeSet<i64>) -> Vec<String> {
    let whole = numbers.contains(&0);
    let used = |number: i16| whole || numbers.contains(&i64::from(number));
    relation.columns.iter().filter(|c| used(c.number)).map(|c| c.name.clone()).collect()
}

fn report_missing(
    what: &str,
    wanted: &Columns,
    reported: &BTreeSet<RelationUse>,
    catalog: &Catalog,
    out: &mut Vec<String>,
) {
    for (oid, columns) in wanted {
        let Some(relation) = catalog.relation_by_oid(*oid) else { continue };
        match reported.iter().find(|u| u.oid == *oid) {
            None => out.push(format!("{what} {} {columns:?}", relation.name)),
            Some(usage) => {
                let missing: Vec<_> = columns.difference(&usage.columns).collect();
                if !missing.is_empty() {
                    out.push(format!("{what} {} {missing:?}", relation.name));
                }
            }
        }
    }
}

fn report_surplus(
    what: &str,
    wanted: &Columns,
    reported: &BTreeSet<RelationUse>,
    catalog: &Catalog,
    out: &mut Vec<String>,
) {
    let mut allowed = Columns::new();
    for (oid, columns) in wanted {
        for member in inheritance_family(catalog, *oid) {
            allowed.entry(member).or_default().extend(columns.iter().cloned());
        }
    }
    for usage in reported {
        match allowed.get(&usage.oid) {
            None => out.push(format!("{what} {} {:?}", usage.name, usage.columns)),
            Some(allowed) => {
                let more: Vec<_> = usage.columns.difference(allowed).collect();
                if !more.is_empty() {
                    out.push(format!("{what} {} {more:?}", usage.name));
                }
            }
        }
    }
}

/// Returns a relation with its ancestors and descendants. They share rows, so a mask on one applies
/// to all and the facts list them all.
fn inheritance_family(catalog: &Catalog, oid: u32) -> BTreeSet<u32> {
    let mut found = BTreeSet::from([oid]);
    let mut up = vec![oid];
    let mut down = vec![oid];
    while let Some(next) = up.pop() {
        let parents = catalog.relation_by_oid(next).map_or(&[][..], |r| r.parents.as_slice());
        up.extend(parents.iter().filter(|p| found.insert(**p)));
    }
    while let Some(next) = down.pop() {
        down.extend(catalog.child_relation_oids(next).iter().filter(|c| found.insert(**c)));
    }
    found
}

/// Returns true if the statement's kinds are consistent with the command tag.
pub(crate) fn kinds_match_tag(tag: &str, facts: &StatementFacts) -> bool {
    let any = |wanted: &[Kind]| wanted.iter().any(|k| facts.kinds.contains(k));
    let word = |n: usize| tag.split(' ').nth(n).unwrap_or_default();
    match word(0) {
        // EXECUTE has the tag of what it runs; CREATE TABLE AS that of its query.
        "SELECT" => any(&[Kind::Select, Kind::Prepare, Kind::Create]),
        "INSERT" => any(&[Kind::Insert, Kind::Prepare]),
        "UPDATE" => any(&[Kind::Update, Kind::Prepare]),
        "DELETE" => any(&[Kind::Delete, Kind::Prepare]),
        "MERGE" => any(&[Kind::Merge, Kind::Prepare]),
        "COPY" => any(&[Kind::CopyIn, Kind::CopyOut, Kind::CopyServerFile, Kind::CopyProgram]),
        "FETCH" | "MOVE" | "DECLARE" | "CLOSE" => any(&[Kind::Cursor]),
        "BEGIN" | "START" | "COMMIT" | "ROLLBACK" | "SAVEPOINT" | "RELEASE" => {
            any(&[Kind::Transaction])
        }
        "PREPARE" if word(1) == "TRANSACTION" => any(&[Kind::Transaction]),
        "PREPARE" | "DEALLOCATE" => any(&[Kind::Prepare]),
        "EXPLAIN" => any(&[Kind::Explain]),
        "LISTEN" | "NOTIFY" | "UNLISTEN" => any(&[Kind::Notify]),
        // Emptying a temporary or new table is not destructive. The facts do not list such tables.
        "TRUNCATE" => {
            any(&[Kind::Truncate])
                || (facts.writes.is_empty() && any(&[Kind::Delete, Kind::AlterNew]))
        }
        "LOCK" => any(&[Kind::Lock]),
        "DO" => any(&[Kind::Do]),
        "CALL" => any(&[Kind::Call]),
        "DISCARD" => any(&[Kind::Discard]),
        "VACUUM" | "ANALYZE" | "CLUSTER" | "REINDEX" | "CHECKPOINT" | "REFRESH" => {
            any(&[Kind::Maintenance])
        }
        "SET" | "RESET" | "SHOW" => any(&[Kind::Set, Kind::SetRole, Kind::Server]),
        "LOAD" => any(&[Kind::Server]),
        "GRANT" | "REVOKE" => any(&[Kind::Grant, Kind::Role]),
        "COMMENT" | "SECURITY" => any(&[Kind::Alter, Kind::AlterNew]),
        "REASSIGN" => any(&[Kind::Role]),
        "CREATE" if word(1) == "PUBLICATION" => any(&[Kind::Alter]),
        "CREATE" => any(&[Kind::Create, Kind::Role, Kind::Server]),
        "ALTER" => any(&[Kind::Alter, Kind::AlterNew, Kind::Role, Kind::Grant, Kind::Server]),
        // What a session made for itself it discards.
        "DROP" => any(&[Kind::Drop, Kind::AlterNew, Kind::Discard, Kind::Role, Kind::Server]),
        "IMPORT" => any(&[Kind::Server]),
        _ => false,
    }
}
