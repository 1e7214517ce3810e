//! Refuses a real value that is bound to a parameter which is compared with a hash. It would falsely match no row (E10).

use writ_model::sqlstate;
use writ_postgres::HashParameter;

use crate::gate::{Gate, PostgresDecision};
use crate::session::pipeline::LimitCheck;
use crate::wire::frame;

/// Returns a refusal if a parameter that must be a hash has another value. `bind` has the formats and the values.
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

    let HashParameter { column, number, .. } = parameters.iter().find(|parameter| {
        let value = parameter.number.checked_sub(1).and_then(|index| *values.get(index)?);
        value.is_some_and(|value| !parameter.can_match(value))
    })?;

    let reason = format!(
        "column {column} is hashed for you, so it never equals the real value of ${number}"
    );
    let hint =
        "compare it with another hash; to search by a real value, ask an administrator for access";
    Some(LimitCheck::Refused(gate.refuse(sqlstate::REFUSED, &reason, hint)))
}
