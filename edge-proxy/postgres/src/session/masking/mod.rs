//! Protects masked data beyond query rewriting: in results, messages, cursors and rollbacks (E3).

pub(super) mod mask_notices;
mod plan_costs;
pub(super) mod retained_access;
pub(super) mod rollback_oracle;
pub(super) mod running_access;
pub(super) mod screened_write_back;
pub(super) mod screening;
pub(super) mod server_messages;
