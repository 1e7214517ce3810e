//! The model's statement language. A query is one or more `WORD NUMBER …` statements, separated by
//! semicolons. The number identifies the statement, and determines the approver's answer and the
//! planner's estimate.

/// The number in a statement.
pub fn statement_number(statement: &str) -> usize {
    statement.split(' ').nth(1).and_then(|n| n.parse().ok()).unwrap_or(0)
}

pub fn first_word(statement: &str) -> &str {
    statement.split(' ').next().unwrap_or_default()
}

/// Returns true if the approver grants this statement and the planner estimates few rows.
pub fn is_granted_and_small(statement: &str) -> bool {
    statement_number(statement).is_multiple_of(2)
}

/// The final policy outcome of a query whose verdict depends only on its text. `Refused` holds the
/// SQLSTATE.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Runs,
    Refused(&'static str),
    /// The query may be prepared, but its Execute is refused.
    Unapproved,
}

pub const APPROVAL_ENDED: &str = "57014";

/// Returns true if the gate considers that `text` may end a transaction.
pub fn ends_transaction(text: &str) -> bool {
    matches!(first_word(text), "commit" | "rollback" | "end" | "remake" | "uncover")
}

pub fn expected_outcome(text: &str) -> Fate {
    let of = |statement: &str| match first_word(statement) {
        "deny" | "unknown" => Fate::Refused("42501"),
        "expect" if !is_granted_and_small(statement) => Fate::Refused("42501"),
        "hold" if !is_granted_and_small(statement) => Fate::Unapproved,
        _ => Fate::Runs,
    };
    let fates: Vec<Fate> = text.split(';').map(of).collect();
    let refused = fates.iter().find(|f| matches!(f, Fate::Refused(_)));
    let unapproved = fates.iter().find(|f| matches!(f, Fate::Unapproved));
    refused.or(unapproved).copied().unwrap_or(Fate::Runs)
}

/// Returns true if the approver grants the query. One answer covers all of its statements.
pub fn is_approved(text: &str) -> bool {
    expected_outcome(text) == Fate::Runs
}
