//! Answers what a caller may read and run, without a connection to the database.

use std::sync::Arc;

use writ_decision::VisibleColumn;
use writ_enforcement::ApprovedTemplate;
use writ_enforcement::script::{ScriptPlan, ScriptPlanner, plan_script};
use writ_model::{Catalog, Relation, RelationKind, Timestamp, sqlstate};

use super::results::StatementError;
use crate::refusal::ClientRefusal;

/// The maximum number of tables on which one search evaluates policy.
const TABLES_EXAMINED_MAX: usize = 2_000;

/// The gate that a caller would get in a database of any engine.
pub(crate) struct CallerGate(pub(super) Box<dyn EngineCallerGate>);

/// An engine's part of a [`CallerGate`]. No method has a default (C9).
#[async_trait::async_trait]
pub(crate) trait EngineCallerGate: Send {
    /// Returns the catalog under which statements are decided.
    fn catalog(&self) -> &Catalog;
    /// Returns the columns of a relation as the caller sees them, or `None` if the caller may not read it.
    fn visible_columns<'a>(&self, relation: &'a Relation) -> Option<Vec<VisibleColumn<'a>>>;
    /// Returns the approved templates that the caller may run.
    fn usable_templates(&self) -> Vec<Arc<ApprovedTemplate>>;
    /// Makes the gate resolve names as a new session would.
    async fn read_session_names(&mut self) -> Result<(), ClientRefusal>;
    /// Returns the part of the gate that checks scripts.
    fn scripts(&mut self) -> &mut dyn ScriptChecker;
}

/// A [`ScriptPlanner`] of any engine.
pub(crate) trait ScriptChecker {
    /// See [`ScriptPlanner::refresh_definitions`].
    fn refresh(&mut self, now: Timestamp) -> Result<(), StatementError>;
    /// Returns true if SQL has several statements, and so can only run as a script.
    fn is_script(&mut self, sql: &str, now: Timestamp) -> bool;
    /// See [`plan_script`]. It decides every statement, so it blocks.
    fn plan(
        &mut self,
        sql: &str,
        is_transaction: bool,
        now: Timestamp,
    ) -> Result<ScriptPlan, StatementError>;
    /// See [`ScriptPlanner::digest_definitions`].
    fn digest(&mut self, sql: &str, now: Timestamp) -> [u8; 32];
}

impl<P: ScriptPlanner> ScriptChecker for P {
    fn refresh(&mut self, now: Timestamp) -> Result<(), StatementError> {
        self.refresh_definitions(now)
            .map_err(|reason| StatementError::rejected(sqlstate::REFUSED.0, reason, String::new()))
    }

    fn is_script(&mut self, sql: &str, now: Timestamp) -> bool {
        // The body of a stored routine can also have semicolons.
        self.split_script(sql).is_ok_and(|it| it.len() > 1)
            && self.preview(sql, now).decision.is_denied()
    }

    fn plan(
        &mut self,
        sql: &str,
        is_transaction: bool,
        now: Timestamp,
    ) -> Result<ScriptPlan, StatementError> {
        Ok(plan_script(self, sql, is_transaction, now)?)
    }

    fn digest(&mut self, sql: &str, now: Timestamp) -> [u8; 32] {
        self.digest_definitions(sql, now)
    }
}

impl CallerGate {
    pub(crate) fn catalog(&self) -> &Catalog {
        self.0.catalog()
    }

    pub(crate) fn usable_templates(&self) -> Vec<Arc<ApprovedTemplate>> {
        self.0.usable_templates()
    }

    /// Makes the gate resolve names as a new session would.
    pub(crate) async fn read_session_names(&mut self) -> Result<(), StatementError> {
        Ok(self.0.read_session_names().await?)
    }

    /// Returns the part of the gate that checks scripts.
    pub(crate) fn scripts(&mut self) -> &mut dyn ScriptChecker {
        self.0.scripts()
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
        let mut readable = examined.filter_map(|(_, it)| Some((*it, self.0.visible_columns(it)?)));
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
