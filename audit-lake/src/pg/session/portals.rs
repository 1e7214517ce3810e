//! Statements on their way: prepared, bound to their values, and run.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::session_state::SessionState;
use pgwire::api::Type;
use pgwire::messages::PgWireBackendMessage as Said;
use pgwire::messages::extendedquery::PortalSuspended;
use pgwire::messages::response::{EmptyQueryResponse, TransactionStatus};
use writ_model::sqlstate::{SqlState, TOO_LARGE, UNKNOWN_PORTAL, UNKNOWN_STATEMENT};

use super::commands::{Command, Purpose};
use super::rows::{Column, Formats, Rows};
use super::{Session, copy_out, limits};
use crate::asking::Asking;
use crate::bounded::rows_at_once;
use crate::dialect::fault::{fault, quoted};
use crate::dialect::values::{Kind, Value, Zone};
use crate::dialect::{self, Change, Parameter, Planned, Scene, now};
use crate::one_snapshot::at_one_moment;
use crate::pg::asked::Asked;

/// As many as PostgreSQL's answers may have.
const COLUMNS_MAX: usize = 1_664;
/// The type of a `DataRow`.
const ROW: u8 = b'D';

/// A statement that was read.
#[derive(Debug)]
pub(super) struct Prepared {
    pub(super) text: String,
    pub(super) command: Command,
    pub(super) parameters: Vec<Kind>,
    /// Their types as the client knows them.
    pub(super) oids: Vec<u32>,
    /// Those of its answer, where it is a query that has one.
    pub(super) columns: Option<Vec<Column>>,
}

impl Prepared {
    pub(super) fn new(text: &str, command: Command) -> Self {
        Self {
            text: text.to_owned(),
            command,
            parameters: Vec::new(),
            oids: Vec::new(),
            columns: None,
        }
    }
}

/// One with its values.
pub(super) struct Portal {
    statement: Arc<Prepared>,
    /// As it is recorded.
    asked: Asked,
    pub(super) formats: Formats,
    /// Those of a query.
    rows: Option<Rows>,
    changes: Vec<Change>,
    life: Life,
}

/// How long a portal stays.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Life {
    Bound,
    /// It was declared, and stays as long as its transaction.
    Cursor,
    /// And longer, if that is committed.
    ToBeHeld,
    Held,
}

impl Portal {
    /// Its transaction ends.
    pub(super) fn outlives(&mut self, commits: bool) -> bool {
        if self.life == Life::ToBeHeld && commits {
            self.life = Life::Held;
        }
        self.life == Life::Held
    }
}

pub(super) fn no_portal(name: &str) -> DataFusionError {
    fault(UNKNOWN_PORTAL, format!("cursor {} does not exist", quoted(name)))
}

impl Session {
    /// `None`: it is no query.
    async fn plan(
        &mut self,
        command: &Command,
        state: &SessionState,
        parameters: Vec<Parameter>,
    ) -> Result<Option<Planned>> {
        let Command::Query(query, purpose) = command else { return Ok(None) };
        let began = (self.transaction().began, now());
        let scene = Scene {
            zone: self.settings.zone(),
            began,
            settings: self.settings.all(),
            who: Arc::clone(&self.who),
        };
        let planned = dialect::plan(Clone::clone(query), state.clone(), scene, parameters).await?;
        if planned.plan.schema().fields().len() > COLUMNS_MAX {
            return Err(fault(TOO_LARGE, format!("an answer may have {COLUMNS_MAX} columns")));
        }
        Ok(Some(if let Purpose::Explain { verbose, analyze } = purpose {
            planned.explained(*verbose, *analyze)?
        } else {
            planned
        }))
    }

