//! Describes what one principal may do in a database, from its classified columns alone.

use std::collections::BTreeSet;

use writ_model::config::ColumnClassification;
use writ_model::facts::{DdlFacts, WriteExtent};
use writ_model::mask::ColumnMask;
use writ_model::{
    ColumnMasks, Decision, Denial, MaskKind, OpaqueReason, RelationUse, StatementFacts,
    StatementKind, Verdict,
};
use writ_policy::ColumnSensitivity;

use crate::simulation::SimulatedSession;

/// The description of a value that is not masked.
pub const UNMASKED_LABEL: &str = "as it is";
const REDACTED_LABEL: &str = "a mask";
const NULL: &str = "NULL";

/// One column as a principal sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnView<'a> {
    /// The column and its tag.
    pub found: &'a ColumnClassification,
    /// The values that a plain SELECT returns, such as "a mask", "as it is" or "nothing".
    pub sees: &'static str,
    /// The reason for a refusal or a hold, or an exception to the mask. It may be empty.
    pub reason: String,
    /// True if the principal may read the column, and gets masked values.
    pub is_masked: bool,
}

/// The answer of policy to one kind of statement on all tables of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// The statement runs on every table.
    Allowed,
    /// The statement runs on some tables, and is held or denied on the others.
    SomeTables,
    /// The statement runs nowhere without an approval.
    NeedsApproval,
    /// The statement is denied on every table.
    Denied,
}

/// A kind of work in a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// SELECT.
    Read,
    /// COPY TO, or a CSV export.
    Export,
    /// An UPDATE that selects its rows by key.
    ChangeRows,
    /// ALTER TABLE.
    ChangeSchema,
}

fn tables(known: &[ColumnClassification]) -> impl Iterator<Item = &[ColumnClassification]> {
    known.chunk_by(|a, b| {
        (&a.column.schema, &a.column.relation) == (&b.column.schema, &b.column.relation)
    })
}

/// Returns the columns that have a tag, once for each of their tags. The main tag comes last.
#[must_use]
pub fn tagged_columns(known: &[ColumnClassification]) -> Vec<ColumnSensitivity> {
    let mut tagged = Vec::new();
    for entry in known {
        for tag in entry.other_tags.iter().chain(&entry.tag) {
            tagged.push(ColumnSensitivity {
                column: entry.column.clone(),
                tag: tag.clone(),
                harmless_keys: entry.keys.harmless.clone(),
            });
        }
    }
    tagged
}

/// Returns the use of these columns, which belong to one table.
fn relation_use(columns: &[ColumnClassification]) -> RelationUse {
    let table = columns.first().map(|it| (it.column.schema.clone(), it.column.relation.clone()));
    let (schema, name) = table.unwrap_or_default();
    let columns = columns.iter().map(|it| it.column.column.clone()).collect();
    RelationUse { oid: 0, schema, name, columns, through_view: false }
}

/// Returns the view of each column. `known` is sorted by table. Fails if the masks cannot be determined.
pub fn column_views<'a>(
    session: &SimulatedSession<'_>,
    known: &'a [ColumnClassification],
) -> Result<Vec<ColumnView<'a>>, Denial> {
    let masks = session.masks_for_columns(&tagged_columns(known))?;
    let read = |columns: &[ColumnClassification]| {
        let facts = StatementFacts::for_plain_select(relation_use(columns));
        session.decide_facts(&facts, &tagged_columns(columns))
    };
    let mut views = Vec::new();
    for table in tables(known) {
        // Most tables can be read as a whole, which saves a decision for each column.
        let whole = Some(read(table)).filter(|it| it.verdict == Verdict::Allow);
        views.extend(table.iter().map(|it| match &whole {
            Some(whole) => column_view(it, whole, &masks),
            None => column_view(it, &read(std::slice::from_ref(it)), &masks),
        }));
    }
    Ok(views)
}

fn column_view<'a>(
    found: &'a ColumnClassification,
    read: &Decision,
    masks: &ColumnMasks,
) -> ColumnView<'a> {
    let column = &found.column;
    let mask = masks
        .masks_of_relation(&column.schema, &column.relation)
        .and_then(|columns| columns.get(&column.column));
    let (sees, reason) = match (&read.verdict, mask) {
        (Verdict::Deny(denial), _) => ("nothing", denial.reason.clone()),
        (Verdict::Hold(terms), _) => ("what is approved", terms.reason.clone()),
        (Verdict::Allow, Some(mask)) => (describe_mask(mask), String::new()),
        (Verdict::Allow, None) => (UNMASKED_LABEL, String::new()),
    };
    let is_masked = mask.is_some() && !matches!(read.verdict, Verdict::Deny(_));
    ColumnView { found, sees, reason, is_masked }
}

