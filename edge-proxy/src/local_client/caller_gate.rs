//! Answers what a caller may read and run, without a connection to the database.

use std::sync::Arc;

use writ_edge_mysql::MysqlGate;
use writ_edge_postgres::SessionNames;
use writ_edge_postgres::policy_gate::{PolicyGate, VisibleColumn};
use writ_enforcement::script::{ScriptPlan, ScriptPlanner, plan_script};
use writ_enforcement::{ApprovedTemplate, ConnectingClient};
use writ_model::config::DatabaseEngine;
use writ_model::{Catalog, Relation, RelationKind, Timestamp, sqlstate};

use super::results::StatementError;
use crate::database::registry::DatabaseHandle;
use crate::database::session_connection::{ROLE_PARAMETER, connect};

/// The maximum number of tables on which one search evaluates policy.
const TABLES_EXAMINED_MAX: usize = 2_000;

/// The gate that a caller would get in a database of either engine.
pub(crate) enum CallerGate {
    Postgresql(Box<PolicyGate>),
    Mysql(Box<MysqlGate>, Timestamp),
}

impl CallerGate {
    /// Checks that the client may connect.
    pub(crate) fn connect(
        database: Arc<DatabaseHandle>,
        client: ConnectingClient,
        now: Timestamp,
    ) -> Result<Self, StatementError> {
        let gate = match database.database().engine {
            DatabaseEngine::Postgresql => {
                PolicyGate::connect(database, client, SessionNames::default(), now)
                    .map(|it| Self::Postgresql(Box::new(it)))
            }
            DatabaseEngine::Mysql => {
                MysqlGate::connect(database, client, now).map(|it| Self::Mysql(Box::new(it.0), now))
            }
        };
        gate.map_err(|it| StatementError::rejected(sqlstate::REFUSED.0, it.reason, it.next_step))
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        match self {
            Self::Postgresql(gate) => gate.catalog(),
            Self::Mysql(gate, _) => &gate.state().tables.catalog.shared,
        }
    }

    fn visible_columns<'a>(&self, relation: &'a Relation) -> Option<Vec<VisibleColumn<'a>>> {
        match self {
            Self::Postgresql(gate) => gate.visible_columns(relation),
            Self::Mysql(gate, now) => gate.visible_columns(relation, *now),
        }
    }

    pub(crate) fn usable_templates(&self) -> Vec<Arc<ApprovedTemplate>> {
        match self {
            Self::Postgresql(gate) => gate.usable_templates(),
            Self::Mysql(..) => Vec::new(),
        }
    }

    /// Makes the gate resolve names as a new session would.
    pub(crate) async fn read_session_names(
        &mut self,
        database: &DatabaseHandle,
    ) -> Result<(), StatementError> {
        let Self::Postgresql(gate) = self else { return Ok(()) };
        let role = gate.role().map(|it| (ROLE_PARAMETER.to_owned(), it.to_owned()));

        let (connection, names) = Box::pin(connect(database, role.as_slice())).await?;
        connection.close().await;
        gate.set_initial_name_resolution(&names, false);
        Ok(())
    }

    /// See [`ScriptPlanner::refresh_definitions`].
    pub(crate) fn refresh_definitions(&mut self, now: Timestamp) -> Result<(), StatementError> {
        let refreshed = match self {
            Self::Postgresql(gate) => gate.refresh_definitions(now),
            Self::Mysql(gate, _) => gate.refresh_definitions(now),
        };
        refreshed
            .map_err(|reason| StatementError::rejected(sqlstate::REFUSED.0, reason, String::new()))
    }

    /// Returns true if SQL has several statements, and so can only run as a script.
    pub(crate) fn is_script(&mut self, sql: &str, now: Timestamp) -> bool {
        fn check(gate: &mut impl ScriptPlanner, sql: &str, now: Timestamp) -> bool {
            // The body of a stored routine can also have semicolons.
            gate.split_script(sql).is_ok_and(|it| it.len() > 1)
                && gate.preview(sql, now).decision.is_denied()
        }

        match self {
            Self::Postgresql(gate) => check(&mut **gate, sql, now),
            Self::Mysql(gate, _) => check(&mut **gate, sql, now),
        }
    }

    /// See [`plan_script`]. It decides every statement, so it blocks.
    pub(crate) fn plan_script(
        &mut self,
        sql: &str,
        is_transaction: bool,
        now: Timestamp,
    ) -> Result<ScriptPlan, StatementError> {
        let plan = match self {
            Self::Postgresql(gate) => plan_script(&mut **gate, sql, is_transaction, now),
            Self::Mysql(gate, _) => plan_script(&mut **gate, sql, is_transaction, now),
        };
        Ok(plan?)
    }

    /// See [`ScriptPlanner::digest_definitions`].
    pub(crate) fn digest_definitions(&mut self, sql: &str, now: Timestamp) -> [u8; 32] {
        match self {
            Self::Postgresql(gate) => gate.digest_definitions(sql, now),
            Self::Mysql(gate, _) => gate.digest_definitions(sql, now),
        }
    }

    /// Returns up to `count` readable tables that match a search, best first, and whether there are more. It evaluates policy
    /// on each table, so it blocks.
    pub(crate) fn readable_tables(
        &self,
        search: &str,
        count: usize,
    ) -> (Vec<(&Relation, Vec<VisibleColumn<'_>>)>, bool) {
        let tables = self.catalog().relations().iter();
        let search = search.to_lowercase();
        let mut found: Vec<_> =
            tables.filter_map(|it| Some((relation_search_rank(it, &search)?, it))).collect();
        found.sort_by_key(|(rank, it)| (*rank, &it.schema, &it.name));
        let examined = found.iter().take(TABLES_EXAMINED_MAX);
        let mut readable = examined.filter_map(|(_, it)| Some((*it, self.visible_columns(it)?)));
        let shown: Vec<_> = readable.by_ref().take(count).collect();
        (shown, readable.next().is_some() || found.len() > TABLES_EXAMINED_MAX)
    }
}

/// Returns how well a user's relation matches a lower-case search, best first, or `None` if it does
/// not match.
fn relation_search_rank(relation: &Relation, search: &str) -> Option<u8> {
    let has_rows = !relation.columns.is_empty() && relation.kind != RelationKind::Sequence;
    if relation.is_system() || relation.schema.starts_with("pg_") || !has_rows {
        return None;
    }
    let name = format!("{}.{}", relation.schema, relation.name).to_lowercase();
    let words =
        || search.split(|c: char| c.is_whitespace() || c == ',').filter(|it| !it.is_empty());
    let has_column = |word| relation.columns.iter().any(|it| it.name.to_lowercase().contains(word));
    let matches = [
        search.trim().is_empty()
            || words().any(|word| word == name || word == relation.name.to_lowercase()),
        words().any(|word| name.contains(word)),
        words().any(has_column),
    ];
    (0..).zip(matches).find_map(|(rank, is_match)| is_match.then_some(rank))
}