    /// Finds the types of its parameters, where the client has not said them, and of its columns.
    pub(super) async fn prepare(&mut self, statement: &mut Prepared) -> Result<()> {
        let state = self.state.clone();
        loop {
            let without_values = statement
                .parameters
                .iter()
                .map(|kind| Parameter { kind: kind.clone(), value: Value::Null });
            let planned = self.plan(&statement.command, &state, without_values.collect()).await?;
            let found =
                planned.as_ref().map_or(&statement.parameters, |planned| &planned.parameters);
            // What nothing says a type for is a text.
            let found: Vec<Kind> = found
                .iter()
                .map(|kind| if *kind == Kind::Unknown { Kind::Text } else { kind.clone() })
                .collect();
            if std::mem::replace(&mut statement.parameters, found) == statement.parameters {
                statement.oids.resize(statement.parameters.len(), 0);
                let all = statement.oids.iter_mut().zip(&statement.parameters);
                for (oid, kind) in all.filter(|(oid, _)| [0, Type::UNKNOWN.oid()].contains(oid)) {
                    *oid = kind.wire().oid();
                }
                let is_answered = matches!(
                    statement.command,
                    Command::Query(_, Purpose::Answer(_) | Purpose::Explain { .. })
                );
                statement.columns =
                    planned.filter(|_| is_answered).map(|planned| planned.columns());
                return Ok(());
            }
        }
    }

    /// A query is planned anew with its values: they are constants like any other.
    pub(super) async fn portal(
        &mut self,
        statement: Arc<Prepared>,
        parameters: Vec<Parameter>,
        values: Vec<Option<Bytes>>,
        formats: Formats,
    ) -> Result<Portal> {
        self.admit(&statement.command)?;
        let zone = Some(self.settings.zone())
            .filter(|zone| *zone != Zone::UTC)
            .map_or("", |_| self.settings.get("TimeZone"));
        let asked = Asked::new(&statement.text, &values, zone);
        let mut portal = Portal {
            statement: Arc::clone(&statement),
            asked,
            formats,
            rows: None,
            changes: Vec::new(),
            life: Life::Bound,
        };
        if !matches!(statement.command, Command::Query(..)) {
            return Ok(portal);
        }
        let mut state = self.state.clone();
        let (config, bytes) =
            (state.config_mut(), limits::check_values(&values)? + statement.text.len());
        *config = config.clone().with_batch_size(rows_at_once(bytes));
        let Some(mut planned) = self.plan(&statement.command, &state, parameters).await? else {
            return Ok(portal);
        };
        if planned.parameters.len() > values.len() {
            return Err(fault(
                SqlState("42P02"),
                format!("there is no parameter ${}", planned.parameters.len()),
            ));
        }
        let columns = planned.columns();
        if statement.columns.as_ref().is_some_and(|said| {
            !said.iter().zip(&columns).all(|((_, said), (_, kind))| said.wire() == kind.wire())
        }) {
            return Err(dialect::fault::unsupported(
                "a statement whose columns have other types with these values; write a cast",
            ));
        }
        if self.settings.is_repeatable() {
            planned.plan = at_one_moment(planned.plan, &mut self.transaction().snapshot)?.data;
        }
        portal.asked.reads(planned.settings);
        (portal.rows, portal.changes) =
            (Some(Rows::new(columns, planned.plan, state)), planned.changes);
        Ok(portal)
    }

    pub(super) fn keep(&mut self, name: String, portal: Portal) -> Result<()> {
        if self.portals.contains_key(&name) {
            return Err(fault(
                SqlState("42P03"),
                format!("cursor {} already exists", quoted(&name)),
            ));
        }
        limits::check_kept(
            "cursors",
            self.portals
                .iter()
                .map(|(name, portal)| name.len() + portal.asked.bytes())
                .chain([name.len()]),
        )?;
        self.portals.insert(name, portal);
        Ok(())
    }

    /// The cursor that a command gives rows of.
    fn fetched(&self, command: &Command) -> Result<Option<&Portal>> {
        let Command::Fetch { cursor, is_move: false, .. } = command else { return Ok(None) };
        self.portals
            .get(cursor)
            .filter(|portal| portal.rows.is_some())
            .map(Some)
            .ok_or_else(|| no_portal(cursor))
    }

