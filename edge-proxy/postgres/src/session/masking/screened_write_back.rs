//! Refuses an update that would store screened text over the real text (E3).
//!
//! An ORM that saves a whole row writes back the `card **** **** **** ****` that it was shown, perhaps on another
//! connection or edge. So the check looks only at the form of the new value.

use writ_enforcement::screening::{VERBATIM_COMMENT, looks_redacted, redacted_write_back_denial};
use writ_model::{ColumnRef, sqlstate};
use writ_postgres::GivenValue;

use crate::gate::{Gate, PostgresDecision};
use crate::session::pipeline::LimitCheck;
use crate::wire::frame;

/// Returns true if an update may store redacted text over the real text in one of `columns`.
///
/// The edge redacts sensitive text in these "screened" columns when they are read. A client that
/// saves a whole row would then write back, for example, `card **** ****`. `bind` has the Bind
/// message's parameter values, if any.
#[cold]
fn writes_back_redacted_text(
    decision: &PostgresDecision,
    columns: &[ColumnRef],
    bind: &[u8],
) -> bool {
    // Most updates end here, before their SQL is scanned. With the verbatim comment, the client
    // says that it means the text as it is.
    let text = String::from_utf8_lossy(&decision.text);
    let may_be_redacted = may_contain_redaction(&decision.text) || may_contain_redaction(bind);
    if !may_be_redacted || text.contains(VERBATIM_COMMENT) {
        return false;
    }

    let mut parameters = Vec::new();
    frame::for_each_bind_value(bind, |_, value| parameters.push(value));

    // SQL that cannot be scanned is assumed to write back redacted text.
    let Some(values) = writ_postgres::find_literals_and_parameters(&text) else { return true };
    values.into_iter().any(|given: GivenValue<'_>| {
        // The token is either a parameter, which has a bound value, or a literal.
        let value =
            bound_parameter_value(given.token, &parameters).unwrap_or(given.token.as_bytes());
        let reaches_screened_column = match given.column {
            Some(name) => columns.iter().any(|screened| screened.column.eq_ignore_ascii_case(name)),
            // The value is not in a plain `name = value`, so it may reach any column. It is exempt
            // only if it could be the placeholder of a masked column, because the rewritten SQL
            // keeps such a column's real value.
            None => !may_be_column_mask(decision, value),
        };
        reaches_screened_column && looks_redacted(value)
    })
}

/// Returns a refusal if a statement writes back screened text. `bind` has its formats and values.
#[inline(always)]
pub(in crate::session) fn refuse_redacted_write_back(
    gate: &mut impl Gate,
    decision: &PostgresDecision,
    bind: &[u8],
) -> Option<LimitCheck> {
    let columns = decision.masking.replaces_screened.as_deref()?;
    writes_back_redacted_text(decision, columns, bind).then(|| {
        let denial = redacted_write_back_denial();
        LimitCheck::Refused(gate.refuse(sqlstate::REFUSED, &denial.reason, &denial.next_step))
    })
}

/// Returns false if no part of `bytes` can look redacted.
fn may_contain_redaction(bytes: &[u8]) -> bool {
    bytes.contains(&b'*') || bytes.windows(3).any(|window| window == b"111" || window == b"1.1")
}

/// Returns the value that is bound to `token`, if that is a parameter such as `$1`.
fn bound_parameter_value<'a>(token: &str, parameters: &[Option<&'a [u8]>]) -> Option<&'a [u8]> {
    let number: usize = token.strip_prefix('$')?.parse().ok()?;
    let index = number.checked_sub(1)?;
    parameters.get(index).copied().flatten()
}

/// Returns true if `value` could be the mask of a tagged column that the statement writes.
fn may_be_column_mask(decision: &PostgresDecision, value: &[u8]) -> bool {
    let writes_tagged_column =
        decision.touched_columns.iter().any(|column| column.written && !column.tag.is_empty());
    let is_free_text =
        value.iter().any(|byte| b" {".contains(byte)) && value.iter().any(u8::is_ascii_alphabetic);
    writes_tagged_column && !is_free_text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn screened_text_is_distinguished_from_ordinary_text() {
        for (value, expected) in [
            ("paid with **** **** **** ****", true),
            ("mail *@*.**", true),
            ("from **.*.*.*", true),
            (r#"{"ssn": "111-11-1111"}"#, true),
            (r#"{"card": 1111111111111111}"#, true),
            (r#"{"key": "**_1*1*11"}"#, true),
            ("**bold** **words**", false),
            ("* * * * *", false),
            ("order 111111111", false),
            (r#"{"at": "2011-11-11 11:11:11", "all": [1, 1, 1, 1, 1, 1, 1, 1, 1]}"#, false),
        ] {
            assert_eq!(looks_redacted(value.as_bytes()), expected, "{value}");
        }
    }
}
