//! Errors that carry PostgreSQL's SQLSTATE. Client tools use the code to decide whether to retry,
//! try a different query, or show the message.

use datafusion::arrow::error::ArrowError;
use datafusion::common::SchemaError;
use datafusion::error::DataFusionError;
use writ_model::sqlstate::{
    NOT_SUPPORTED, SYNTAX_ERROR, SqlState, UNDEFINED_COLUMN, UNDEFINED_FUNCTION,
};

/// The error message for a statement that needs more disk space than it may use.
pub const DISK_NEARLY_FULL_MESSAGE: &str = "the lake's disk is nearly full, and the remaining space is reserved for records; query a shorter period or fewer columns, and notify the lake's operator";

pub(crate) const CARDINALITY_VIOLATION: SqlState = SqlState("21000");
pub(crate) const OUT_OF_RANGE: SqlState = SqlState("22003");
pub(crate) const INVALID_DATETIME_FORMAT: SqlState = SqlState("22007");
pub(crate) const TIME_OUT_OF_RANGE: SqlState = SqlState("22008");
pub(crate) const DIVISION_BY_ZERO: SqlState = SqlState("22012");
pub(crate) const INVALID_REGEX: SqlState = SqlState("2201B");
/// `invalid_parameter_value`: an argument or a setting has an invalid value.
pub const INVALID_VALUE: SqlState = SqlState("22023");
pub(crate) const INVALID_TEXT: SqlState = SqlState("22P02");
pub(crate) const INVALID_BINARY: SqlState = SqlState("22P03");
/// The statement cannot be planned, and no more specific SQLSTATE applies.
pub(crate) const INVALID_STATEMENT: SqlState = SqlState("42000");
pub(crate) const AMBIGUOUS_COLUMN: SqlState = SqlState("42702");
/// `undefined_object`: the named object does not exist.
pub const UNDEFINED_OBJECT: SqlState = SqlState("42704");
pub(crate) const GROUPING_ERROR: SqlState = SqlState("42803");
pub(crate) const DATATYPE_MISMATCH: SqlState = SqlState("42804");
pub(crate) const INVALID_COLUMN_REFERENCE: SqlState = SqlState("42P10");
/// `out_of_memory`: the statement needs more memory than is available to it.
pub const OUT_OF_MEMORY: SqlState = SqlState("53200");
/// `query_canceled`: the statement was ended before it finished.
pub const QUERY_CANCELED: SqlState = SqlState("57014");
/// `disk_full`: the statement needs more disk space than is available to it.
pub const DISK_FULL: SqlState = SqlState("53100");
const IO_ERROR: SqlState = SqlState("58030");
/// `internal_error`: an unexpected failure.
pub const INTERNAL_ERROR: SqlState = SqlState("XX000");

/// The maximum number of characters of a value that an error message quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// An error as it is reported to the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct PgError {
    /// The SQLSTATE code.
    pub state: SqlState,
    /// The error message.
    pub text: String,
}

/// Creates an error with this SQLSTATE, which DataFusion propagates unchanged.
pub fn pg_error(state: SqlState, text: impl Into<String>) -> DataFusionError {
    DataFusionError::External(Box::new(PgError { state, text: text.into() }))
}

/// Wraps a library's error as a DataFusion error.
pub fn wrap_external_error(
    error: impl std::error::Error + Send + Sync + 'static,
) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// Creates the error for a PostgreSQL feature that the lake cannot reproduce.
pub fn unsupported(what: impl std::fmt::Display) -> DataFusionError {
    pg_error(NOT_SUPPORTED, format!("the lake does not support {what}"))
}

/// Quotes a value for an error message, truncating it if it is long.
pub fn quote_for_error(text: &str) -> String {
    let shown: String = text.chars().take(QUOTED_CHARS_MAX).collect();
    format!("\"{shown}{}\"", if shown.len() < text.len() { "…" } else { "" })
}

