//! The model's gate. It decides each statement of a query as [`WordGate`] does, and remembers its
//! latest verdicts.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use writ_audit::EncodedStatement;
use writ_edge_postgres::gate::approval_support::{ApprovalSupport, DryRunPlan, parse_row_counts};
use writ_edge_postgres::gate::{
    CatalogFreshness, DdlWatch, LocalCatalogResult, PostgresDecision, RetainedColumn, SessionNames,
};
use writ_edge_postgres::screen::ValueDetector;
use writ_edge_postgres::{Gate, message_redaction};
use writ_enforcement::{
    ApprovedTemplate, AuthorizationError, Budgets, DecisionVersion, StatementDecision,
};
use writ_model::approval::impact::{Impact, RowCounts};
use writ_model::approval::template::Template;
use writ_model::facts::SessionEffect;
use writ_model::sqlstate::SqlState;
use writ_model::{BasisDigest, Catalog, Decision, DurationMs, StatementFacts, Timestamp, Verdict};
use writ_postgres::StatementHints;

use crate::rig::{WordGate, profile, verdict};

/// The latest verdict for a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Said {
    Allow,
    Hold,
    Deny,
}

impl Said {
    fn of(verdict: &Verdict) -> Self {
        match verdict {
            Verdict::Deny(_) => Self::Deny,
            Verdict::Hold(_) => Self::Hold,
            _ => Self::Allow,
        }
    }
}

#[derive(Default)]
pub struct FuzzGate {
    pub words: WordGate,
    /// The index into `MOODS` that decides `moody` statements. It models a verdict that changes
    /// with the catalog or the time.
    pub verdict_index: usize,
    seen_verdict_index: usize,
    /// The number of changes to the decision inputs. It keeps a `DecisionVersion` from repeating
    /// when a mood does.
    changes: u64,
    pub is_revoked: bool,
    pub verdicts: HashMap<Vec<u8>, Said>,
    /// Queries that at least one decision did not deny. They may be prepared, because each Bind is
    /// decided again.
    pub preparable: HashSet<Vec<u8>>,
    /// For each query, true if its record must be durable before it is forwarded.
    pub strict: HashMap<Vec<u8>, bool>,
    pub profiles: Vec<(EncodedStatement, Vec<u8>)>,
    /// Maps the SQL that may be sent upstream to the original SQL that was decided.
    pub originals: HashMap<Vec<u8>, Vec<u8>>,
}

/// Normalizes SQL to its ASCII-escaped form, because the session may escape what it sends upstream.
pub fn ascii_escaped(text: &[u8]) -> Vec<u8> {
    let written = std::str::from_utf8(text).ok().and_then(writ_postgres::to_ascii_sql);
    written.map_or_else(|| text.to_vec(), String::into_bytes)
}

/// The statement that locks the relations of an approved statement.
pub const LOCKS: &str = "select locks";

pub const MOODS: [&str; 3] = ["select", "deny", "hold"];

impl FuzzGate {
    fn verdict_of(&self, part: &str) -> Verdict {
        match part.split(' ').next().unwrap_or_default() {
            "moody" => verdict(MOODS[self.seen_verdict_index]),
            word => verdict(word),
        }
    }

    /// Decides a multi-statement query. Merges the statements' facts and takes the strictest
    /// verdict.
    fn decide_multi_statement(&mut self, text: &[u8], now: Timestamp) -> Arc<PostgresDecision> {
        let shown = String::from_utf8_lossy(text).into_owned();
        let whole = Arc::into_inner(self.words.decide(text, now)).expect("just made");
        let mut facts = (*whole.facts).clone();
        let mut policy = (*whole.policy).clone();
        let mut rewritten = Vec::new();
        let mut is_rewritten = false;
        facts.statements = 0;

        for part in shown.split(';') {
            let decision = self.words.decide(part.as_bytes(), now);
            let more = &decision.facts;
            facts.statements += more.statements;
            facts.kinds.extend(more.kinds.iter().copied());
            facts.session.extend(more.session.iter().cloned());
            facts.cursors.extend(more.cursors.iter().cloned());
            facts.prepares.extend(more.prepares.iter().cloned());
            facts.executes.extend(more.executes.iter().cloned());
            facts.deallocates.extend(more.deallocates.iter().cloned());
            facts.opaque.extend(more.opaque.iter().cloned());
            if matches!(part.split(' ').next(), Some("commit" | "rollback")) {
                facts.session.insert(SessionEffect::TransactionEnd);
            }

            policy.strict |= decision.policy.strict;
            let part_verdict = match &decision.policy.verdict {
                Verdict::Allow => self.verdict_of(part),
                other => other.clone(),
            };
            if Said::of(&part_verdict) as u8 > Said::of(&policy.verdict) as u8 {
                policy.verdict = part_verdict;
            }

            is_rewritten |= decision.rewritten.is_some();
            let id = part.split(' ').nth(1).unwrap_or_default();
            let masked = format!("masked {id} {}", self.words.epoch);
            rewritten.push(if decision.rewritten.is_some() { masked } else { part.to_owned() });
        }

        if facts.statements > 1 && facts.session.contains(&SessionEffect::TransactionEnd) {
            // Whether such a text uses names, the session asks, and the reference does not know: here none does.
            facts.kinds.retain(|kind| !kind.is_modifying());
        }
        policy.strict |= matches!(policy.verdict, Verdict::Hold(_));

        let rewritten = is_rewritten.then(|| rewritten.join(";").into_bytes().into());
        let facts = Arc::new(facts);
        let policy = Arc::new(policy);
        self.record_decision(PostgresDecision {
            common: StatementDecision { facts, policy, ..whole.common },
            rewritten,
            ..whole
        })
    }

