//! A gate that decides by a statement's first word.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use writ_audit::record::{DecisionKind, TextValue};
use writ_audit::{EncodedStatement, StatementProfile};
use writ_edge_postgres::Gate;
use writ_edge_postgres::gate::approval_support::{ApprovalSupport, DryRunPlan, parse_row_counts};
use writ_edge_postgres::gate::{
    CatalogFreshness, DdlWatch, LazyAsciiSql, LocalCatalogResult, PostgresDecision, RetainedColumn,
    SessionNames,
};
use writ_edge_postgres::message_redaction::RedactionRules;
use writ_edge_postgres::screen::{ScreeningRules, ValueDetector};
use writ_enforcement::{
    ApprovedTemplate, AuthorizationError, BudgetBalance, Budgets, DecisionVersion,
    LeakBudgetBalance, RemainingBudgets, StatementDecision, TouchedColumn,
};
use writ_model::approval::impact::{Impact, RowCounts};
use writ_model::approval::template::Template;
use writ_model::facts::{CursorUse, SessionEffect, ValueRetention};
use writ_model::sqlstate::{self, SqlState};
use writ_model::{
    BasisDigest, Budget, Catalog, ColumnRef, Decision, Denial, DurationMs, Epoch, HoldTerms,
    Limits, OpaqueReason, RelationUse, StatementFacts, StatementKind, Tag, Timestamp, Verdict,
};
use writ_postgres::StatementHints;

use crate::rig::frames::TYPE_WITH_CODE;

/// A gate that decides by a statement's first word, such as `deny`, `hold`, `mask`, `strict` or
/// `set`. Unknown words are allowed.
pub struct WordGate {
    pub epoch: u64,
    pub names: Arc<SessionNames>,
    pub stamp: u64,
    pub limits: Limits,
    pub remaining: RemainingBudgets,
    pub charged: std::cell::RefCell<Vec<(u64, u64)>>,
    /// The budget for information leaked by rolled-back writes, in bits. `bits` is the amount used.
    pub bits_max: Option<u64>,
    pub bits: std::cell::Cell<u64>,
    pub detect: Secrets,
    /// Refuses every statement without an epoch change, as a change of the catalog or the time can.
    pub refuses_all: bool,
    /// The basis of every decision. If `None`, the basis depends on the epoch.
    pub basis: Option<BasisDigest>,
    /// The statements that take locks before an approved statement runs.
    pub locks: Option<Vec<String>>,
    pub hidden_in_messages: Option<Arc<RedactionRules>>,
    /// The digests of the objects that every statement's names resolve to.
    pub dependencies: Option<BasisDigest>,
    pub behavior: Watched,
}

/// The gate's simulated state for concurrent DDL and masking.
pub struct Watched {
    pub definitions: CatalogFreshness,
    pub has_masked_data: bool,
    pub catalog_read_time: writ_model::DurationMs,
    /// True if row descriptions refer to masked columns.
    pub described: bool,
    /// The dependency digests that apply after the next catalog read.
    pub next_dependencies: Option<BasisDigest>,
    /// The columns that statements use.
    pub touched_columns: Arc<[TouchedColumn]>,
    /// The ID of the deciding rule.
    pub rule: &'static str,
}

/// Adds the settings that a statement sets or reads to `facts`.
fn add_setting_facts(word: &str, shown: &str, facts: &mut StatementFacts) {
    if word == "SET" {
        facts.kinds = [StatementKind::Set].into();
        facts.settings.extend(shown.split(' ').nth(1).map(str::to_owned));
    }
    if shown.contains("current_setting") {
        facts.functions.insert("pg_catalog.current_setting".to_owned());
    }
}

