//! Which SQLSTATE an error of the engine is. Tools tell by it whether to ask again, to ask otherwise, or to show the text.

use std::error::Error;

use datafusion::arrow::error::ArrowError;
use datafusion::common::SchemaError;
use datafusion::error::DataFusionError;
use datafusion::sql::sqlparser::parser::ParserError;
use datafusion_postgres::pgwire::api::{ClientInfo, ErrorHandler};
use datafusion_postgres::pgwire::error::{ErrorInfo, PgWireError};
use writ_model::sqlstate::{
    NOT_SUPPORTED, SYNTAX_ERROR, SqlState, UNDEFINED_COLUMN, UNDEFINED_FUNCTION, UNDEFINED_TABLE,
};

const DIVISION_BY_ZERO: SqlState = SqlState("22012");
const OUT_OF_RANGE: SqlState = SqlState("22003");
const INVALID_TEXT: SqlState = SqlState("22P02");
const INVALID_VALUE: SqlState = SqlState("22023");
const AMBIGUOUS_COLUMN: SqlState = SqlState("42702");
const WRONG_TYPE: SqlState = SqlState("42804");
/// A statement that cannot be planned for another reason.
const WRONG_STATEMENT: SqlState = SqlState("42000");
pub(super) const OUT_OF_MEMORY: SqlState = SqlState("53200");
const FILE_ERROR: SqlState = SqlState("58030");
const INTERNAL: SqlState = SqlState("XX000");

/// What the library says while a transaction has failed, and what PostgreSQL says.
const FAILED_TRANSACTION: (&str, &str) = ("25P01", "25P02");

/// Gives errors their SQLSTATE before they are sent.
pub(super) struct SqlStates;

impl ErrorHandler for SqlStates {
    fn on_error<C: ClientInfo>(&self, _client: &C, error: &mut PgWireError) {
        match error {
            PgWireError::ApiError(cause) => {
                let (state, text) = (state_of(&**cause), cause.to_string());
                let info = ErrorInfo::new("ERROR".to_owned(), state.0.to_owned(), text);
                *error = PgWireError::UserError(Box::new(info));
            }
            PgWireError::UserError(info) if info.code == FAILED_TRANSACTION.0 => {
                FAILED_TRANSACTION.1.clone_into(&mut info.code);
            }
            _ => {}
        }
    }
}

/// Whether an error says that a statement needs more memory than there is for it.
pub(super) fn is_out_of_memory(error: &(dyn Error + 'static)) -> bool {
    state_of(error) == OUT_OF_MEMORY
}

fn state_of(error: &(dyn Error + 'static)) -> SqlState {
    if error.is::<ParserError>() {
        return SYNTAX_ERROR;
    }
    error.downcast_ref::<DataFusionError>().map_or(INTERNAL, |error| of_engine(error.find_root()))
}

fn of_engine(error: &DataFusionError) -> SqlState {
    match error {
        DataFusionError::SQL(..) => SYNTAX_ERROR,
        DataFusionError::SchemaError(error, _) => match **error {
            SchemaError::FieldNotFound { .. } => UNDEFINED_COLUMN,
            SchemaError::AmbiguousReference { .. } => AMBIGUOUS_COLUMN,
            _ => WRONG_STATEMENT,
        },
        DataFusionError::Plan(text) => of_plan(text),
        DataFusionError::NotImplemented(_) => NOT_SUPPORTED,
        DataFusionError::ResourcesExhausted(_) => OUT_OF_MEMORY,
        DataFusionError::Execution(_) | DataFusionError::Configuration(_) => INVALID_VALUE,
        DataFusionError::ArrowError(error, _) => match **error {
            ArrowError::DivideByZero => DIVISION_BY_ZERO,
            ArrowError::ArithmeticOverflow(_) => OUT_OF_RANGE,
            ArrowError::CastError(_) | ArrowError::ParseError(_) => INVALID_TEXT,
            _ => INTERNAL,
        },
        DataFusionError::IoError(_) | DataFusionError::External(_) => FILE_ERROR,
        _ => INTERNAL,
    }
}

/// The engine has only words for what is wrong with a statement.
fn of_plan(text: &str) -> SqlState {
    let says = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
    if text.contains("table '") && text.contains("not found") {
        UNDEFINED_TABLE
    } else if says(&["Invalid function", "No function matches", "failed to match any signature"]) {
        UNDEFINED_FUNCTION
    } else if says(&["oerce", "annot cast", "incompatible"]) {
        WRONG_TYPE
    } else {
        WRONG_STATEMENT
    }
}
