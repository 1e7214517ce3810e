//! Builds the parts of a statement's audit record that follow from its facts and its decision.

use std::sync::Arc;

use writ_audit::record::{self, ColumnUse, DecisionKind, OpaquePart, TextValue};
use writ_audit::{DecisionInputs, EncodedInputs, RecordedFacts, StatementProfile};
use writ_model::crypto::Sha256;
use writ_model::{
    ColumnMasks, ColumnRef, Decision, OpaqueReason, RelationUse, StatementFacts, StatementKind, Tag,
};
use writ_policy::{Policies, RequestContext};

use crate::decision::{TouchedColumn, set_recorded_decision};
use crate::secrets;

/// The maximum length of SQL to record verbatim, in bytes. Longer SQL is recorded as a digest.
const RECORDED_TEXT_BYTES_MAX: usize = 1024 * 1024;

/// Returns the tags of a column. Records use the last one.
pub type ColumnTags<'a> = &'a dyn Fn(&ColumnRef) -> &'a [Tag];

/// Builds a statement's profile: the part of its audit record that says what it reads and writes,
/// and what policy decided. The SQL text is left redacted, for the caller to fill in.
///
/// `is_masked` is true if the client gets placeholders in place of sensitive values. `is_rewritten`
/// is true if the database gets other SQL than the client sent.
#[must_use]
pub fn new_statement_profile(
    facts: &StatementFacts,
    policy: &Decision,
    masks: &ColumnMasks,
    tags_of: ColumnTags<'_>,
    is_masked: bool,
    is_rewritten: bool,
) -> StatementProfile {
    let reads = relations_for_audit_record(&facts.reads, masks, tags_of);
    let masked_columns = if is_masked { masked_columns(&reads) } else { Vec::new() };

    // The decision, the rules and the reason are placeholders, which are replaced below.
    let mut profile = StatementProfile {
        text: TextValue::Redacted,
        kinds: facts.kinds.iter().copied().collect(),
        masked_columns,
        reads,
        writes: relations_for_audit_record(&facts.writes, masks, tags_of),
        functions: facts.functions.iter().cloned().collect(),
        opaque: facts.opaque.iter().map(opaque_reason_to_record).collect(),
        decision: DecisionKind::Deny,
        rules: Vec::new(),
        reason: String::new(),
        epoch: policy.epoch,
        rewritten: is_rewritten,
    };

    // A table that the statement creates, or gives a new name, counts as written.
    let moved = facts.ddl.moves.iter().map(|moved| (&moved.schema, &moved.name));
    for (schema, name) in facts.ddl.creates.iter().map(|(schema, name)| (schema, name)).chain(moved)
    {
        if !profile.writes.iter().any(|it| it.schema == *schema && it.relation == *name) {
            profile.writes.push(record::RelationUse {
                schema: schema.clone(),
                relation: name.clone(),
                columns: Vec::new(),
            });
        }
    }

    set_recorded_decision(policy, &mut profile);
    profile
}

/// Returns true if the record must omit the statement's values. Columns that the analysis cannot identify may be
/// sensitive (E2).
#[must_use]
pub fn may_involve_sensitive_columns(touched: &[TouchedColumn], facts: &StatementFacts) -> bool {
    touched.iter().any(|it| !it.tag.is_empty()) || facts.opaque.iter().any(may_use_unlisted_columns)
}

/// Returns true if a statement that is opaque for this reason may use columns that its facts do not
/// list.
fn may_use_unlisted_columns(why: &OpaqueReason) -> bool {
    use OpaqueReason as R;
    match why {
        R::Syntax(_)
        | R::Limit(_)
        | R::UnknownNode(_)
        | R::UnknownRelation(_)
        | R::UnknownColumn(_)
        | R::DynamicSql(_)
        | R::UnverifiedCall(_)
        | R::Session(_) => true,
        R::UntrustedFunction(_)
        | R::Rewrite(_)
        | R::Oracle(_)
        | R::Comparison(_)
        | R::Replacement(_)
        | R::StoredCode(_)
        | R::Undo(_) => false,
    }
}

/// Returns the SQL to record. A statement that sets a password is redacted entirely. With
/// `hides_values`, the record has the result of `without_literals`, or no SQL if that is `None`.
pub fn statement_text_for_record(
    text: &[u8],
    facts: &StatementFacts,
    hides_values: bool,
    without_literals: impl FnOnce() -> Option<String>,
) -> TextValue {
    use StatementKind as K;
    let may_set_secret =
        facts.kinds.iter().any(|kind| matches!(kind, K::Role | K::Server | K::Unknown));
    if may_set_secret && secrets::has_secret_keyword(text) {
        return TextValue::Redacted;
    }

    // Very long SQL is identified only by its digest.
    if text.len() > RECORDED_TEXT_BYTES_MAX {
        return TextValue::Digest { sha256: Sha256::digest(text), length: text.len() as u64 };
    }

    // The literals are also removed if one of them may be a secret.
    if hides_values || secrets::may_contain_secret(text) {
        return without_literals().map_or(TextValue::Redacted, TextValue::Clear);
    }
    TextValue::Clear(String::from_utf8_lossy(text).into_owned())
}