/// Adds the row effects that `word` stands for to `facts`.
fn add_row_facts(word: &str, facts: &mut StatementFacts) {
    if word.starts_with("keep") {
        facts.rows.retention = ValueRetention::Kept;
        facts.kinds = [StatementKind::Insert].into();
    }
    facts.rows.upserts |= word == "offer";
    if word.starts_with("two") {
        facts.statements = 2;
    }
    if word.starts_with("late") {
        facts.functions.insert("public.late".to_owned());
    }

    if word == "end" || word.starts_with("keep") || word.starts_with("read") {
        facts.reads.insert(RelationUse {
            oid: if word == "end" { 1 } else { 20_000 },
            schema: "public".into(),
            name: "t".into(),
            columns: [].into(),
            through_view: false,
        });
    }
}

impl Default for WordGate {
    fn default() -> Self {
        Self {
            epoch: 1,
            names: Arc::default(),
            stamp: 1,
            limits: Limits::default(),
            remaining: RemainingBudgets::default(),
            charged: std::cell::RefCell::default(),
            bits_max: None,
            bits: std::cell::Cell::default(),
            detect: Secrets::default(),
            refuses_all: false,
            basis: None,
            locks: None,
            hidden_in_messages: None,
            dependencies: None,
            behavior: Watched {
                definitions: CatalogFreshness::Known,
                has_masked_data: false,
                catalog_read_time: writ_model::DurationMs(0),
                described: false,
                next_dependencies: None,
                touched_columns: Arc::from([]),
                rule: "word",
            },
        }
    }
}

pub fn verdict(word: &str) -> Verdict {
    match word {
        "deny" | "CALL" | "REVOKE" => {
            Verdict::Deny(Denial { reason: "no".into(), next_step: "ask".into() })
        }
        "hold" | "latehold" | "DROP" => Verdict::Hold(HoldTerms {
            approvers: vec!["dba".parse().expect("group")],
            quorum: 1,
            step_up: false,
            confirm: false,
            expires: DurationMs(300_000),
            reason: "it deletes everything".into(),
            ..HoldTerms::default()
        }),
        _ => Verdict::Allow,
    }
}

pub fn profile(text: &str, epoch: u64) -> EncodedStatement {
    EncodedStatement::from(&StatementProfile {
        text: TextValue::Clear(text.into()),
        kinds: vec![],
        reads: vec![],
        writes: vec![],
        functions: vec![],
        opaque: vec![],
        decision: DecisionKind::Allow,
        rules: vec![],
        reason: String::new(),
        epoch: Epoch(epoch),
        masked_columns: vec![],
        rewritten: false,
    })
}

/// A detector that finds the string `SECRETS`.
#[derive(Default)]
pub struct Secrets(Vec<Tag>);

impl ValueDetector for Secrets {
    fn tags(&self) -> &[Tag] {
        &self.0
    }

    fn find(&self, text: &[u8], each: &mut dyn FnMut(usize, Range<usize>)) {
        const WORD: &[u8] = b"SECRETS";
        let mut at = 0;
        while let Some(rest) = text.get(at..).filter(|rest| rest.len() >= WORD.len()) {
            if rest.starts_with(WORD) {
                each(0, at..at + WORD.len());
            }
            at += 1;
        }
    }
}

/// From this epoch on, the text `unknown …` is allowed.
pub const EPOCH_OF_THE_UNKNOWN: u64 = 77;

