//! The SQLSTATEs that Writ itself raises. They are part of the public interface.

/// A five-character SQLSTATE.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SqlState(pub &'static str);

/// no_data: there is nothing to do.
pub const NO_DATA: SqlState = SqlState("02000");
/// A refusal by policy.
pub const REFUSED: SqlState = SqlState("42501");
/// in_failed_sql_transaction.
pub const FAILED_TRANSACTION: SqlState = SqlState("25P02");
/// The SQL does not parse. PostgreSQL uses the same code.
pub const SYNTAX_ERROR: SqlState = SqlState("42601");
/// The gateway does not know the relation. PostgreSQL uses the same code.
pub const UNDEFINED_TABLE: SqlState = SqlState("42P01");
/// The gateway cannot resolve the column. PostgreSQL uses the same code.
pub const UNDEFINED_COLUMN: SqlState = SqlState("42703");
/// The gateway does not know the function. PostgreSQL uses the same code.
pub const UNDEFINED_FUNCTION: SqlState = SqlState("42883");
/// An approval that was declined, expired or cancelled.
pub const APPROVAL_ENDED: SqlState = SqlState("57014");
/// The client cancelled a statement that was waiting at the edge.
pub const CANCELLED: SqlState = SqlState("57014");
/// There is no usable policy, the configuration is too stale, or auditing is not possible.
pub const UNAVAILABLE: SqlState = SqlState("58000");
/// The identity is not acceptable.
pub const AUTHENTICATION: SqlState = SqlState("28000");
/// The token or password is wrong.
pub const BAD_PASSWORD: SqlState = SqlState("28P01");
/// The client requested an unsupported feature, such as another protocol version.
pub const NOT_SUPPORTED: SqlState = SqlState("0A000");
/// The client broke the protocol.
pub const PROTOCOL_VIOLATION: SqlState = SqlState("08P01");
/// The named database does not exist behind this edge.
pub const UNKNOWN_DATABASE: SqlState = SqlState("3D000");
/// The database could not be reached.
pub const UPSTREAM_UNREACHABLE: SqlState = SqlState("08006");
/// A connection was lost.
pub const CONNECTION_FAILURE: SqlState = SqlState("08006");
/// transaction_resolution_unknown: the edge cannot say whether the last change committed.
pub const OUTCOME_UNKNOWN: SqlState = SqlState("08007");
/// A message or statement is larger than the named limit.
pub const TOO_LARGE: SqlState = SqlState("54000");
/// A statement exceeded a policy limit on the data that it returns or changes.
pub const LIMIT_REACHED: SqlState = SqlState("54000");
/// The edge is draining or the session was ended by an administrator.
pub const ADMIN_SHUTDOWN: SqlState = SqlState("57P01");
/// serialization_failure: the statement had no effect and may succeed if it is retried.
pub const SERIALIZATION_FAILURE: SqlState = SqlState("40001");
/// The edge is not accepting new sessions.
pub const CANNOT_CONNECT_NOW: SqlState = SqlState("57P03");
/// The prepared statement is not known.
pub const UNKNOWN_STATEMENT: SqlState = SqlState("26000");
/// The portal is not known.
pub const UNKNOWN_PORTAL: SqlState = SqlState("34000");
