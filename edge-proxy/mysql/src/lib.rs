//! The sans-IO core of a MySQL or MariaDB session on the edge: bytes in, bytes out.
//!
//! A session handles one command at a time. It forwards a statement only with a permit (E1), answers a refused one by
//! itself (E4), and writes an audit record for each (E6).

mod disclosure;
pub mod estimate;
pub mod gate;
pub mod outbox;
mod replica_status;
mod screening;
mod server_messages;
pub mod session;
pub mod settings;
pub mod wire;

pub use gate::MysqlGate;
pub use gate::state::{MysqlDatabaseState, MysqlStateSource};
pub use outbox::{MysqlEffect, MysqlOutbox, MysqlStep};
pub use session::{CancelCause, CatalogCheck, MysqlSession, is_doing_long_work, undecided_bytes};
pub use writ_decision::simulation::CatalogSnapshot;
pub use writ_mysql::EdgeCall;
pub use writ_mysql::hardening as accounts;
