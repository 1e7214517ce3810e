//! Checks the statements of a script before it is approved.

use writ_enforcement::script::{ScriptPlanner, StatementPreview};
use writ_model::approval::impact::Impact;
use writ_model::{Decision, OpaqueReason, StatementFacts, Timestamp};
use writ_postgres::hardening::needs_main_login;

use super::PolicyGate;
use crate::gate::approval_support::ApprovalSupport;
use crate::gate::{Gate, PostgresDecision};

/// Returns true for the statements that PostgreSQL refuses inside a transaction.
fn needs_autocommit(sql: &str) -> bool {
    let statements = writ_postgres::normalize_statements(sql).unwrap_or_default();
    let words = statements.first().map(|it| it.words.to_ascii_lowercase()).unwrap_or_default();
    let words: Vec<&str> = words.split('\0').filter(|word| !word.is_empty()).collect();

    match words.as_slice() {
        ["vacuum", ..]
        | ["create" | "drop", "database" | "tablespace", ..]
        | ["alter", "system", ..] => true,
        // These commit after each table.
        ["cluster"] | ["cluster", "verbose"] => true,
        ["reindex", ..]
            if matches!(reindex_object(&words), Some("schema" | "database" | "system")) =>
        {
            true
        }
        ["create" | "drop" | "alter" | "reindex", ..] => words.contains(&"concurrently"),
        _ => false,
    }
}

/// Returns the kind of object that a REINDEX names. It follows the options.
fn reindex_object<'w>(words: &[&'w str]) -> Option<&'w str> {
    let is_object =
        |word: &&str| matches!(*word, "index" | "table" | "schema" | "database" | "system");
    words.iter().copied().find(is_object)
}

impl ScriptPlanner for PolicyGate {
    type Decision = PostgresDecision;

    fn refresh_definitions(&mut self, now: Timestamp) -> Result<(), String> {
        self.refresh(now).map_err(|error| error.to_string())
    }

    fn split_script(&self, sql: &str) -> Result<Vec<String>, String> {
        let statements =
            writ_postgres::normalize_statements(sql).map_err(|error| error.to_string())?;
        let texts =
            statements.into_iter().map(|it| sql.get(it.range_with_comments).unwrap_or_default());
        Ok(texts.map(|it| it.trim().to_owned()).collect())
    }

    fn preview(&mut self, sql: &str, now: Timestamp) -> StatementPreview<PostgresDecision> {
        let decision = self.decide(sql.as_bytes(), now);
        StatementPreview {
            needs_main_login: needs_main_login(&decision.facts),
            needs_autocommit: needs_autocommit(sql),
            reads_masked: self.reads_masked_columns(&decision),
            decision,
        }
    }

    fn decide_as_if_defined(&self, decision: &PostgresDecision, now: Timestamp) -> Decision {
        let is_new = |function: &str| {
            let name = function.rsplit('.').next().unwrap_or(function);
            self.catalog().functions_named(name).next().is_none()
        };
        let mut facts = StatementFacts::clone(&decision.facts);
        facts.opaque.retain(|reason| match reason {
            OpaqueReason::UnknownRelation(_) | OpaqueReason::UnknownColumn(_) => false,
            OpaqueReason::UntrustedFunction(function) => !is_new(function),
            _ => true,
        });
        if facts.opaque.len() == decision.facts.opaque.len() {
            return Decision::clone(&decision.policy);
        }

        let inputs = &self.evaluator.inputs;
        let context = inputs.authorization().request_context(now);
        let used = self.evaluator.sensitive_columns().used_by_statement(&facts);
        inputs.state().policies.decide(&inputs.subject(), &context, &facts, &used)
    }

    fn digest_definitions(&mut self, sql: &str, now: Timestamp) -> [u8; 32] {
        let decision = self.decide(sql.as_bytes(), now);
        self.dependency_digest(&[&decision]).0
    }

    fn script_impact(&self, decisions: &[&PostgresDecision]) -> Option<Impact> {
        self.impact(decisions)
    }
}
