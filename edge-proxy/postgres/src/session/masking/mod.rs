//! Protects masked data beyond query rewriting: in results, messages, cursors and rollbacks (E3).

mod disclosures;
pub(super) mod hash_parameters;
pub(super) mod mask_notices;
mod plan_costs;
pub(super) mod retained_access;
pub(super) mod rollback_oracle;
pub(super) mod running_access;
pub(super) mod screened_write_back;
pub(super) mod screening;
pub(super) mod server_messages;
pub(super) mod zero_masks;

use crate::session::masking::rollback_oracle::UncommittedGuesses;
use crate::session::masking::screening::ScreeningState;

/// The state that keeps masked values out of a session's results, errors and row counts.
#[derive(Debug, Default)]
pub(crate) struct MaskingState {
    pub(crate) screening: ScreeningState,
    pub(crate) guesses: UncommittedGuesses,
    /// Boxed, so that an idle session stays small.
    pub(crate) on_demand: Option<Box<OnDemandState>>,
}

/// The state that most sessions never need.
#[derive(Debug, Default)]
pub(crate) struct OnDemandState {
    pub(crate) disclosed_rows: crate::disclosure::RowReader,
    /// The masked columns that the client has had a notice about.
    pub(crate) warned_columns: std::collections::BTreeSet<writ_model::ColumnRef>,
    /// The names of the columns that the client has read as the mask 0. It may write them through a view or a partition.
    read_as_zero: std::collections::BTreeSet<String>,
}