    pub(super) fn fetched_columns(&self, command: &Command) -> Result<Option<Vec<Column>>> {
        Ok(self
            .fetched(command)?
            .and_then(|cursor| cursor.rows.as_ref())
            .map(|rows| rows.columns.clone()))
    }

    /// In the simple protocol a cursor says itself whether its values are binary.
    pub(super) fn cursor_formats(&self, portal: &Portal) -> Option<Formats> {
        self.fetched(&portal.statement.command).ok().flatten().map(|cursor| cursor.formats.clone())
    }

    /// Those of its answer; `None`: it has no rows.
    pub(super) fn columns(&self, portal: &Portal) -> Result<Option<Vec<Column>>> {
        match (&portal.statement.command, portal.life) {
            (Command::Query(_, Purpose::Copy(_) | Purpose::Declare { .. }), Life::Bound) => {
                Ok(None)
            }
            (Command::Query(..), _) => Ok(portal.rows.as_ref().map(|rows| rows.columns.clone())),
            (other, _) => self.fetched_columns(other),
        }
    }

    /// Sends so many rows, or only passes them; returns how many there were.
    async fn send(
        &mut self,
        portal: &mut Portal,
        most: Option<u64>,
        formats: Option<&Formats>,
    ) -> Result<u64> {
        self.client.questions.begin(portal.asked.clone());
        std::mem::take(&mut portal.changes)
            .iter()
            .try_for_each(|change| self.settings.set(change))?;
        let (Some(rows), mut count, mut body, zone) =
            (&mut portal.rows, 0, BytesMut::new(), self.settings.zone())
        else {
            return Ok(0);
        };
        while most != Some(count)
            && let Some(row) = rows.next(zone, &mut self.client).await?
        {
            count += 1;
            if let Some(formats) = formats {
                body.clear();
                rows.write(row, formats, &mut body)?;
                self.client.say_bytes(ROW, &body);
                self.client.drain().await?;
            }
        }
        rows.park().map(|()| count)
    }

    /// Runs it, up to so many rows.
    pub(super) async fn execute(&mut self, portal: &mut Portal, most: Option<u64>) -> Result<()> {
        let (statement, formats) = (Arc::clone(&portal.statement), portal.formats.clone());
        self.admit(&statement.command)?;
        let tag = match &statement.command {
            Command::Empty => {
                return Ok(self.client.say(&Said::EmptyQueryResponse(EmptyQueryResponse::new())));
            }
            Command::Query(_, Purpose::Copy(style)) => {
                self.client.questions.begin(portal.asked.clone());
                let mut rows = portal
                    .rows
                    .take()
                    .ok_or_else(|| fault(SqlState("55000"), "this portal has run already"))?;
                format!(
                    "COPY {}",
                    copy_out::send(&mut rows, style, self.settings.zone(), &mut self.client)
                        .await?
                )
            }
            Command::Query(_, Purpose::Declare { name, is_held, is_binary })
                if portal.life == Life::Bound =>
            {
                self.declare(portal, name, *is_held, *is_binary)?;
                "DECLARE CURSOR".to_owned()
            }
            Command::Query(_, purpose) => {
                match (self.send(portal, most, Some(&formats)).await?, purpose) {
                    (count, _) if Some(count) == most => {
                        return Ok(self.client.say(&Said::PortalSuspended(PortalSuspended::new())));
                    }
                    (_, Purpose::Answer("SHOW")) => "SHOW".to_owned(),
                    (_, Purpose::Explain { .. }) => "EXPLAIN".to_owned(),
                    (count, _) => format!("SELECT {count}"),
                }
            }
            Command::Fetch { cursor: name, count, is_move } => {
                let mut cursor = self
                    .portals
                    .remove(name)
                    .filter(|cursor| cursor.rows.is_some())
                    .ok_or_else(|| no_portal(name))?;
                let count = self.send(&mut cursor, *count, (!is_move).then_some(&formats)).await?;
                self.portals.insert(name.clone(), cursor);
                format!("{} {count}", if *is_move { "MOVE" } else { "FETCH" })
            }
            other => self.change(other)?.to_owned(),
        };
        self.client.complete(&tag);
        Ok(())
    }

