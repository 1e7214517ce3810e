//! The refusals of statements for which masks would leak data (E3) or give a wrong answer (E10).

use writ_model::{ColumnRef, Decision, Denial, Epoch};
use writ_policy::session::builtin_denial;

/// The rule that the refusal of a computation names.
const MASKED_COMPUTATION_RULE: &str = "masked-computation";

/// Returns the denial of a statement that cannot be masked.
#[must_use]
pub fn unmaskable_denial() -> Denial {
    Denial {
        reason: "the statement uses masked columns in a way that cannot be masked safely".into(),
        next_step: "leave those columns out, or ask an administrator for unmasked access".into(),
    }
}

/// Returns the refusal of a statement that computes on the constant mask of `column`.
#[must_use]
pub fn computation_refusal(column: &ColumnRef, epoch: Epoch) -> Decision {
    let denial = Denial {
        reason: format!(
            "column {column} is masked for you, so filtering, joining, grouping or aggregating on it would give a wrong answer"
        ),
        next_step: "only select the column, or request unmasked access, for example: writ access request --group pii-readers --for 1h --reason TEXT".to_owned(),
    };
    builtin_denial(MASKED_COMPUTATION_RULE, denial, epoch)
}
