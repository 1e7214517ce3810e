//! Auditors read. Everything that is not a query, SHOW, SET, a cursor or transaction control is refused. SET changes
//! what PostgreSQL has, not how the engine works: its limits are for all sessions.

use datafusion::common::DFSchemaRef;
use datafusion::sql::sqlparser::ast::{
    CopySource, CopyTarget, ObjectName, Query, Reset, Set, SetExpr, Statement,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion_postgres::hooks::HookClient;
use datafusion_postgres::pgwire::error::{ErrorInfo, PgWireError, PgWireResult};
use writ_model::sqlstate::REFUSED;

use super::hooks::{Answer, Hook, Run};
use super::{limits, printed};

/// Stands before all other hooks.
#[derive(Debug)]
pub(super) struct ReadOnlyHook;

fn refusal() -> PgWireError {
    let text =
        "the lake is read-only: use SELECT, EXPLAIN, SHOW, SET, COPY … TO STDOUT or a cursor";
    PgWireError::UserError(Box::new(ErrorInfo::new("ERROR".into(), REFUSED.0.into(), text.into())))
}

fn reads(query: &Query) -> bool {
    let tables = query.with.iter().flat_map(|with| &with.cte_tables);
    body_reads(&query.body) && tables.into_iter().all(|table| reads(&table.query))
}

fn body_reads(body: &SetExpr) -> bool {
    match body {
        SetExpr::Select(select) => select.into.is_none(),
        SetExpr::Query(query) => reads(query),
        SetExpr::SetOperation { left, right, .. } => body_reads(left) && body_reads(right),
        SetExpr::Values(_) | SetExpr::Table(_) => true,
        SetExpr::Insert(_) | SetExpr::Update(_) | SetExpr::Delete(_) | SetExpr::Merge(_) => false,
    }
}

/// Whether a setting is the engine's own, such as how much memory it takes.
fn is_of_engine(name: &ObjectName) -> bool {
    let plain = name.to_string().replace(['"', '`'], "").to_lowercase();
    plain.starts_with("datafusion.")
}

fn sets_only_postgres(set: &Set) -> bool {
    match set {
        Set::SingleAssignment { variable, .. } => !is_of_engine(variable),
        Set::ParenthesizedAssignments { variables, .. } => !variables.iter().any(is_of_engine),
        Set::MultipleAssignments { assignments } => {
            !assignments.iter().any(|assignment| is_of_engine(&assignment.name))
        }
        _ => true,
    }
}

/// Whether a statement only reads. A statement that is not named here does not.
pub(super) fn is_read_only(statement: &Statement) -> bool {
    match statement {
        Statement::Query(query) => reads(query),
        Statement::Explain { statement, .. } => is_read_only(statement),
        Statement::Declare { stmts } => {
            stmts.iter().all(|declare| declare.for_query.as_ref().is_none_or(|query| reads(query)))
        }
        Statement::Set(set) => sets_only_postgres(set),
        Statement::Reset(reset) => match &reset.reset {
            Reset::ConfigurationParameter(name) => !is_of_engine(name),
            Reset::ALL => true,
        },
        Statement::Copy { source, to: true, target: CopyTarget::Stdout, .. } => match source {
            CopySource::Query(query) => reads(query),
            CopySource::Table { .. } => true,
        },
        Statement::ExplainTable { .. }
        | Statement::ShowVariable { .. }
        | Statement::ShowStatus { .. }
        | Statement::ShowTables { .. }
        | Statement::ShowColumns { .. }
        | Statement::Fetch { .. }
        | Statement::Close { .. }
        | Statement::Discard { .. }
        | Statement::Deallocate { .. }
        | Statement::StartTransaction { .. }
        | Statement::Commit { .. }
        | Statement::Rollback { .. }
        | Statement::Savepoint { .. }
        | Statement::ReleaseSavepoint { .. } => true,
        _ => false,
    }
}

/// What runs is the statement as it is printed and read again, and the printer does not write all as it was read: a quote in a name may end it,
/// and the rest become SQL. So that text is the one that has to be small, to read only, and to be what was asked.
fn check_printed(statement: &Statement) -> PgWireResult<()> {
    let printed = statement.to_string();
    limits::check(&printed)?;
    let Ok(again) = Parser::parse_sql(&PostgreSqlDialect {}, &printed) else {
        // Of these a part is run, which may be SQL where the whole is none. Of others the engine says what is wrong.
        let is_in_parts = matches!(statement, Statement::Declare { .. } | Statement::Copy { .. });
        return if is_in_parts { Err(printed::refusal()) } else { Ok(()) };
    };
    if !again.iter().all(is_read_only) {
        return Err(refusal());
    }
    let may_differ = ["\\", "\"\"", "''", "--", "/*"].iter().any(|mark| printed.contains(mark));
    if may_differ && !matches!(&again[..], [again] if again.to_string() == printed) {
        return Err(printed::refusal());
    }
    Ok(())
}

impl Hook for ReadOnlyHook {
    fn describe(&self, statement: &Statement) -> Option<PgWireResult<DFSchemaRef>> {
        (!is_read_only(statement)).then(|| Err(refusal()))
    }

    fn answer<'a>(&'a self, run: Run<'a>, _: &'a mut dyn HookClient) -> Answer<'a> {
        let is_printed = run.bound.is_none()
            || matches!(run.statement, Statement::Declare { .. } | Statement::Copy { .. });
        let checked = match is_read_only(run.statement) {
            false => Err(refusal()),
            true if is_printed => check_printed(run.statement),
            true => Ok(()),
        };
        Box::pin(std::future::ready(checked.err().map(Err)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engines_own_settings_stay() {
        let reads = |sql: &str| {
            let parsed = Parser::parse_sql(&PostgreSqlDialect {}, sql).expect("a statement");
            parsed.iter().all(is_read_only)
        };
        for sql in [
            "SET datafusion.runtime.memory_limit = '100G'",
            "SET \"DataFusion\".\"runtime\".temp_directory = '/tmp'",
            "RESET datafusion.runtime.memory_limit",
        ] {
            assert!(!reads(sql), "{sql}");
        }
        for sql in [
            "SET application_name = 'datafusion.x'",
            "SET TIME ZONE 'UTC'",
            "SET search_path TO public",
            "RESET ALL",
        ] {
            assert!(reads(sql), "{sql}");
        }
    }
}