impl PgError {
    /// Converts a DataFusion error, which may wrap a `PgError`, to the error that the client sees.
    pub fn from_datafusion(error: &DataFusionError) -> Self {
        // A `PgError` that passed through DataFusion is already in its final form.
        let root = error.find_root();
        if let DataFusionError::External(cause) = root
            && let Some(wrapped) = cause.downcast_ref::<Self>()
        {
            return wrapped.clone();
        }

        let mut text = super::strip_internal_name_suffixes(&root.message());

        // Errors about disk space can be recognized only by their text.
        if text.contains("used disk space during the spilling") {
            let text = "your statements and cursors exceed their temporary disk space limit; query a shorter period or fewer columns";
            return Self { state: DISK_FULL, text: text.to_owned() };
        }
        // DataFusion keeps only the message of a spill error.
        if text.contains(DISK_NEARLY_FULL_MESSAGE) || text.contains("No space left on device") {
            return Self { state: DISK_FULL, text: DISK_NEARLY_FULL_MESSAGE.to_owned() };
        }

        // Remove the default catalog and schema from names, and the planner's own context.
        let is_about_names =
            matches!(root, DataFusionError::Plan(_) | DataFusionError::SchemaError(..));
        if is_about_names {
            for noise in ["writ.public.", "public.", "While expanding wildcard, "] {
                text = text.replace(noise, "");
            }
        }

        // Two of DataFusion's messages are rewritten, because they describe its internals.
        match infer_sqlstate(root, &text) {
            NOT_SUPPORTED if text.contains("Physical plan does not support") => {
                let text = "the lake cannot run this subquery once for each row; write it as a join, or use only = comparisons in it";
                Self { state: NOT_SUPPORTED, text: text.to_owned() }
            }
            GROUPING_ERROR => {
                // Keep only the part between the introduction and the list of valid columns.
                let detail = match text.split_once("aggregate function: ") {
                    Some((_introduction, detail)) => detail,
                    None => text.as_str(),
                };
                let reason = detail.split(", currently only").next().unwrap_or(detail);
                Self { state: GROUPING_ERROR, text: reason.to_owned() }
            }
            state => Self { state, text },
        }
    }
}

/// Returns the SQLSTATE that best describes a DataFusion error. `text` is the error's message,
/// which distinguishes the cases that have no variant of their own.
fn infer_sqlstate(error: &DataFusionError, text: &str) -> SqlState {
    match error {
        DataFusionError::SQL(..) => SYNTAX_ERROR,
        DataFusionError::SchemaError(error, _) => match **error {
            SchemaError::FieldNotFound { .. } => UNDEFINED_COLUMN,
            SchemaError::AmbiguousReference { .. } => AMBIGUOUS_COLUMN,
            _ => INVALID_STATEMENT,
        },
        DataFusionError::Plan(_) => plan_error_sqlstate(text),
        DataFusionError::NotImplemented(_) => NOT_SUPPORTED,
        DataFusionError::ResourcesExhausted(_) => OUT_OF_MEMORY,
        DataFusionError::Execution(_) if text.contains("more than one row") => {
            CARDINALITY_VIOLATION
        }
        DataFusionError::Execution(_) | DataFusionError::Configuration(_) => INVALID_VALUE,
        DataFusionError::ArrowError(error, _) => match **error {
            ArrowError::DivideByZero => DIVISION_BY_ZERO,
            ArrowError::ArithmeticOverflow(_) => OUT_OF_RANGE,
            ArrowError::CastError(_) | ArrowError::ParseError(_) => INVALID_TEXT,
            ArrowError::InvalidArgumentError(_) => INVALID_VALUE,
            _ => INTERNAL_ERROR,
        },
        DataFusionError::IoError(_)
        | DataFusionError::ObjectStore(_)
        | DataFusionError::External(_) => IO_ERROR,
        _ => INTERNAL_ERROR,
    }
}

/// Infers the SQLSTATE of a planning error from its message, because DataFusion provides no error
/// code.
fn plan_error_sqlstate(text: &str) -> SqlState {
    let says = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
    if says(&["Invalid function", "No function matches", "failed to match any signature"]) {
        UNDEFINED_FUNCTION
    } else if says(&["must be in GROUP BY", "must appear in the GROUP BY"]) {
        GROUPING_ERROR
    } else if says(&["oerce", "annot cast", "incompatible"]) {
        DATATYPE_MISMATCH
    } else {
        INVALID_STATEMENT
    }
}
