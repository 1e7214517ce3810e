//! Builds a `PostgresDecision`, including the constant part of the audit record and the columns shown to
//! approvers.

use sha2::{Digest, Sha256};
use writ_audit::record::{self, ColumnUse, DecisionKind, OpaquePart, TextValue};
use writ_audit::{EncodedStatement, StatementProfile};
use writ_decision::{DecisionOutcome, SensitiveColumns};
use writ_enforcement::{StatementDecision, TouchedColumn, set_recorded_decision};
use writ_model::{
    ColumnMasks, ColumnRef, Decision, OpaqueReason, RelationUse, StatementFacts, StatementKind,
};

use crate::gate::{LazyAsciiSql, PostgresDecision};
use crate::secrets;

/// The maximum length of SQL to record verbatim, in bytes. Longer SQL is recorded as a digest.
const RECORDED_TEXT_BYTES_MAX: usize = 1024 * 1024;

/// Builds the decision on `text`. `by_triggers` are the relations that triggers may write when it runs.
pub(super) fn build_decision(
    text: &[u8],
    decided: DecisionOutcome,
    by_triggers: &[RelationUse],
    masks: &ColumnMasks,
    sensitive: &SensitiveColumns,
) -> PostgresDecision {
    let masked = decided.reads_masked_values();
    let DecisionOutcome {
        facts, decision: policy, sqlstate, rewritten, masking, qualified, ..
    } = decided;
    let reads = relations_for_audit_record(&facts.reads, masks, sensitive);
    let mut profile = StatementProfile {
        text: TextValue::Redacted,
        kinds: facts.kinds.iter().copied().collect(),
        masked_columns: if masked { masked_columns(&reads) } else { Vec::new() },
        reads,
        writes: relations_for_audit_record(&facts.writes, masks, sensitive),
        functions: facts.functions.iter().cloned().collect(),
        opaque: facts.opaque.iter().map(opaque_reason_to_record).collect(),
        decision: DecisionKind::Deny,
        rules: Vec::new(),
        reason: String::new(),
        epoch: policy.epoch,
        rewritten: rewritten.is_some(),
    };
    set_recorded_decision(&policy, &mut profile);
    let touched = touched_columns(&profile);
    // E2: columns that analysis cannot identify may be sensitive.
    let redact_binds = touched.iter().any(|c| !c.tag.is_empty())
        || facts.opaque.iter().any(may_use_unlisted_columns)
        || may_copy_sensitive(&policy, &facts);
    profile.text = sql_for_audit_record(text, &facts, redact_binds);
    if redact_binds {
        redact_profile(&mut profile, &facts);
    }
    // The client's values do not reach these directly, so they are added after the record has decided what to hide.
    merge_writes(&mut profile.writes, relations_for_audit_record(by_triggers, masks, sensitive));
    let leaked_bits = masks.leaked_bits_per_changed_row(&facts);
    PostgresDecision {
        guesses_per_row: leaked_bits.max(u32::from(decided.may_leak_via_constraint)),
        rewritten: rewritten.map(|sql| sql.into_bytes().into_boxed_slice()),
        masking,
        qualified: qualified.map(super::evaluation::sql_bytes),
        screening: None,
        values_tested: decided.guess_count,
        leaks_after_commit: decided.leaks_after_commit,
        parameters: writ_sql::ParameterValues::Unknown,
        row_estimate: None,
        mask_write_backs: decided.mask_write_backs.into(),
        stop_request: None,
        ascii_sql: LazyAsciiSql::default(),
        common: StatementDecision {
            text: text.into(),
            profile: EncodedStatement::from(&profile),
            inputs: None,
            facts: std::sync::Arc::new(facts),
            policy: std::sync::Arc::new(policy),
            sqlstate,
            touched_columns: touched.into(),
            may_sync_at_commit: false,
            redact_binds,
        },
    }
}

/// Returns true if a deployment may send sensitive values that it has read to a column that has no tag yet.
fn may_copy_sensitive(decision: &Decision, facts: &StatementFacts) -> bool {
    use StatementKind as K;
    writ_policy::session::deployment::is_deployment_decision(decision)
        && facts
            .kinds
            .iter()
            .any(|it| matches!(it, K::Select | K::Insert | K::Update | K::Delete | K::Merge))
}

