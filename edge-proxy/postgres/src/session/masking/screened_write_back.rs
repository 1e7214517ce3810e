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

/// Returns true if a value that can reach one of the screened `columns` looks screened.
#[cold]
fn writes_back_redacted_text(
    decision: &PostgresDecision,
    columns: &[ColumnRef],
    bind: &[u8],
) -> bool {
    // Most updates end here, before their SQL is scanned.
    let may_have = |bytes: &[u8]| {
        bytes.contains(&b'*') || bytes.windows(3).any(|it| it == b"111" || it == b"1.1")
    };
    let text = String::from_utf8_lossy(&decision.text);
    if !(may_have(&decision.text) || may_have(bind)) || text.contains(VERBATIM_COMMENT) {
        return false;
    }

    let mut parameters = Vec::new();
    frame::for_each_bind_value(bind, |_, value| parameters.push(value));

    let is_screened = |given: GivenValue<'_>| {
        let number = given.token.strip_prefix('$').and_then(|it| it.parse::<usize>().ok());
        let parameter = number.and_then(|number| *parameters.get(number.checked_sub(1)?)?);
        let value = parameter.unwrap_or(given.token.as_bytes());
        // A column's mask can look the same. The rewrite keeps that column's value.
        let may_be_mask = || {
            decision.touched_columns.iter().any(|it| it.written && !it.tag.is_empty())
                && !(value.iter().any(|it| b" {".contains(it))
                    && value.iter().any(u8::is_ascii_alphabetic))
        };
        let reaches = match given.column {
            Some(name) => columns.iter().any(|it| it.column.eq_ignore_ascii_case(name)),
            None => !may_be_mask(),
        };
        reaches && looks_redacted(value)
    };

    writ_postgres::find_literals_and_parameters(&text)
        .is_none_or(|values| values.into_iter().any(is_screened))
}

/// Returns a refusal if a statement writes back screened text. `bind` has its formats and values.
#[inline]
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
