//! The decision on a statement, as an engine hands it to admission.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use writ_audit::record::DecisionKind;
use writ_audit::{EncodedInputs, EncodedStatement, StatementProfile};
use writ_decision::flows::StatementFlows;
use writ_model::facts::harmless_keys::{HarmlessKeys, KEY_VALUE_BYTES_MAX, KeyValues};
use writ_model::flow::{ColumnFlow, EXPOSURE_RULE};
use writ_model::sqlstate::SqlState;
use writ_model::{Decision, StatementFacts, Verdict};

use crate::disclosure_plan::DisclosurePlan;

/// A version number for every input to a decision except the SQL: epoch, catalog and name
/// resolution. Within one session, the same SQL and the same version give the same decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DecisionVersion(pub u64);

/// A column that a statement accesses, as shown to an approver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TouchedColumn {
    /// The schema's name.
    pub schema: String,
    /// The relation's name.
    pub relation: String,
    /// The column's name.
    pub column: String,
    /// The classification tag. Empty if the column is not sensitive.
    pub tag: String,
    /// True if the statement writes the column.
    pub written: bool,
}

/// The values of harmless keys that the record of a statement keeps, although it omits the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedKeys {
    /// The keys, if the SQL compares one with a literal. The recorded SQL then differs with its literals.
    pub compared_with_literals: Option<HarmlessKeys>,
    /// The positions of the parameters, counted from 0.
    pub parameters: BTreeSet<u32>,
}

impl RecordedKeys {
    /// Returns `None` if there are no `values`.
    #[must_use]
    pub fn new(keys: HarmlessKeys, values: KeyValues) -> Option<Arc<Self>> {
        if values == KeyValues::default() {
            return None;
        }
        let compared_with_literals = (!values.literals.is_empty()).then_some(keys);
        Some(Arc::new(Self { compared_with_literals, parameters: values.parameters }))
    }

    /// Returns true if a key's value, or its literal, is short and does not look like a secret.
    #[must_use]
    pub fn may_keep(value: &[u8]) -> bool {
        value.len() <= KEY_VALUE_BYTES_MAX && !crate::secrets::may_contain_secret(value)
    }
}

/// The part of a decision that is the same for every engine.
#[derive(Debug, Clone, PartialEq)]
pub struct StatementDecision {
    /// The exact SQL that was decided.
    pub text: Box<[u8]>,
    /// The statement facts from SQL analysis.
    pub facts: Arc<StatementFacts>,
    /// Policy's verdict, rules and limits.
    pub policy: Arc<Decision>,
    /// The SQLSTATE of a refusal.
    pub sqlstate: SqlState,
    /// The part of the audit record that is the same for every execution.
    pub profile: EncodedStatement,
    /// The inputs to policy evaluation, or `None` if policy was not evaluated.
    pub inputs: Option<Arc<EncodedInputs>>,
    /// The columns to list in an approval request.
    pub touched_columns: Arc<[TouchedColumn]>,
    /// True if bind values and literals are omitted from the record, because sensitive columns may
    /// be involved.
    pub redact_binds: bool,
    /// The exceptions from `redact_binds`, if there are any.
    pub recorded_keys: Option<Arc<RecordedKeys>>,
    /// True if a strict statement's record may become durable as late as its transaction's commit (E6): a rollback undoes
    /// all its effects, and no rule [demands more](writ_policy::Policies::demands_strict_audit).
    pub may_sync_at_commit: bool,
    /// True if the rows that the statement changes are counted, and checked against policy, before they commit (E11).
    pub is_measured: bool,
    /// The indexed columns whose real values the statement can reveal, if there are any.
    pub disclosure: Option<Arc<DisclosurePlan>>,
    /// What must happen because of the sensitive data that the statement stores, if anything must (E12).
    pub flows: Option<Arc<StatementFlows>>,
}

/// An engine's own decision type, which wraps a [`StatementDecision`].
pub trait EngineDecision: Deref<Target = StatementDecision> {
    /// Returns the statement to send to the server, with its masks applied.
    fn forwarded_text(&self) -> &[u8];
    /// Returns true if the client gets masks in place of some values.
    fn is_masked(&self) -> bool;
}

impl StatementDecision {
    /// The ids of the determining rules, comma-separated.
    #[must_use]
    pub fn joined_rule_ids(&self) -> String {
        self.policy.rules.iter().map(|r| r.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Returns true if policy refuses the statement.
    #[inline]
    #[must_use]
    pub fn is_denied(&self) -> bool {
        matches!(self.policy.verdict, Verdict::Deny(_))
    }

    /// Returns the copies into existing columns because of which the statement is held. Most holds have none.
    #[must_use]
    pub fn exposures(&self) -> &[ColumnFlow] {
        let is_held_for_them = self.policy.rules.iter().any(|rule| rule.as_str() == EXPOSURE_RULE);
        match &self.flows {
            Some(flows) if is_held_for_them => &flows.exposures,
            _ => &[],
        }
    }

    /// Returns the decision to record if `rule` overrides that of policy: a template allows, and a budget denies.
    pub(crate) fn overridden_by(&self, rule: &str, verdict: Verdict) -> Option<Self> {
        let mut policy = Decision { verdict, ..Decision::clone(&self.policy) };
        policy.rules.push(rule.parse().ok()?);
        let profile =
            self.profile.map_profile(|profile| match policy.verdict == self.policy.verdict {
                // The recorded reason may be redacted.
                true => profile.rules.clone_from(&policy.rules),
                false => set_recorded_decision(&policy, profile),
            })?;
        Some(Self { policy: Arc::new(policy), profile, ..self.clone() })
    }
}

/// Writes a decision into a profile whose columns are complete. A statement is recorded as masked only if it
/// read no sensitive column unmasked.
pub fn set_recorded_decision(decision: &Decision, profile: &mut StatementProfile) {
    let mut columns = profile.reads.iter().flat_map(|relation| &relation.columns);
    let reveals = columns.any(|column| column.tag.is_some() && !column.masked);
    (profile.decision, profile.reason) = match &decision.verdict {
        Verdict::Allow if reveals || profile.masked_columns.is_empty() => {
            (DecisionKind::Allow, String::new())
        }
        Verdict::Allow => (DecisionKind::Mask, String::new()),
        Verdict::Hold(terms) => (DecisionKind::Hold, terms.reason.clone()),
        Verdict::Deny(denial) => (DecisionKind::Deny, denial.reason.clone()),
    };
    profile.rules.clone_from(&decision.rules);
}