/// Encodes, for the audit log, the inputs that policy had when it decided a statement: the
/// statement's `facts` (what it reads, writes and calls) and the relevant parts of `context`.
///
/// The facts also list the "opaque" parts of the statement, which are those that Writ could not
/// analyze. `redact` removes literal values from the description of such a part.
pub fn encode_decision_inputs(
    facts: &StatementFacts,
    tags_of: ColumnTags<'_>,
    policies: &Policies,
    context: &RequestContext,
    redact: impl Fn(&str) -> String,
) -> Arc<EncodedInputs> {
    let column_tags =
        |relation: &RelationUse, column: &String| tags_of(&column_ref(relation, column)).to_vec();
    let mut recorded = RecordedFacts::new(facts, column_tags);

    // Statements that differ only in their values share this encoding, so it must not quote a value
    // of any one of them.
    for part in &mut recorded.opaque {
        part.detail = redact(&part.detail);
    }

    // The time and the usage counters differ for every execution, so they are recorded only if a
    // policy rule reads them.
    let time = policies.depends_on_time().then_some(context.now);
    let usage = policies.needs_usage_counters().then_some(context.usage);
    Arc::new(EncodedInputs::new(&recorded, |facts| DecisionInputs {
        facts,
        at: time,
        rows_expected: context.rows_expected,
        rows_undone: context.rows_undone,
        rows_last_hour: usage.map(|usage| usage.rows),
        bytes_last_hour: usage.map(|usage| usage.bytes),
    }))
}

/// Lists the columns of each relation with their tags and masks.
pub fn relations_for_audit_record<'a>(
    relations: impl IntoIterator<Item = &'a RelationUse>,
    masks: &ColumnMasks,
    tags_of: ColumnTags<'_>,
) -> Vec<record::RelationUse> {
    relations
        .into_iter()
        .map(|relation| relation_for_audit_record(relation, masks, tags_of))
        .collect()
}

/// Lists the columns of one relation with their tags and masks.
fn relation_for_audit_record(
    relation: &RelationUse,
    masks: &ColumnMasks,
    tags_of: ColumnTags<'_>,
) -> record::RelationUse {
    let relation_masks = masks.masks_of_relation(&relation.schema, &relation.name);
    let columns = relation.columns.iter().map(|column| ColumnUse {
        name: column.clone(),
        tag: tags_of(&column_ref(relation, column)).last().cloned(),
        masked: relation_masks.is_some_and(|masks| masks.contains_key(column)),
    });

    record::RelationUse {
        schema: relation.schema.clone(),
        relation: relation.name.clone(),
        columns: columns.collect(),
    }
}

fn column_ref(relation: &RelationUse, column: &str) -> ColumnRef {
    ColumnRef {
        schema: relation.schema.clone(),
        relation: relation.name.clone(),
        column: column.to_owned(),
    }
}

fn masked_columns(reads: &[record::RelationUse]) -> Vec<String> {
    let name =
        |r: &record::RelationUse, c: &ColumnUse| format!("{}.{}.{}", r.schema, r.relation, c.name);
    reads
        .iter()
        .flat_map(|r| r.columns.iter().filter(|c| c.masked).map(move |c| name(r, c)))
        .collect()
}

fn opaque_reason_to_record(reason: &writ_model::OpaqueReason) -> OpaquePart {
    OpaquePart { reason: reason.as_str().to_owned(), detail: reason.detail().to_owned() }
}

/// Returns the columns to list in an approval request.
#[must_use]
pub fn touched_columns(profile: &StatementProfile) -> Vec<TouchedColumn> {
    let side = |relations: &[record::RelationUse], written: bool| {
        relations
            .iter()
            .flat_map(|r| {
                r.columns.iter().map(move |c| TouchedColumn {
                    schema: r.schema.clone(),
                    relation: r.relation.clone(),
                    column: c.name.clone(),
                    tag: c.tag.as_ref().map(ToString::to_string).unwrap_or_default(),
                    written,
                })
            })
            .collect::<Vec<_>>()
    };
    let mut all = side(&profile.writes, true);
    all.extend(side(&profile.reads, false));
    all
}

/// Returns true if a deployment may send sensitive values that it has read to a column that has no tag yet.
#[must_use]
pub fn may_copy_sensitive(decision: &writ_model::Decision, facts: &StatementFacts) -> bool {
    use writ_model::StatementKind as K;
    writ_policy::session::deployment::is_deployment_decision(decision)
        && facts
            .kinds
            .iter()
            .any(|it| matches!(it, K::Select | K::Insert | K::Update | K::Delete | K::Merge))
}