/// Returns the facts of a statement of this kind on one table.
fn typical_facts(activity: Activity, table: RelationUse) -> StatementFacts {
    use StatementKind as K;
    let tables = BTreeSet::from([table]);
    let plain =
        StatementFacts { statements: 1, extent: WriteExtent::Bounded, ..StatementFacts::default() };
    match activity {
        Activity::Read => StatementFacts { kinds: [K::Select].into(), reads: tables, ..plain },
        Activity::Export => {
            StatementFacts { kinds: [K::Select, K::CopyOut].into(), reads: tables, ..plain }
        }
        Activity::ChangeRows => {
            StatementFacts { kinds: [K::Update].into(), writes: tables, ..plain }
        }
        Activity::ChangeSchema => {
            let schemas = tables.iter().map(|it| Some(it.schema.clone())).collect();
            let ddl =
                DdlFacts { schemas, kinds: ["table".to_owned()].into(), ..DdlFacts::default() };
            StatementFacts { kinds: [K::Alter].into(), writes: tables, ddl, ..plain }
        }
    }
}

/// Returns the answer of policy to an activity, or `None` if no table is known.
#[must_use]
pub fn permission_for(
    session: &SimulatedSession<'_>,
    known: &[ColumnClassification],
    activity: Activity,
) -> Option<Permission> {
    let decide = |table| {
        let table = RelationUse { columns: BTreeSet::new(), ..relation_use(table) };
        match session.decide_facts(&typical_facts(activity, table), &[]).verdict {
            Verdict::Allow => Permission::Allowed,
            Verdict::Hold(_) => Permission::NeedsApproval,
            Verdict::Deny(_) => Permission::Denied,
        }
    };
    tables(known).map(decide).reduce(|all, one| match (all, one) {
        _ if all == one => all,
        (Permission::Allowed | Permission::SomeTables, _) | (_, Permission::Allowed) => {
            Permission::SomeTables
        }
        _ => Permission::NeedsApproval,
    })
}

/// Returns the first error in evaluating a request for access, or work on the first of the `known` tables. Every
/// action of the schema is tried.
#[must_use]
pub fn find_evaluation_error(
    session: &SimulatedSession<'_>,
    known: &[ColumnClassification],
) -> Option<String> {
    let policy = session.policy_context();
    if let Some(error) = policy.policies.find_request_error(&policy.subject, policy.context) {
        return Some(error);
    }

    let table = tables(known).next()?;
    let tagged = tagged_columns(table);
    if let Err(denial) = session.masks_for_columns(&tagged) {
        return Some(denial.reason);
    }

    trial_statements(&relation_use(table))
        .iter()
        .find_map(|facts| describe_evaluation_error(&session.decide_facts(facts, &tagged)))
}

/// Returns the facts of one statement for each action that a statement can need.
fn trial_statements(table: &RelationUse) -> Vec<StatementFacts> {
    use StatementKind as K;
    let activities =
        [Activity::Read, Activity::Export, Activity::ChangeRows, Activity::ChangeSchema];
    let mut statements = Vec::from(activities.map(|it| typical_facts(it, table.clone())));

    let read = typical_facts(Activity::Read, table.clone());
    let function = format!("{}.f", table.schema);
    statements.push(StatementFacts { functions: ["lower".to_owned()].into(), ..read.clone() });
    statements.push(StatementFacts {
        opaque: [OpaqueReason::UntrustedFunction(function)].into(),
        ..read
    });

    let write = typical_facts(Activity::ChangeRows, table.clone());
    for kind in [K::Insert, K::Delete, K::Truncate, K::Grant] {
        statements.push(StatementFacts { kinds: [kind].into(), ..write.clone() });
    }
    statements
}

/// Returns the error and the name of its rule, if `decision` is a denial because a rule failed to evaluate.
#[must_use]
pub fn describe_evaluation_error(decision: &Decision) -> Option<String> {
    let Verdict::Deny(denial) = &decision.verdict else { return None };
    let (builtin, failed): (Vec<_>, Vec<_>) =
        decision.rules.iter().partition(|rule| rule.as_str() == writ_policy::EVALUATION_ERROR_RULE);
    if builtin.is_empty() {
        return None;
    }

    Some(match failed.first() {
        Some(rule) => format!("rule {rule}: {}", denial.reason),
        None => denial.reason.clone(),
    })
}

/// Describes what a mask shows.
#[must_use]
pub fn describe_mask(mask: &ColumnMask) -> &'static str {
    describe_mask_kind(&mask.kind)
}

pub(crate) fn describe_mask_kind(kind: &MaskKind) -> &'static str {
    match kind {
        MaskKind::Redact => REDACTED_LABEL,
        MaskKind::Null => NULL,
        MaskKind::Partial(_) => "a part",
        MaskKind::Hash { .. } => "a hash",
        MaskKind::Token => "a token",
        MaskKind::Bucket(_) => "a range",
        MaskKind::Noise { .. } => "about the value",
        MaskKind::Shift { .. } => "another date",
        MaskKind::Json { .. } => "parts of the document",
        MaskKind::HarmlessKeys { .. } => "the harmless keys",
        MaskKind::SqlText => "SQL without its literals",
    }
}
