//! Builds a `PostgresDecision`, including the constant part of the audit record and the columns shown to
//! approvers.

use writ_audit::record::{self, TextValue};
use writ_audit::{EncodedStatement, StatementProfile};
use writ_decision::SensitiveColumns;
use writ_decision::sensitivity::columns_read_through_safe_views;
use writ_enforcement::profile::{
    may_copy_sensitive, may_involve_sensitive_columns, new_statement_profile,
    relations_for_audit_record, statement_text_for_record, touched_columns,
};
use writ_enforcement::{RecordedKeys, StatementDecision};
use writ_model::facts::harmless_keys::HarmlessKeys;
use writ_model::{Catalog, ColumnMasks, ColumnRef, OpaqueReason, RelationUse, StatementFacts};
use writ_postgres::decision::DecisionOutcome;

use crate::gate::{LazyAsciiSql, PostgresDecision};

/// Builds the decision on the SQL `text` from `outcome`, which has its analysis and policy's
/// verdict. Most of the work is the "profile": the part of the audit record that is the same for
/// every execution. Fields that depend on the session are left empty for the caller.
///
/// `trigger_writes` are the relations that triggers may write when the statement runs.
pub(super) fn build_decision(
    text: &[u8],
    outcome: DecisionOutcome,
    trigger_writes: &[RelationUse],
    masks: &ColumnMasks,
    sensitive: &SensitiveColumns,
    catalog: &Catalog,
) -> PostgresDecision {
    let is_masked = outcome.reads_masked_values();
    let DecisionOutcome {
        facts, decision: policy, sqlstate, rewritten, masking, qualified, ..
    } = outcome;

    let tags_of = |column: &ColumnRef| sensitive.tags(column);
    let is_rewritten = rewritten.is_some();
    let mut profile =
        new_statement_profile(&facts, &policy, masks, &tags_of, is_masked, is_rewritten);
    record_reads_of_safe_views(&mut profile, &facts, masks);
    let touched = touched_columns(&profile);

    // The record omits literals and bind values if they may be sensitive.
    let has_program_values = outcome.flows.as_ref().is_some_and(|it| it.may_have_program_values());
    let redact_binds = may_involve_sensitive_columns(&touched, &facts)
        || may_copy_sensitive(&policy, &facts)
        || has_program_values;
    profile.text = sql_for_audit_record(text, &facts, redact_binds);
    let mut recorded_keys = None;
    if redact_binds && !has_program_values {
        recorded_keys = keep_harmless_keys(&mut profile, text, &facts, catalog, sensitive);
    }
    if redact_binds {
        redact_profile(&mut profile, &facts);
    }

    // The record also lists what triggers write. Those relations are added only now, because the
    // client's values do not reach them directly, so they are no reason to omit those values.
    merge_writes(&mut profile.writes, relations_for_audit_record(trigger_writes, masks, &tags_of));

    // Whether a write succeeds can reveal something about masked values. Each bit that a changed
    // row could reveal counts as one "guess" against the user's budget. A constraint on masked
    // values means at least one.
    let leaked_bits = masks.leaked_bits_per_changed_row(&facts);
    let guesses_per_row = leaked_bits.max(u32::from(outcome.may_leak_via_constraint));

    PostgresDecision {
        guesses_per_row,
        rewritten: rewritten.map(super::evaluation::sql_bytes),
        masking,
        qualified: qualified.map(super::evaluation::sql_bytes),
        screening: None,
        values_tested: outcome.guess_count,
        leaks_after_commit: outcome.leaks_after_commit,
        parameters: writ_postgres::ParameterValues::Unknown,
        row_estimate: None,
        mask_write_backs: outcome.mask_write_backs.into(),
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
            is_measured: false,
            disclosure: None,
            flows: outcome.flows,
            redact_binds,
            recorded_keys,
        },
    }
}

/// Puts the values of harmless keys back into the redacted SQL of `profile`. Returns what else the record keeps of them.
fn keep_harmless_keys(
    profile: &mut StatementProfile,
    text: &[u8],
    facts: &StatementFacts,
    catalog: &Catalog,
    sensitive: &SensitiveColumns,
) -> Option<std::sync::Arc<RecordedKeys>> {
    let TextValue::Clear(recorded) = &mut profile.text else { return None };
    let keys = HarmlessKeys::of_statement(facts, catalog, |it| !sensitive.tags(it).is_empty())?;

    let text = std::str::from_utf8(text).ok()?;
    let (sql, values) =
        writ_postgres::redact_literals_except_keys(text, &keys, RecordedKeys::may_keep)?;
    *recorded = sql;
    RecordedKeys::new(keys, values)
}

/// Records the columns that the statement reads through safe views as unmasked, because its result has their real values or
/// is computed from them.
fn record_reads_of_safe_views(
    profile: &mut StatementProfile,
    facts: &StatementFacts,
    masks: &ColumnMasks,
) {
    for column in columns_read_through_safe_views(facts, masks) {
        let name = column.to_string();
        profile.masked_columns.retain(|masked| *masked != name);

        let reads = profile.reads.iter_mut();
        for read in reads.filter(|it| it.schema == column.schema && it.relation == column.relation)
        {
            for used in read.columns.iter_mut().filter(|it| it.name == column.column) {
                used.masked = false;
            }
        }
    }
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

fn sql_for_audit_record(text: &[u8], facts: &StatementFacts, hides_values: bool) -> TextValue {
    statement_text_for_record(text, facts, hides_values, || sql_without_literals(text, facts))
}

fn sql_without_literals(text: &[u8], facts: &StatementFacts) -> Option<String> {
    // Where a literal ends can depend on a session setting.
    let unsure = text.contains(&b'\\')
        && facts.opaque.iter().any(|why| matches!(why, OpaqueReason::Session(_)));
    if unsure {
        return None;
    }

    let shown = writ_postgres::redact_literals(std::str::from_utf8(text).ok()?)?;
    let hide = |shown: String, name| shown.replace(&format!("\"{name}\""), "\"…\"");
    Some(identifiers_resembling_values(facts).fold(shown, hide))
}
