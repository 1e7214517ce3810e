//! The refusals of statements for which masks would leak data (E3) or give a wrong answer (E10).

use writ_model::mask::MaskMisuse;
use writ_model::{ColumnRef, Decision, Denial};
use writ_policy::PolicySubject;
use writ_policy::session::builtin_denial;

/// The rule that the refusal of a computation names.
const MASKED_COMPUTATION_RULE: &str = "masked-computation";

/// The way to the real values under the default pack.
pub const DEFAULT_ACCESS_HINT: &str = "request unmasked access, for example: writ access request --group pii-readers --for 1h --reason TEXT";

/// Returns the denial of a statement that cannot be masked.
#[must_use]
pub fn unmaskable_denial() -> Denial {
    Denial {
        reason: "the statement uses masked columns in a way that cannot be masked safely".into(),
        next_step: "leave those columns out, or ask an administrator for unmasked access".into(),
    }
}

/// Returns the refusal of a statement that computes on the mask of `column`. `access_hint` says how to get its real values.
#[must_use]
pub fn computation_refusal(
    subject: &PolicySubject<'_>,
    column: &ColumnRef,
    misuse: MaskMisuse,
    access_hint: &str,
) -> Decision {
    const WRONG_ANSWER: &str =
        "so filtering, joining, grouping or aggregating on it would give a wrong answer";
    let (problem, next_step) = match misuse {
        MaskMisuse::Constant => (
            format!("is masked for you, {WRONG_ANSWER}"),
            format!("only select the column, or {access_hint}"),
        ),
        MaskMisuse::Unclassified => (
            format!("is masked until it is classified, {WRONG_ANSWER}"),
            format!(
                "a member of dba or admins can classify it, for example: \
                 writ databases classify {} {column} --harmless",
                subject.database.name
            ),
        ),
        MaskMisuse::HashComputation => (
            "is hashed for you, so this computation on it would give a wrong answer".to_owned(),
            format!("only select it, compare it for equality, join, group or count, also through lower() or a cast to text. Otherwise, {access_hint}"),
        ),
        MaskMisuse::HashLengths => (
            "is hashed for you, and is compared or combined with hashes of another length or type, which are never equal".to_owned(),
            "ask an administrator to mask both columns with a hash(N) that fits the shorter one".to_owned(),
        ),
        MaskMisuse::HashAndValue => (
            "is hashed for you, so it never equals a real value".to_owned(),
            format!("compare it with another hashed column, or with a hash that you have selected. Otherwise, {access_hint}"),
        ),
        MaskMisuse::MaskedTwice => (
            "is in your own schema and is masked for you, so the pseudonyms that you have stored in it are masked twice, and never equal those of another schema".to_owned(),
            format!(
                "join it with another copy in your schema, or ask for the mask hash on a text column, which Writ recognizes when it is stored. \
                 If it holds tokens, a member of dba or admins can run: writ databases classify {} {column} --harmless",
                subject.database.name
            ),
        ),
        MaskMisuse::HiddenOrder => (
            "is masked for you, so sorting by it would give a wrong answer".to_owned(),
            format!("sort by another column; in place of DISTINCT ON, use row_number() with PARTITION BY. Otherwise, {access_hint}"),
        ),
        MaskMisuse::Stored => (
            "is masked for you, so the statement would store its mask in place of the real value".to_owned(),
            format!("leave the column out, or {access_hint}"),
        ),
        MaskMisuse::HiddenKey => (
            "is masked for you except for its harmless keys, so this use of it would give a wrong answer".to_owned(),
            format!("select the column to see those keys. Only a constant path to one of them works, as in {}->>'key', and not another key, a function or a parameter (in SQLAlchemy, use literal_column). Otherwise, {access_hint}", column.column),
        ),
        MaskMisuse::WithinPeriod(period) => {
            let unit = period.unit().unwrap_or_default();
            (
                format!("is masked for you except for its {unit}, so this use of it would give a wrong answer"),
                format!("compute on extract({unit} FROM {name}) or date_trunc('{unit}', {name}). Write units and dates in the statement, and not as parameters. Put AT TIME ZONE 'UTC' after a timestamptz. Otherwise, {access_hint}", name = column.column),
            )
        }
    };

    let denial = Denial { reason: format!("column {column} {problem}"), next_step };
    builtin_denial(MASKED_COMPUTATION_RULE, denial, subject.epoch)
}
