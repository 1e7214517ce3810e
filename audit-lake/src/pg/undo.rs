//! Settings and transactions, as in PostgreSQL: what `SET LOCAL` says ends with its transaction, and a rollback takes every `SET` back.

use datafusion::common::DFSchemaRef;
use datafusion::sql::sqlparser::ast::{ContextModifier, Ident, Set, Statement};
use datafusion_postgres::hooks::HookClient;
use datafusion_postgres::pgwire::api::results::{Response, Tag};
use datafusion_postgres::pgwire::error::PgWireResult;
use datafusion_postgres::pgwire::messages::response::TransactionStatus;
use parking_lot::Mutex;

use super::hooks::{Answer, Hook, Run};
use super::{time_zone, timeout};

/// How many savepoints know their settings; the oldest of more forgets them.
const SAVEPOINTS_MAX: usize = 1_024;

/// The settings that change answers.
#[derive(Debug, Clone)]
struct Settings {
    zone: String,
    timeout: Option<String>,
}

/// Where a transaction or a savepoint began.
#[derive(Debug, Clone)]
struct Mark {
    name: Option<String>,
    settings: Settings,
    local: Local,
}

/// What a commit leaves of the settings that were last set for the transaction alone.
#[derive(Debug, Clone, Default)]
struct Local {
    zone: Option<String>,
    timeout: Option<Option<String>>,
}

#[derive(Debug, Default)]
struct Transaction {
    /// Its own first; none: there is no transaction.
    marks: Vec<Mark>,
    local: Local,
}

fn is_local(statement: &Statement) -> bool {
    matches!(
        statement,
        Statement::Set(
            Set::SetTimeZone { local: true, .. }
                | Set::SingleAssignment { scope: Some(ContextModifier::Local), .. }
        )
    )
}

impl Transaction {
    /// Notes a statement that is about to run; returns the settings that hold after it, where they may be others than `now`.
    fn note(&mut self, statement: &Statement, now: Settings, has_failed: bool) -> Option<Settings> {
        let name = |name: &Ident| Some(name.value.to_lowercase());
        let mark = |name| Mark { name, settings: now.clone(), local: self.local.clone() };
        match statement {
            Statement::StartTransaction { .. } if self.marks.is_empty() => {
                self.marks.push(mark(None))
            }
            Statement::Savepoint { name: said } if !self.marks.is_empty() => {
                self.marks.push(mark(name(said)));
                if self.marks.len() > SAVEPOINTS_MAX {
                    self.marks.remove(1);
                }
            }
            Statement::ReleaseSavepoint { name: said } => {
                self.marks.truncate(self.find(name(said))?)
            }
            Statement::Rollback { savepoint: Some(said), .. } => {
                self.marks.truncate(self.find(name(said))? + 1);
                let Mark { settings, local, .. } = self.marks.last()?.clone();
                self.local = local;
                return Some(settings);
            }
            Statement::Commit { .. } if !has_failed => {
                let Local { zone, timeout } = std::mem::take(self).local;
                let (zone, timeout) = (zone.unwrap_or(now.zone), timeout.unwrap_or(now.timeout));
                return Some(Settings { zone, timeout });
            }
            Statement::Commit { .. } | Statement::Rollback { .. } => {
                return std::mem::take(self).marks.into_iter().next().map(|mark| mark.settings);
            }
            set if time_zone::wanted(set).is_some() => {
                self.local.zone =
                    self.local.zone.take().or(Some(now.zone)).filter(|_| is_local(set));
            }
            set if timeout::wanted(set).is_some() => {
                let own = self.local.timeout.take().or(Some(now.timeout));
                self.local.timeout = own.filter(|_| is_local(set));
            }
            _ => {}
        }
        None
    }

    fn find(&self, name: Option<String>) -> Option<usize> {
        self.marks.iter().rposition(|mark| mark.name == name)
    }
}

/// Stands before the hooks for settings and transactions, which answer.
#[derive(Debug, Default)]
pub(super) struct Undo(Mutex<Transaction>);

impl Hook for Undo {
    fn describe(&self, _: &Statement) -> Option<PgWireResult<DFSchemaRef>> {
        None
    }

    fn answer<'a>(&'a self, run: Run<'a>, client: &'a mut dyn HookClient) -> Answer<'a> {
        let Run { statement, context, .. } = run;
        let mut transaction = self.0.lock();
        if is_local(statement) && transaction.marks.is_empty() {
            // It has ended with itself.
            return Box::pin(std::future::ready(Some(Ok(Response::Execution(Tag::new("SET"))))));
        }
        let timeout = client.metadata().get(timeout::KEY).cloned();
        let now = Settings { zone: time_zone::of(context), timeout };
        let has_failed = matches!(client.transaction_status(), TransactionStatus::Error);
        let next = transaction.note(statement, now, has_failed);
        Box::pin(async move {
            let Settings { zone, timeout } = next?;
            match timeout {
                Some(ms) => client.metadata_mut().insert(timeout::KEY.to_owned(), ms),
                None => client.metadata_mut().remove(timeout::KEY),
            };
            if zone == time_zone::of(context) {
                return None;
            }
            time_zone::put(zone, context, client).await.filter(Result::is_err)
        })
    }
}