    fn declare(
        &mut self,
        portal: &mut Portal,
        name: &str,
        is_held: bool,
        is_binary: bool,
    ) -> Result<()> {
        if !is_held && !self.transaction().is_of_several {
            self.transaction().needed_for("DECLARE CURSOR")?;
        }
        // This says what is asked; the first FETCH only begins to answer it.
        self.client.questions.begin(portal.asked.clone());
        Asking::note(self.state.config());
        let (statement, asked, life) = (
            Arc::clone(&portal.statement),
            portal.asked.clone(),
            if is_held { Life::ToBeHeld } else { Life::Cursor },
        );
        let (rows, changes) = (portal.rows.take(), std::mem::take(&mut portal.changes));
        self.keep(
            name.to_owned(),
            Portal {
                statement,
                asked,
                formats: Formats(vec![is_binary.into()]),
                rows,
                changes,
                life,
            },
        )
    }

    /// Does what changes the session alone; returns the word that answers it.
    fn change(&mut self, command: &Command) -> Result<&'static str> {
        match command {
            Command::Close(None) => self.portals.clear(),
            Command::Close(Some(name)) => {
                drop(self.portals.remove(name).ok_or_else(|| no_portal(name))?)
            }
            Command::Set(changes, _) => {
                changes.iter().try_for_each(|change| self.settings.set(change))?
            }
            Command::ResetAll => self.settings.reset(),
            Command::Begin(changes, _) => {
                self.transaction().status = TransactionStatus::Transaction;
                changes.iter().try_for_each(|change| self.settings.set(change))?;
            }
            Command::End { commits, chains } => return self.end(*commits, *chains),
            Command::Savepoint(name) => {
                let settings = self.settings.clone();
                self.transaction().save(name, &settings)?;
            }
            Command::Release(name) => self.transaction().release(name)?,
            Command::RollbackTo(name) => self.settings = self.transaction().roll_back_to(name)?,
            Command::DiscardAll if self.transaction().is_block() => {
                return Err(fault(
                    SqlState("25001"),
                    "DISCARD ALL cannot run inside a transaction block",
                ));
            }
            Command::DiscardAll => {
                self.settings.reset();
                (self.portals, self.statements) = Default::default();
            }
            Command::Deallocate(None) => self.statements.retain(|name, _| name.is_empty()),
            Command::Deallocate(Some(name)) => {
                self.statements.remove(name).ok_or_else(|| {
                    fault(
                        UNKNOWN_STATEMENT,
                        format!("prepared statement {} does not exist", quoted(name)),
                    )
                })?;
            }
            Command::Empty | Command::Query(..) | Command::Fetch { .. } => {}
        }
        Ok(match command {
            Command::Set(_, tag) | Command::Begin(_, tag) => tag,
            Command::Close(None) => "CLOSE CURSOR ALL",
            Command::Close(_) => "CLOSE CURSOR",
            Command::Savepoint(_) => "SAVEPOINT",
            Command::Release(_) => "RELEASE",
            Command::RollbackTo(_) => "ROLLBACK",
            Command::DiscardAll => "DISCARD ALL",
            Command::Deallocate(None) => "DEALLOCATE ALL",
            Command::Deallocate(_) => "DEALLOCATE",
            _ => "RESET",
        })
    }

    fn end(&mut self, commits: bool, chains: bool) -> Result<&'static str> {
        if chains {
            self.transaction().needed_for("AND CHAIN")?;
        }
        let level = Change {
            name: "transaction_isolation".to_owned(),
            value: Some(self.settings.get("transaction_isolation").to_owned()),
            is_local: true,
        };
        let commits = commits && self.transaction().status != TransactionStatus::Error;
        self.end_transaction(commits);
        if chains {
            self.change(&Command::Begin(vec![level], ""))?;
        }
        Ok(if commits { "COMMIT" } else { "ROLLBACK" })
    }
}