impl WordGate {
    fn facts(&self, shown: &str, word: &str) -> StatementFacts {
        let mut facts = StatementFacts {
            extent: writ_model::facts::WriteExtent::Bounded,
            statements: 1,
            ..StatementFacts::default()
        };
        facts.kinds.extend(match word {
            "update" | "remask" | "remake" | "guess" | "UPDATE" => Some(StatementKind::Update),
            "CREATE" => Some(StatementKind::Create),
            "DROP" => Some(StatementKind::Drop),
            "ALTER" => Some(StatementKind::Alter),
            "deallocate" => Some(StatementKind::Prepare),
            "copyin" => Some(StatementKind::CopyIn),
            "begin" | "commit" | "savepoint" => Some(StatementKind::Transaction),
            "characteristics" => Some(StatementKind::Set),
            "explainmask" => Some(StatementKind::Explain),
            "lock" => Some(StatementKind::Lock),
            "declare" | "fetch" | "close" => Some(StatementKind::Cursor),
            _ => Some(StatementKind::Select),
        });

        let last = shown.split(' ').next_back().unwrap_or_default().to_owned();
        facts.cursors.extend(match word {
            "declare" => Some(CursorUse::Declare { name: last, hold: false }),
            "fetch" => Some(CursorUse::Fetch(last)),
            "close" => Some(CursorUse::Close(Some(last))),
            _ => None,
        });

        // `prepare NAME WORD` is decided by its first word, and what it prepares by its last.
        let name = shown.split(' ').nth(1).unwrap_or_default().to_owned();
        match word {
            "prepare" => facts.prepares.extend([name]),
            "execute" => facts.executes.extend([name]),
            "deallocate" => {
                facts.deallocates.insert((name != "all").then_some(name));
            }
            _ => {}
        }

        // What somebody makes later.
        if word == "unknown" && self.epoch < EPOCH_OF_THE_UNKNOWN {
            facts.opaque.insert(OpaqueReason::UnknownRelation("later".into()));
        }

        if matches!(word, "set" | "encode") {
            facts.session.insert(SessionEffect::Names);
        }
        if matches!(word, "define" | "CREATE" | "ALTER") {
            facts.session.insert(SessionEffect::Definitions);
        }
        if matches!(word, "commit" | "rollback") {
            facts.session.insert(SessionEffect::TransactionEnd);
        }
        if word == "rollback" {
            facts.session.insert(SessionEffect::Undo);
        }
        if matches!(word, "end" | "remake" | "uncover") {
            facts.session.insert(SessionEffect::TransactionEnd);
            facts.statements = 2;
        }

        // `CREATE TABLE b …`
        if word == "CREATE" {
            facts.defines.extend(shown.split(' ').nth(2).map(str::to_owned));
        }

        add_setting_facts(word, shown, &mut facts);
        add_row_facts(word, &mut facts);
        facts
    }

    fn build_decision(
        &self,
        text: &[u8],
        mut verdict: Verdict,
        code: SqlState,
    ) -> Arc<PostgresDecision> {
        let shown = String::from_utf8_lossy(text).into_owned();
        let word = shown.split(' ').next().unwrap_or_default().to_owned();
        let facts = self.facts(&shown, &word);
        if !facts.opaque.is_empty() {
            verdict = self::verdict("deny");
        }

        Arc::new(PostgresDecision {
            masking: writ_edge_postgres::gate::MaskingEffect::default(),
            rewritten: word
                .ends_with("mask")
                .then(|| format!("masked by {}", self.epoch).into_bytes().into_boxed_slice()),
            qualified: None,
            screening: shown.contains("screened").then(|| {
                Arc::new(ScreeningRules { masked_tags: [0].into(), ..ScreeningRules::default() })
            }),
            parameters: writ_postgres::ParameterValues::Unknown,
            guesses_per_row: u32::from(matches!(word.as_str(), "guess" | "offer")),
            leaks_after_commit: matches!(word.as_str(), "free" | "offer"),
            row_estimate: None,
            // `guess 40`
            values_tested: shown.rsplit(' ').next().and_then(|last| last.parse().ok()).unwrap_or(1),
            mask_write_backs: Box::default(),
            stop_request: None,
            ascii_sql: LazyAsciiSql::default(),
            common: StatementDecision {
                text: text.into(),
                facts: Arc::new(facts),
                policy: Arc::new(Decision {
                    verdict,
                    rules: vec![self.behavior.rule.parse().expect("rule")],
                    permits: Vec::new(),
                    epoch: Epoch(self.epoch),
                    strict: word.starts_with("strict") || word == "hold",
                    limits: self.limits.clone(),
                }),
                sqlstate: code,
                profile: profile(&shown, self.epoch),
                inputs: None,
                touched_columns: Arc::clone(&self.behavior.touched_columns),
                redact_binds: false,
                recorded_keys: None,
                may_sync_at_commit: word == "strictrows",
                is_measured: false,
                disclosure: None,
                flows: None,
            },
        })
    }
}

