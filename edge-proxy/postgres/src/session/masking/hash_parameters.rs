//! Refuses a bound real value that is compared with a hash, and a bound hash in a `Match` filter. Either would falsely match no row (E10).

use writ_model::sqlstate;
use writ_postgres::HashParameter;

use crate::gate::{Gate, PostgresDecision};
use crate::session::pipeline::LimitCheck;
use crate::wire::frame;

/// Returns a refusal if a parameter has a value of the wrong kind. `bind` has the formats and the values.
#[inline(always)]
pub(in crate::session) fn refuse_real_value(
    gate: &mut impl Gate,
    decision: &PostgresDecision,
    bind: &[u8],
) -> Option<LimitCheck> {
    let parameters = decision.masking.hash_parameters.as_deref()?;
    check_bound_values(gate, parameters, bind)
}

#[cold]
fn check_bound_values(
    gate: &mut impl Gate,
    parameters: &[HashParameter],
    bind: &[u8],
) -> Option<LimitCheck> {
    let mut values = Vec::new();
    frame::for_each_bind_value(bind, |_is_binary, value| values.push(value));

    let HashParameter { column, number, is_matched, .. } = parameters.iter().find(|parameter| {
        let value = parameter.number.checked_sub(1).and_then(|index| *values.get(index)?);
        value.is_some_and(|value| !parameter.can_match(value))
    })?;

    if *is_matched {
        let reason = format!(
            "${number} is a hash, but this filter searches the real values of column {column}"
        );
        let hint = format!("to search by a hash, write lower({}) = ${number}", column.column);
        return Some(LimitCheck::Refused(gate.refuse(sqlstate::REFUSED, &reason, &hint)));
    }

    let reason = format!(
        "column {column} is hashed for you, so it never equals the real value of ${number}"
    );
    let hint =
        "compare it with another hash; to search by a real value, ask an administrator for access";
    Some(LimitCheck::Refused(gate.refuse(sqlstate::REFUSED, &reason, hint)))
}