    fn record_decision(&mut self, mut decision: PostgresDecision) -> Arc<PostgresDecision> {
        let text = decision.text.to_vec();
        let epoch = decision.policy.epoch.0;
        decision.profile = profile(&String::from_utf8_lossy(&text), epoch);
        if !self.profiles.iter().any(|(known, _)| *known == decision.profile) {
            self.profiles.push((decision.profile.clone(), text.clone()));
        }
        self.originals.insert(ascii_escaped(decision.sql_to_send()), text.clone());
        if Said::of(&decision.policy.verdict) != Said::Deny {
            self.preparable.insert(text.clone());
        }
        self.verdicts.insert(text.clone(), Said::of(&decision.policy.verdict));
        self.strict.insert(text, decision.policy.strict);
        Arc::new(decision)
    }
}

impl ApprovalSupport for FuzzGate {
    fn reads_masked_columns(&self, _: &PostgresDecision) -> bool {
        false
    }
    fn uses_uncommitted_definitions(&self, _: &PostgresDecision) -> bool {
        false
    }
    crate::stubs::approval_stubs!();
}

impl DdlWatch for FuzzGate {
    fn catalog_freshness(&self, _own: bool) -> CatalogFreshness {
        CatalogFreshness::Known
    }
    fn is_catalog_outdated(&self) -> bool {
        false
    }
    fn catalog_check_time(&self) -> DurationMs {
        DurationMs(0)
    }
    fn has_masked_data(&self) -> bool {
        false
    }
    fn describes_masked_column(&self, _description: &[u8]) -> bool {
        false
    }
}

impl Gate for FuzzGate {
    fn refresh(&mut self, now: Timestamp) -> Result<(), AuthorizationError> {
        if self.is_revoked {
            return Err(AuthorizationError::Denied("the principal is gone".to_owned()));
        }
        let before = (self.words.version(), self.seen_verdict_index);
        self.seen_verdict_index = self.verdict_index;
        self.words.refresh(now)?;
        self.changes += u64::from(before != (self.words.version(), self.seen_verdict_index));
        Ok(())
    }
    fn version(&self) -> DecisionVersion {
        DecisionVersion(1 + self.changes)
    }
    fn decide(&mut self, text: &[u8], now: Timestamp) -> Arc<PostgresDecision> {
        self.decide_multi_statement(text, now)
    }
    fn locking_statements(&self, _decision: &PostgresDecision) -> Option<Vec<String>> {
        Some(vec![LOCKS.to_owned()])
    }
    fn decide_execute(
        &mut self,
        outer: &PostgresDecision,
        prepared: &[Option<Arc<PostgresDecision>>],
        now: Timestamp,
    ) -> Arc<PostgresDecision> {
        let decision = self.words.decide_execute(outer, prepared, now);
        let mut decision = Arc::into_inner(decision).expect("just made");
        // If the outer statement is held or refused, that verdict applies whatever it executes.
        if !matches!(outer.policy.verdict, Verdict::Allow) {
            decision.policy = Arc::clone(&outer.policy);
        }
        decision.facts = Arc::clone(&outer.facts);
        self.record_decision(decision)
    }
    fn function_call_text(&self, oid: u32, arguments: u32) -> Option<String> {
        self.words.function_call_text(oid, arguments)
    }
    fn refuse(&mut self, code: SqlState, what: &str, next_step: &str) -> Arc<PostgresDecision> {
        self.words.refuse(code, what, next_step)
    }
    fn must_redact_rows(&self, schema: &str, relation: &str) -> bool {
        self.words.must_redact_rows(schema, relation)
    }
    fn names(&self) -> &Arc<SessionNames> {
        self.words.names()
    }
    fn set_names(&mut self, names: SessionNames) {
        self.words.set_names(names);
    }
    fn find_type_with_code(&self, types: &mut dyn Iterator<Item = u32>) -> Option<String> {
        self.words.find_type_with_code(types)
    }
    fn is_local_catalog_stale(&self) -> bool {
        self.words.is_local_catalog_stale()
    }
    fn set_local_catalog(&mut self, read: Option<LocalCatalogResult<'_>>) -> Result<(), String> {
        self.words.set_local_catalog(read)
    }
    fn needs_estimate(&self, decision: &PostgresDecision) -> bool {
        self.words.needs_estimate(decision)
    }
    fn decide_with_estimate(
        &mut self,
        text: &[u8],
        rows: Option<u64>,
        now: Timestamp,
    ) -> Arc<PostgresDecision> {
        let decision = self.words.decide_with_estimate(text, rows, now);
        self.record_decision(Arc::into_inner(decision).expect("just made"))
    }
    fn detector(&self) -> Option<&dyn ValueDetector> {
        self.words.detector()
    }
    fn counts_usage(&self) -> bool {
        self.words.counts_usage()
    }
    fn budgets(&self) -> &impl Budgets {
        &self.words
    }
    fn basis(&self, decision: &PostgresDecision, _executes: &[&[u8]]) -> BasisDigest {
        let mut digest = [0; 32];
        let epoch = decision.policy.epoch.0.to_be_bytes();
        digest.iter_mut().zip(epoch).for_each(|(to, from)| *to = from);
        BasisDigest(digest)
    }
    fn dependency_digest(&self, _decisions: &[&PostgresDecision]) -> BasisDigest {
        BasisDigest([0; 32])
    }
    fn redaction_rules(&self) -> Option<Arc<message_redaction::RedactionRules>> {
        None
    }
    crate::stubs::gate_stubs!();
}
