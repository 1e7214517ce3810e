//! `SET TIME ZONE`. The library notes the zone and answers; that the engine goes by it is done here.

use datafusion::arrow::array::timezone::Tz;
use datafusion::common::DFSchemaRef;
use datafusion::prelude::SessionContext;
use datafusion::sql::sqlparser::ast::{Expr, Set, Statement, UnaryOperator, Value};
use datafusion_postgres::QueryHook;
use datafusion_postgres::hooks::HookClient;
use datafusion_postgres::hooks::set_show::SetShowHook;
use datafusion_postgres::pgwire::api::results::Response;
use datafusion_postgres::pgwire::error::{ErrorInfo, PgWireError, PgWireResult};

use super::hooks::{Answer, Hook, Run};

/// The zone of a session that has set none.
pub(super) const UTC: &str = "UTC";
/// A setting that cannot have this value.
pub(super) const INVALID_VALUE: &str = "22023";

/// Stands before the library's own hook for SET.
#[derive(Debug)]
pub(super) struct TimeZone;

/// What a statement sets the zone to.
pub(super) fn wanted(statement: &Statement) -> Option<&Expr> {
    match statement {
        Statement::Set(Set::SetTimeZone { value, .. }) => Some(value),
        Statement::Set(Set::SingleAssignment { variable, values, .. })
            if variable.to_string().eq_ignore_ascii_case("timezone") =>
        {
            values.first()
        }
        _ => None,
    }
}

/// The zone by the engine's name for it; an error: what was said.
fn zone(value: &Expr) -> Result<String, String> {
    let hours = |number: &str, sign: char| {
        let hours: u8 = number.parse().map_err(|_| format!("{sign}{number}"))?;
        Ok(format!("{sign}{hours:02}:00"))
    };
    let name = match value {
        Expr::Value(value) => match &value.value {
            Value::Number(number, _) => return hours(number, '+'),
            value => value.clone().into_string().unwrap_or_default(),
        },
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => return hours(&expr.to_string(), '-'),
        other => other.to_string().trim_matches('"').to_owned(),
    };
    match name.to_lowercase().as_str() {
        "local" | "default" | "utc" | "etc/utc" | "gmt" | "z" => Ok(UTC.to_owned()),
        _ => name.parse::<Tz>().map(|_| name.clone()).map_err(|_| name),
    }
}

async fn set(
    statement: &Statement,
    context: &SessionContext,
    client: &mut dyn HookClient,
) -> Option<PgWireResult<Response>> {
    let zone = match zone(wanted(statement)?) {
        Ok(zone) => zone,
        Err(said) => {
            let text = format!("invalid value for parameter \"TimeZone\": \"{said}\"");
            let error = ErrorInfo::new("ERROR".into(), INVALID_VALUE.into(), text);
            return Some(Err(PgWireError::UserError(Box::new(error))));
        }
    };
    put(zone, context, client).await
}

/// The zone that a session has now.
pub(super) fn of(context: &SessionContext) -> String {
    let zone = context.state_ref().read().config().options().execution.time_zone.clone();
    zone.unwrap_or_else(|| UTC.to_owned())
}

/// Gives it one that the engine knows.
pub(super) async fn put(
    zone: String,
    context: &SessionContext,
    client: &mut dyn HookClient,
) -> Option<PgWireResult<Response>> {
    // As a statement, so that functions hear of it too.
    let set = context.sql(&format!("SET datafusion.execution.time_zone = '{zone}'")).await;
    if let Err(error) = set {
        return Some(Err(PgWireError::ApiError(error.into())));
    }
    let value = Expr::Value(Value::SingleQuotedString(zone).into());
    let said = Statement::Set(Set::SetTimeZone { local: false, value });
    SetShowHook.handle_simple_query(&said, context, client).await
}

impl Hook for TimeZone {
    fn describe(&self, _: &Statement) -> Option<PgWireResult<DFSchemaRef>> {
        // The next hook knows what it answers.
        None
    }

    fn answer<'a>(&'a self, run: Run<'a>, client: &'a mut dyn HookClient) -> Answer<'a> {
        Box::pin(set(run.statement, run.context, client))
    }
}