impl ApprovalSupport for WordGate {
    fn reads_masked_columns(&self, _: &PostgresDecision) -> bool {
        false
    }
    fn uses_uncommitted_definitions(&self, _: &PostgresDecision) -> bool {
        false
    }
    crate::stubs::approval_stubs!();
}

impl DdlWatch for WordGate {
    fn catalog_freshness(&self, _own: bool) -> CatalogFreshness {
        self.behavior.definitions
    }
    fn is_catalog_outdated(&self) -> bool {
        self.behavior.definitions == CatalogFreshness::Changed
    }
    fn catalog_check_time(&self) -> writ_model::DurationMs {
        self.behavior.catalog_read_time
    }
    fn has_masked_data(&self) -> bool {
        self.behavior.has_masked_data
    }
    fn describes_masked_column(&self, _description: &[u8]) -> bool {
        self.behavior.described
    }
}

impl Gate for WordGate {
    fn refresh(&mut self, _now: Timestamp) -> Result<(), AuthorizationError> {
        self.stamp = self.epoch;
        self.dependencies = self.behavior.next_dependencies.take().or(self.dependencies);
        Ok(())
    }
    fn version(&self) -> DecisionVersion {
        DecisionVersion(self.stamp)
    }
    fn decide(&mut self, text: &[u8], _now: Timestamp) -> Arc<PostgresDecision> {
        let word = String::from_utf8_lossy(text).split(' ').next().unwrap_or_default().to_owned();
        let word = if self.refuses_all { "deny".to_owned() } else { word };
        self.build_decision(text, verdict(&word), sqlstate::REFUSED)
    }
    fn basis(&self, decision: &PostgresDecision, _executes: &[&[u8]]) -> BasisDigest {
        let epoch = u8::try_from(decision.policy.epoch.0).expect("few epochs");
        self.basis.unwrap_or(BasisDigest([epoch; 32]))
    }
    fn dependency_digest(&self, _decisions: &[&PostgresDecision]) -> BasisDigest {
        self.dependencies.unwrap_or(BasisDigest([0; 32]))
    }
    fn locking_statements(&self, _decision: &PostgresDecision) -> Option<Vec<String>> {
        self.locks.clone()
    }
    fn decide_execute(
        &mut self,
        outer: &PostgresDecision,
        prepared: &[Option<Arc<PostgresDecision>>],
        _now: Timestamp,
    ) -> Arc<PostgresDecision> {
        let word = |decision: &Option<Arc<PostgresDecision>>| {
            let text = decision.as_ref().map(|r| String::from_utf8_lossy(&r.text).into_owned());
            text.as_deref().and_then(|t| t.split(' ').next_back()).unwrap_or("deny").to_owned()
        };
        let words: Vec<String> = prepared.iter().map(word).collect();
        let worst = ["deny", "hold"].into_iter().find(|w| words.iter().any(|word| word == w));
        self.build_decision(&outer.text, verdict(worst.unwrap_or_default()), sqlstate::REFUSED)
    }
    fn function_call_text(&self, oid: u32, arguments: u32) -> Option<String> {
        let word = ["unknown", "call", "deny", "hold", "mask", "screened"].get(oid as usize)?;
        (oid > 0).then(|| format!("{word} {arguments}"))
    }
    fn refuse(&mut self, code: SqlState, what: &str, next_step: &str) -> Arc<PostgresDecision> {
        let denial = Denial { reason: what.into(), next_step: next_step.into() };
        self.build_decision(b"", Verdict::Deny(denial), code)
    }
    fn must_redact_rows(&self, _schema: &str, relation: &str) -> bool {
        relation == "masked"
    }
    fn names(&self) -> &Arc<SessionNames> {
        &self.names
    }
    fn set_names(&mut self, names: SessionNames) {
        self.names = Arc::new(names);
    }
    fn find_type_with_code(&self, types: &mut dyn Iterator<Item = u32>) -> Option<String> {
        types.collect::<Vec<_>>().contains(&TYPE_WITH_CODE).then(|| "known_email".to_owned())
    }
    fn is_local_catalog_stale(&self) -> bool {
        false
    }