fn redact_profile(profile: &mut StatementProfile, facts: &StatementFacts) {
    profile.reason = redact_quoted_values(&profile.reason, facts);
    profile
        .opaque
        .iter_mut()
        .for_each(|part| part.detail = redact_quoted_values(&part.detail, facts));
}

fn merge_writes(writes: &mut Vec<record::RelationUse>, more: Vec<record::RelationUse>) {
    for write in more {
        let is_same = |known: &&mut record::RelationUse| {
            known.schema == write.schema && known.relation == write.relation
        };
        let Some(known) = writes.iter_mut().find(is_same) else {
            writes.push(write);
            continue;
        };
        for column in write.columns {
            if !known.columns.contains(&column) {
                known.columns.push(column);
            }
        }
    }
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
        | R::StoredCode(_) => false,
    }
}

/// Removes the values that a message quotes from the statement.
pub(super) fn redact_quoted_values(words: &str, facts: &StatementFacts) -> String {
    let of_parser = words.split(" at or near ").next().unwrap_or_default();
    identifiers_resembling_values(facts)
        .fold(of_parser.to_owned(), |words, name| words.replace(name, "…"))
}

/// Returns the unresolved identifiers that look like double-quoted values and not like names.
fn identifiers_resembling_values(facts: &StatementFacts) -> impl Iterator<Item = &str> {
    let unknown = facts.opaque.iter().filter_map(|why| match why {
        OpaqueReason::UnknownColumn(name) | OpaqueReason::UnknownRelation(name) => Some(&**name),
        _ => None,
    });
    let is_name = |name: &&str| {
        !name.starts_with(|c: char| c.is_ascii_digit())
            && name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '.' | '$'))
    };
    unknown.filter(move |name| !name.is_empty() && !is_name(name))
}

/// Returns the SQL to record. A statement that sets a password is redacted entirely. With
/// `hides_values`, literals are removed, as bind values are.
fn sql_for_audit_record(text: &[u8], facts: &StatementFacts, hides_values: bool) -> TextValue {
    let sets_secret = facts
        .kinds
        .iter()
        .any(|k| matches!(k, StatementKind::Role | StatementKind::Server | StatementKind::Unknown));
    if sets_secret && secrets::has_secret_keyword(text) {
        return TextValue::Redacted;
    }
    let hides_values = hides_values || secrets::may_contain_secret(text);
    if text.len() > RECORDED_TEXT_BYTES_MAX {
        return TextValue::Digest {
            sha256: Sha256::digest(text).into(),
            length: text.len() as u64,
        };
    }
    if !hides_values {
        return TextValue::Clear(String::from_utf8_lossy(text).into_owned());
    }
    // Where a literal ends can depend on a session setting.
    let unsure = text.contains(&b'\\')
        && facts.opaque.iter().any(|why| matches!(why, OpaqueReason::Session(_)));
    std::str::from_utf8(text)
        .ok()
        .filter(|_| !unsure)
        .and_then(writ_sql::redact_literals)
        .map(|shown| {
            let hide = |shown: String, name| shown.replace(&format!("\"{name}\""), "\"…\"");
            identifiers_resembling_values(facts).fold(shown, hide)
        })
        .map_or(TextValue::Redacted, TextValue::Clear)
}

fn relations_for_audit_record<'a>(
    relations: impl IntoIterator<Item = &'a RelationUse>,
    masks: &ColumnMasks,
    sensitive: &SensitiveColumns,
) -> Vec<record::RelationUse> {
    relations
        .into_iter()
        .map(|relation| {
            let masked = masks.masks_of_relation(&relation.schema, &relation.name);
            let columns = relation
                .columns
                .iter()
                .map(|column| ColumnUse {
                    name: column.clone(),
                    tag: sensitive.tag(&column_ref(relation, column)).cloned(),
                    masked: masked.is_some_and(|columns| columns.contains_key(column)),
                })
                .collect();
            record::RelationUse {
                schema: relation.schema.clone(),
                relation: relation.name.clone(),
                columns,
            }
        })
        .collect()
}

pub(super) fn column_ref(relation: &RelationUse, column: &str) -> ColumnRef {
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

fn touched_columns(profile: &StatementProfile) -> Vec<TouchedColumn> {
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
