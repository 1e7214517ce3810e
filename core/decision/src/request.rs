//! The inputs and the outcome of a decision.

use std::sync::Arc;

use writ_model::sqlstate::{self, SqlState};
use writ_model::{
    Catalog, ColumnMasks, ColumnRef, Decision, Denial, OpaqueReason, StatementFacts, StatementKind,
    Verdict,
};
use writ_policy::session::{PolicyContext, builtin_denial};
use writ_sql::{Analysis, MaskWriteBack, NameContext, Rewrite, convert_to_escape_strings};

use crate::classified_catalog::{ClassifiedCatalog, SensitiveColumns};
use crate::{deployment, labels, mask_computations, observe, undefined_objects, unverified_calls};

/// All inputs of a decision except the SQL (E5).
#[derive(Debug, Clone, Copy)]
pub struct DecisionRequest<'a> {
    /// The principal, policies and request context.
    pub policy: PolicyContext<'a>,
    /// The context in which the statement's names are resolved.
    pub names: &'a NameContext,
    /// The catalog that the statement sees: the shared one, or that of the session's open
    /// transaction.
    pub catalog: &'a Catalog,
    /// The sensitive columns in `catalog`.
    pub sensitive: &'a SensitiveColumns,
    /// The principal's masks. See [`crate::masks_for_principal`].
    pub masks: &'a ColumnMasks,
    /// The committed state of the database, which all sessions share.
    pub shared: ClassifiedCatalog<'a>,
}

/// The outcome of deciding one query.
#[derive(Debug, Clone, PartialEq)]
pub struct DecisionOutcome {
    /// The facts on which policy was evaluated.
    pub facts: StatementFacts,
    /// The decision.
    pub decision: Decision,
    /// The SQLSTATE of a refusal.
    pub sqlstate: SqlState,
    /// The SQL to send instead, with masks or a label added.
    pub rewritten: Option<String>,
    /// The effect of the rewrite on the result.
    pub masking: MaskingEffect,
    /// The SQL to send instead if the only changes make it independent of the session's settings (E9).
    pub qualified: Option<String>,
    /// Values written to masked columns that may be masks which the client read earlier.
    pub mask_write_backs: Vec<MaskWriteBack>,
    /// True if a constraint violation could reveal masked values.
    pub may_leak_via_constraint: bool,
    /// The number of values that the statement tests at once.
    pub guess_count: u32,
    /// True if the rows that the statement changes still count as guesses after they are committed.
    pub leaks_after_commit: bool,
}

/// The effect of a statement's rewrite on its result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MaskingEffect {
    /// True if the statement was rewritten only because it names a relation with masked columns.
    /// Its result is unchanged.
    pub is_precaution: bool,
    /// The masked columns that it filters, joins, groups or aggregates, if there are any.
    pub computed_on: Option<Arc<[ColumnRef]>>,
    /// True if the statement is an EXPLAIN whose estimates were turned off.
    pub costs_disabled: bool,
    /// The screened columns whose values it replaces, if there are any. The edge sets this.
    pub replaces_screened: Option<Arc<Vec<ColumnRef>>>,
}

/// Returns the facts of a statement that cannot be analyzed.
#[must_use]
pub fn opaque_facts(reason: OpaqueReason) -> StatementFacts {
    StatementFacts {
        kinds: [StatementKind::Unknown].into(),
        opaque: [reason].into(),
        ..StatementFacts::default()
    }
}

pub(crate) fn unmaskable_denial() -> Denial {
    Denial {
        reason: "the statement uses masked columns in a way that cannot be masked safely".into(),
        next_step: "leave those columns out, or ask an administrator for unmasked access".into(),
    }
}