    fn set_local_catalog(&mut self, read: Option<LocalCatalogResult<'_>>) -> Result<(), String> {
        match read {
            Some(read) if !read.json.starts_with(b"{") => Err("not the catalog".into()),
            _ => Ok(()),
        }
    }
    fn needs_estimate(&self, decision: &PostgresDecision) -> bool {
        decision.text.starts_with(b"expect") && decision.row_estimate.is_none()
    }
    fn decide_with_estimate(
        &mut self,
        text: &[u8],
        rows: Option<u64>,
        _now: Timestamp,
    ) -> Arc<PostgresDecision> {
        let word = if rows.is_some_and(|rows| rows > 100) { "deny" } else { "" };
        let mut decision =
            Arc::into_inner(self.build_decision(text, verdict(word), sqlstate::REFUSED))
                .expect("just made");
        decision.row_estimate = Some(rows);
        Arc::new(decision)
    }
    fn redaction_rules(&self) -> Option<Arc<RedactionRules>> {
        self.hidden_in_messages.clone()
    }
    fn detector(&self) -> Option<&dyn ValueDetector> {
        Some(&self.detect)
    }
    fn counts_usage(&self) -> bool {
        !self.limits.budgets.is_empty()
    }
    fn budgets(&self) -> &impl Budgets {
        self
    }
    crate::stubs::gate_stubs!();
}

impl Budgets for WordGate {
    fn note_program_read(&self, _: &BTreeSet<Tag>, _: Timestamp) -> BTreeSet<Tag> {
        BTreeSet::new()
    }
    fn note_reads_shared(&self, _: &BTreeSet<Tag>) {}
    fn note_created_columns(&self, _: &BTreeSet<ColumnRef>, _: Timestamp) {}

    fn has_read_untrusted_text(&self, _: Timestamp) -> bool {
        false
    }

    fn exhausted_unit(&self, _: &StatementFacts, _: Timestamp) -> Option<&'static str> {
        None
    }
    fn charge_statement(&self, _: &StatementFacts, _: Timestamp) {}
    fn charge_changed(&self, _: u64, _: Timestamp) -> bool {
        true
    }
    fn charge(&self, _now: Timestamp, rows: u64, bytes: u64, _budgets: &[Budget]) {
        self.charged.borrow_mut().push((rows, bytes));
    }
    fn charge_bits(&self, _now: Timestamp, bits: u64) {
        self.bits.set(self.bits.get() + bits);
    }
    fn bits_left(&self, _limits: &Limits, _now: Timestamp) -> Option<LeakBudgetBalance> {
        let principal = "user:dana".parse().expect("id");
        self.bits_max.map(|max| LeakBudgetBalance {
            principal,
            max,
            remaining: max.saturating_sub(self.bits.get()),
        })
    }
    fn remaining(&self, _budgets: &[Budget], _now: Timestamp) -> RemainingBudgets {
        let rows: u64 = self.charged.borrow().iter().map(|(rows, _)| rows).sum();
        let rest = |rest: BudgetBalance| BudgetBalance {
            remaining: rest.remaining.saturating_sub(rows),
            ..rest
        };
        RemainingBudgets { rows: self.remaining.rows.map(rest), ..self.remaining }
    }
}
