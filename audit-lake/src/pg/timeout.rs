//! `statement_timeout`. The library takes what it cannot read for none, and would set it only after the text that it stands in has begun to run.

use std::collections::HashMap;
use std::time::Duration;

use datafusion::common::DFSchemaRef;
use datafusion::sql::sqlparser::ast::{ObjectName, Reset, Set, Statement};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion_postgres::hooks::HookClient;
use datafusion_postgres::pgwire::api::results::{Response, Tag};
use datafusion_postgres::pgwire::error::{ErrorInfo, PgWireError, PgWireResult};

use super::hooks::{Answer, Hook, Run};
use super::limits;
use super::time_zone::INVALID_VALUE;

const NAME: &str = "statement_timeout";
/// Where a session has it, in milliseconds; the library's SHOW reads it there.
pub(super) const KEY: &str = "statement_timeout_ms";
/// PostgreSQL's units of time, in seconds.
const UNITS: [(&str, f64); 7] = [
    ("", 1e-3),
    ("us", 1e-6),
    ("ms", 1e-3),
    ("s", 1.0),
    ("min", 60.0),
    ("h", 3_600.0),
    ("d", 86_400.0),
];

/// Stands before the library's own hook for SET.
#[derive(Debug)]
pub(super) struct Timeout;

/// In whole milliseconds, and one at least where it is any.
fn milliseconds(said: &str) -> Option<u64> {
    let said = said.trim_matches(['\'', '"', ' ']);
    if said.eq_ignore_ascii_case("default") {
        return Some(0);
    }
    let number = said.trim_end_matches(char::is_alphabetic);
    let (_, seconds) = UNITS.iter().find(|(unit, _)| said.strip_prefix(number) == Some(unit))?;
    let time = Duration::try_from_secs_f64(number.trim().parse::<f64>().ok()? * seconds).ok()?;
    let rounded = u64::try_from((time.as_micros() + 500) / 1_000).ok()?;
    Some(rounded.max(u64::from(!time.is_zero())))
}

/// What a statement sets it to, in milliseconds; 0: to none. An error: what was said.
pub(super) fn wanted(statement: &Statement) -> Option<Result<u64, String>> {
    let is_it = |name: &ObjectName| name.to_string().trim_matches('"').eq_ignore_ascii_case(NAME);
    match statement {
        Statement::Set(Set::SingleAssignment { variable, values, .. }) if is_it(variable) => {
            let said = values.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            Some(milliseconds(&said).ok_or(said))
        }
        Statement::Reset(reset) => match &reset.reset {
            Reset::ConfigurationParameter(name) => is_it(name).then_some(Ok(0)),
            Reset::ALL => Some(Ok(0)),
        },
        _ => None,
    }
}

/// How long a text may take in a session with these settings: all that its statements are given together. `None`: one has no bound.
pub(super) fn of(text: &str, settings: &HashMap<String, String>) -> Option<Duration> {
    let mut now: u64 = settings.get(KEY).and_then(|ms| ms.parse().ok()).unwrap_or(0);
    let is_several = text.trim_end_matches([';', ' ', '\n']).contains(';');
    let may_have_one = now > 0 || text.to_lowercase().contains(NAME);
    let is_read = is_several && may_have_one && limits::check(text).is_ok();
    let statements = is_read.then(|| Parser::parse_sql(&PostgreSqlDialect {}, text).ok()).flatten();
    let mut each = Vec::new();
    for statement in statements.iter().flatten() {
        match statement {
            Statement::Query(_)
            | Statement::Explain { .. }
            | Statement::Copy { .. }
            | Statement::Fetch { .. } => each.push(now),
            other => now = wanted(other).and_then(Result::ok).unwrap_or(now),
        }
    }
    let all = each.iter().copied().reduce(u64::saturating_add).unwrap_or(now);
    (all > 0 && !each.contains(&0)).then(|| Duration::from_millis(all))
}

fn set(statement: &Statement, client: &mut dyn HookClient) -> Option<PgWireResult<Response>> {
    match wanted(statement)? {
        Ok(0) => drop(client.metadata_mut().remove(KEY)),
        Ok(ms) => drop(client.metadata_mut().insert(KEY.to_owned(), ms.to_string())),
        Err(said) => {
            let text = format!(
                "invalid value for parameter \"{NAME}\": {said}; write it as '30s' or '2min'"
            );
            let error = ErrorInfo::new("ERROR".into(), INVALID_VALUE.into(), text);
            return Some(Err(PgWireError::UserError(Box::new(error))));
        }
    }
    let tag = match statement {
        // The next hooks have their own to reset.
        Statement::Reset(reset) if reset.reset == Reset::ALL => return None,
        Statement::Reset(_) => "RESET",
        _ => "SET",
    };
    Some(Ok(Response::Execution(Tag::new(tag))))
}

impl Hook for Timeout {
    fn describe(&self, statement: &Statement) -> Option<PgWireResult<DFSchemaRef>> {
        wanted(statement).map(|_| Ok(DFSchemaRef::new(datafusion::common::DFSchema::empty())))
    }

    fn answer<'a>(&'a self, run: Run<'a>, client: &'a mut dyn HookClient) -> Answer<'a> {
        Box::pin(std::future::ready(set(run.statement, client)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_postgresql_reads_them() {
        let said =
            ["300", "'1.5s'", "'2 min'", "'1h'", "'10us'", "0", "DEFAULT", "'soon'", "-1", "'1 S'"];
        let read = [300, 1_500, 120_000, 3_600_000, 1, 0, 0].map(Some).into_iter().chain([None; 3]);
        assert_eq!(said.map(milliseconds).to_vec(), read.collect::<Vec<_>>());
    }

    #[test]
    fn what_a_text_sets_holds_for_the_rest_of_it() {
        let settings = HashMap::from([(KEY.to_owned(), "70".to_owned())]);
        for (text, ms) in [
            ("SELECT 1;", Some(70)),
            ("SELECT 1; SELECT 2", Some(140)),
            ("SET statement_timeout = 9; SELECT 1; RESET statement_timeout", Some(9)),
            ("SET statement_timeout = 0; SELECT 1", None),
        ] {
            assert_eq!(of(text, &settings), ms.map(Duration::from_millis), "{text}");
        }
    }
}