impl DecisionRequest<'_> {
    /// Analyzes and decides a query.
    #[must_use]
    pub fn decide(&self, text: &str) -> DecisionOutcome {
        self.decide_analyzed(text, &self.analyze(text), |facts| self.evaluate_policy(facts))
    }

    /// Analyzes a query of this session.
    #[must_use]
    pub fn analyze(&self, text: &str) -> Analysis {
        writ_sql::analyze(text, self.catalog, self.names).for_channel(self.policy.context.channel)
    }

    /// Evaluates policy on a statement's facts.
    #[must_use]
    pub fn evaluate_policy(&self, facts: &StatementFacts) -> Decision {
        self.policy.evaluate(facts, &self.sensitive.used_by_statement(facts))
    }

    /// Applies the session's rules to a policy decision. Returns the result and the SQLSTATE to
    /// report if it is a denial.
    #[must_use]
    pub fn apply_session_rules(
        &self,
        facts: &StatementFacts,
        decision: Decision,
    ) -> (Decision, SqlState) {
        let mut decision = match self.policy.context.deployment() {
            Some(_) => decision,
            None => self.policy.apply_session_rules(
                observe::apply_observe_mode(
                    (&self.policy, self.masks),
                    self.sensitive,
                    facts,
                    decision,
                ),
                facts,
                &self.names.role,
            ),
        };
        let sqlstate =
            undefined_objects::refine_denial_and_get_sqlstate(facts, self.catalog, &mut decision);
        unverified_calls::add_approval_hint(self, facts, &mut decision);
        (decision, sqlstate)
    }

    /// Decides a query that is already analyzed. `answer` replaces policy evaluation, so that the
    /// caller can return a cached result of [`DecisionRequest::evaluate_policy`].
    #[must_use]
    pub fn decide_analyzed(
        &self,
        text: &str,
        analysis: &Analysis,
        answer: impl FnOnce(&StatementFacts) -> Decision,
    ) -> DecisionOutcome {
        let Some(terms) = self.policy.context.deployment() else {
            return self.rewrite_and_evaluate_policy(text, analysis, answer);
        };
        // Names are not qualified, because the analysis cannot follow everything that a migration does.
        let facts = analysis.facts().clone();
        let (decision, sqlstate) = self.apply_session_rules(
            &facts,
            deployment::apply_deployment_guard(self, terms, (text, &facts), answer(&facts)),
        );
        let rewritten = self
            .label_application_name_in_sql(analysis, None)
            .ok()
            .flatten()
            .filter(|_| labels::needs_only_label_rewrite(&facts));
        DecisionOutcome { rewritten, ..DecisionOutcome::new(facts, decision, sqlstate) }
    }

    fn rewrite_and_evaluate_policy(
        &self,
        text: &str,
        analysis: &Analysis,
        answer: impl FnOnce(&StatementFacts) -> Decision,
    ) -> DecisionOutcome {
        let (catalog, masks) = (self.catalog, self.masks);
        let mut facts = analysis.facts().clone();
        facts.opaque.extend(analysis.stored_code_reasons());
        facts.opaque.extend(analysis.mask_oracle_reasons(catalog, masks));
        facts.opaque.extend(self.unmasking_rename_reason(&facts));
        unverified_calls::make_opaque_reasons_approvable(self, text, &mut facts);
        let rewrite = analysis.rewrite_with_findings(catalog, self.names, masks);
        let mut masking = MaskingEffect::default();
        let (rewritten, mask_write_backs) = match rewrite {
            Ok(found) => {
                facts.opaque.extend(found.masked_definitions);
                (masking.is_precaution, masking.costs_disabled) =
                    (found.is_precaution, found.costs_disabled);
                if let Some(wrong) =
                    mask_computations::first_forbidden_column(&found.mask_computations, masks)
                {
                    return mask_computations::computation_denial(self, facts, wrong);
                }
                let columns = found.mask_computations.into_iter().map(|it| it.column);
                masking.computed_on =
                    Some(columns.collect::<Arc<[_]>>()).filter(|it| !it.is_empty());
                match found.rewrite {
                    Rewrite::Unchanged => (None, Vec::new()),
                    Rewrite::Text(text) => (Some(text), found.write_backs),
                }
            }
            Err(reason) => {
                facts.opaque.insert(reason);
                let (mut decision, sqlstate) = self.apply_session_rules(&facts, answer(&facts));
                // A statement whose data cannot be masked is denied even if policy allows opaque
                // statements (E3).
                if !matches!(decision.verdict, Verdict::Deny(_)) {
                    decision.verdict = Verdict::Deny(unmaskable_denial());
                }
                return DecisionOutcome::new(facts, decision, sqlstate);
            }
        };
        let rewritten = match self.label_application_name_in_sql(analysis, rewritten) {
            Ok(rewritten) => rewritten,
            Err(denial) => {
                let decision =
                    builtin_denial(labels::LABEL_RULE, denial, self.policy.subject.epoch);
                return DecisionOutcome::new(facts, decision, sqlstate::REFUSED);
            }
        };
        let (decision, sqlstate) = self.apply_session_rules(&facts, answer(&facts));
        let (rewritten, qualified) = self.sql_to_send(text, analysis, rewritten);
        DecisionOutcome {
            may_leak_via_constraint: !analysis.probed_constraints(catalog, masks).is_empty(),
            guess_count: analysis.probed_value_count(catalog, masks).unwrap_or(1),
            leaks_after_commit: analysis.leaks_masked_keys(catalog, masks),
            facts,
            decision,
            sqlstate,
            rewritten,
            masking,
            qualified,
            mask_write_backs,
        }
    }

    /// Returns the rewritten SQL, or else the qualified SQL, in a form that no session setting affects (E9).
    fn sql_to_send(
        &self,
        text: &str,
        analysis: &Analysis,
        rewritten: Option<String>,
    ) -> (Option<String>, Option<String>) {
        // With the setting off, a statement with a backslash is opaque and was not read.
        let escaped = |sql: &str| {
            convert_to_escape_strings(sql).filter(|_| self.names.standard_conforming_strings)
        };
        let rewritten = rewritten.map(|sql| escaped(&sql).unwrap_or(sql));
        let qualified = rewritten.is_none().then(|| {
            let qualified = analysis.qualified_sql(text);
            escaped(qualified.as_deref().unwrap_or(text)).or(qualified)
        });
        (rewritten, qualified.flatten())
    }
}

impl DecisionOutcome {
    /// Returns true if the statement was rewritten to read masks in place of values.
    #[must_use]
    pub fn reads_masked_values(&self) -> bool {
        self.rewritten.is_some()
            && !self.masking.is_precaution
            && !labels::needs_only_label_rewrite(&self.facts)
    }

    /// Creates the outcome for a query that is either forwarded unchanged or not at all.
    #[must_use]
    pub fn new(facts: StatementFacts, decision: Decision, sqlstate: SqlState) -> Self {
        Self {
            facts,
            decision,
            sqlstate,
            rewritten: None,
            masking: MaskingEffect::default(),
            qualified: None,
            mask_write_backs: Vec::new(),
            may_leak_via_constraint: false,
            guess_count: 1,
            leaks_after_commit: false,
        }
    }
}
