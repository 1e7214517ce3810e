//! Checks the statements of a script before it is approved.

use writ_enforcement::RefreshInputs;
use writ_enforcement::script::{ScriptPlanner, StatementPreview};
use writ_model::approval::impact::Impact;
use writ_model::{Decision, OpaqueReason, StatementFacts, StatementKind, Timestamp};
use writ_mysql::hardening::needs_main_login;
use writ_mysql::{NameScope, split_statements};

use super::MysqlGate;
use super::decision::MysqlDecision;

impl MysqlGate {
    fn names_of_new_session(&self) -> NameScope {
        NameScope { database: Some(self.state().database.dbname.clone()), ..NameScope::default() }
    }
}

/// Returns true if MySQL keeps a statement within its transaction. Most others commit implicitly.
fn is_transactional(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let stays_inside = |kind: &K| {
        matches!(kind, K::Select | K::Insert | K::Update | K::Delete | K::Set | K::Explain)
    };
    facts.kinds.iter().all(stays_inside) && !facts.uncounted_changes
}

impl ScriptPlanner for MysqlGate {
    type Decision = MysqlDecision;

    fn refresh_definitions(&mut self, now: Timestamp) -> Result<(), String> {
        self.refresh_inputs(now).map_err(|error| error.to_string())
    }

    fn split_script(&self, sql: &str) -> Result<Vec<String>, String> {
        // Approvers would take it for an ordinary comment.
        if sql.contains("/*!") || sql.contains("/*M!") {
            return Err("it has an executable comment".to_owned());
        }

        let version = self.state().tables.catalog.version;
        let statements = split_statements(sql, version).map_err(|it| it.detail().to_owned())?;
        Ok(statements.into_iter().map(str::to_owned).collect())
    }

    fn preview(&mut self, sql: &str, now: Timestamp) -> StatementPreview<MysqlDecision> {
        let decision = self.decide(sql.as_bytes(), &self.names_of_new_session(), None, now);
        StatementPreview {
            needs_main_login: needs_main_login(&decision.facts),
            needs_autocommit: !is_transactional(&decision.facts),
            reads_masked: self.reads_masked_column(&decision.facts),
            decision,
        }
    }

    fn decide_as_if_defined(&self, decision: &MysqlDecision, now: Timestamp) -> Decision {
        let mut facts = StatementFacts::clone(&decision.facts);
        facts.opaque.retain(|it| {
            !matches!(it, OpaqueReason::UnknownRelation(_) | OpaqueReason::UnknownColumn(_))
        });
        if facts.opaque.len() == decision.facts.opaque.len() {
            return Decision::clone(&decision.policy);
        }

        let context = self.authorization().request_context(now);
        self.request(&context, &self.names_of_new_session()).evaluate_policy(&facts)
    }

    fn digest_definitions(&mut self, sql: &str, now: Timestamp) -> [u8; 32] {
        let decision = self.decide(sql.as_bytes(), &self.names_of_new_session(), None, now);
        self.basis(&decision).0
    }

    fn script_impact(&self, decisions: &[&MysqlDecision]) -> Option<Impact> {
        let writes = decisions.iter().flat_map(|it| it.written_tables()).collect();
        let mut impact = Impact { writes, ..Impact::default() };
        let tables = &self.state().tables;
        tables.known.add_downstream_copies(&tables.catalog.shared, &mut impact);
        Some(impact)
    }
}
