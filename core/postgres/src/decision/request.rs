//! The inputs and the outcome of a decision.

use std::sync::Arc;

use writ_decision::flows::{FlowContext, SessionFlowState, StatementFlows, hold_exposures};
use writ_decision::mask_refusals::{refuse_unmaskable, suggest_access_request};
use writ_decision::opaque::OPAQUE_DENIAL_RULE;
use writ_decision::rare_sql::{self, RARE_SQL_RULE, REWRITE_CHECK_RULE};
use writ_decision::{ClassifiedCatalog, SensitiveColumns, observe, wrong_analysis};
use writ_model::approval::deployment::DeploymentTerms;
use writ_model::sqlstate::{self, SqlState};
use writ_model::{
    Catalog, ColumnMasks, ColumnRef, Decision, Denial, OpaqueReason, StatementFacts, Verdict,
};
use writ_policy::session::{PolicyContext, builtin_denial};

use super::refusals::{SEPARATE_STATEMENTS_RULE, deny_unless_denied, separate_statements_denial};
use super::{
    deployment, labels, mask_computations, row_images, safe_views, undefined_objects,
    unverified_calls,
};
use crate::{
    Analysis, HashParameter, MaskWriteBack, NameContext, RareSql, Rewrite, RewriteFault,
    convert_to_escape_strings,
};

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
    /// The principal's masks. See [`super::masks_for_principal`].
    pub masks: &'a ColumnMasks,
    /// The committed state of the database, which all sessions share.
    pub shared: ClassifiedCatalog<'a>,
    /// What the session's earlier statements mean for flows of sensitive data.
    pub session: &'a SessionFlowState,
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
    /// What must happen because of the sensitive data that the statement stores, if anything must (E12).
    pub flows: Option<Arc<StatementFlows>>,
}

/// The effect of a statement's rewrite on its result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MaskingEffect {
    /// True if the statement was rewritten only because it names a relation with masked columns.
    /// Its result is unchanged.
    pub is_precaution: bool,
    /// The masked columns that it filters, joins, groups or aggregates, if there are any.
    pub computed_on: Option<Arc<[ColumnRef]>>,
    /// The parameters that are compared with hashed columns, if there are any.
    pub hash_parameters: Option<Arc<Vec<HashParameter>>>,
    /// What it does with the columns whose mask is 0, if it returns or assigns any.
    pub zero_masks: Option<Arc<crate::ZeroMaskUses>>,
    /// The temporary tables after the statement, if it changes them.
    pub temporary_copies: Option<crate::TemporaryCopies>,
    /// True if the statement is an EXPLAIN whose estimates were turned off.
    pub costs_disabled: bool,
    /// True if the statement defines an object over masked columns.
    pub defines_over_masks: bool,
    /// True if the server reads a masked column for the statement, so that a message of the server could quote its value.
    pub reads_real_values: bool,
    /// The number of values that `Match` filters try in each execution. Each is a guess at a masked value.
    pub matched_values: u64,
    /// The screened columns whose values it replaces, if there are any. The edge sets this.
    pub replaces_screened: Option<Arc<Vec<ColumnRef>>>,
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
        crate::analyze(text, self.catalog, self.names).for_channel(self.policy.context.channel)
    }

    /// Evaluates policy on a statement's facts.
    #[must_use]
    pub fn evaluate_policy(&self, facts: &StatementFacts) -> Decision {
        self.policy.evaluate(facts, &self.sensitive.used_by_statement(facts))
    }

    /// Adjusts policy's `decision` on a query for the rules that apply on top of policy: observe
    /// mode, the session's limits, and statements that must not share a query string.
    ///
    /// Returns the final decision, and the SQLSTATE to report if it is a denial.
    #[must_use]
    pub fn apply_session_rules(
        &self,
        facts: &StatementFacts,
        mut decision: Decision,
    ) -> (Decision, SqlState) {
        // Observe mode can let a statement run that policy would stop. The session's limits, such
        // as being read-only, can deny one. Neither applies to a deployment, which is an approved
        // migration.
        let is_deployment = self.policy.context.deployment().is_some();
        if !is_deployment {
            decision = observe::apply_observe_mode(
                &self.policy,
                self.masks,
                self.sensitive,
                facts,
                decision,
            );
            decision = self.policy.apply_session_rules(decision, facts, &self.names.role);
        }

        // The rows that a write changes must be counted before they commit (E11). A COMMIT in the
        // same query string would leave no chance to do so.
        let may_commit_unmeasured = decision.verdict == Verdict::Allow
            && facts.mixes_transaction_control()
            && self.policy.measures_changes(facts, &decision.limits);
        // An EXECUTE that changes the session can change what the other statements mean.
        let may_change_meaning = facts.mixes_execute_with_session_change() && !is_deployment;

        // In both cases, the client must send the statements separately.
        if may_commit_unmeasured || may_change_meaning {
            let denial = separate_statements_denial();
            decision = builtin_denial(SEPARATE_STATEMENTS_RULE, denial, decision.epoch);
        }

        if let Some(denial) = safe_views::find_denial(self, facts) {
            decision = builtin_denial(safe_views::SAFE_VIEW_RULE, denial, decision.epoch);
        }

        if !is_deployment
            && let Some(denial) = row_images::find_denial(facts, self.catalog, self.names)
        {
            decision = builtin_denial(row_images::ROW_IMAGES_RULE, denial, decision.epoch);
            return (decision, sqlstate::REFUSED);
        }

        // These two steps only improve the report of a denial.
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
        let mut outcome = match self.policy.context.deployment() {
            Some(terms) => self.decide_in_deployment(terms, text, analysis, answer),
            None => self.decide_by_policy(text, analysis, answer),
        };
        self.follow_tags(&analysis.text, &mut outcome, &[]);
        outcome
    }

    /// Adds the flows of sensitive data in `text` to the outcome, and holds it if it exposes any (E12). `executed` has the
    /// flows of the prepared statements that it runs.
    pub fn follow_tags(
        &self,
        text: &str,
        outcome: &mut DecisionOutcome,
        executed: &[&StatementFlows],
    ) {
        if matches!(outcome.decision.verdict, Verdict::Deny(_)) {
            return;
        }

        // A deployment's statements are not rewritten.
        let no_masks = ColumnMasks::default();
        let is_deployment = self.policy.context.deployment().is_some();
        let context = FlowContext {
            facts: &outcome.facts,
            catalog: self.catalog,
            committed: self.shared.catalog,
            sensitive: self.sensitive,
            known: self.shared.known,
            masks: if is_deployment { &no_masks } else { self.masks },
            session: self.session,
            delegated: self.policy.context.delegated.as_deref(),
        };

        let mut flows = super::flows::trace_flows(text, self.names, context);
        for prepared in executed {
            flows.get_or_insert_default().add(prepared);
        }
        if let Some(flows) = flows {
            hold_exposures(&self.policy, &flows, &mut outcome.decision);
            outcome.flows = Some(Arc::new(flows));
        }
    }

    fn decide_in_deployment(
        &self,
        terms: &DeploymentTerms,
        text: &str,
        analysis: &Analysis,
        answer: impl FnOnce(&StatementFacts) -> Decision,
    ) -> DecisionOutcome {
        // Names are not qualified, because the analysis cannot follow everything that a migration does.
        let facts = analysis.facts().clone();
        let (decision, sqlstate) = self.apply_session_rules(
            &facts,
            deployment::apply_deployment_guard(self, terms, text, &facts, answer(&facts)),
        );
        let rewritten = match self.label_application_name_in_sql(analysis, None) {
            Ok(Some(sql)) if labels::needs_only_label_rewrite(&facts) => Some(sql),
            _ => None,
        };

        // The server must get the SQL that was analyzed (E1).
        let qualified = analysis.is_replaced.then(|| analysis.text.clone());
        DecisionOutcome { rewritten, qualified, ..DecisionOutcome::new(facts, decision, sqlstate) }
    }

    /// Decides a query that is not part of a deployment, and prepares the SQL to send if it may
    /// run.
    ///
    /// `analysis` describes the SQL in `text`. `evaluate_policy` returns policy's decision on those
    /// facts, possibly from a cache.
    fn decide_by_policy(
        &self,
        text: &str,
        analysis: &Analysis,
        evaluate_policy: impl FnOnce(&StatementFacts) -> Decision,
    ) -> DecisionOutcome {
        // If one statement can change what a later one means, as DDL can, the facts of the later
        // one are unreliable. The statements must then be sent separately (E11).
        if analysis.needs_splitting() {
            let facts = analysis.facts();
            let denial = separate_statements_denial();
            let epoch = self.policy.subject.epoch;
            let refusal = builtin_denial(SEPARATE_STATEMENTS_RULE, denial, epoch);
            let (decision, sqlstate) = self.apply_session_rules(facts, refusal);
            return DecisionOutcome::new(facts.clone(), decision, sqlstate);
        }

        let mut outcome = self.rewrite_and_evaluate_policy(text, analysis, evaluate_policy);

        // Some principals may not use rare constructs, whatever policy allows.
        if self.refuses_rare_sql() {
            outcome.refuse_rare_sql(analysis);
        }
        if matches!(outcome.decision.verdict, Verdict::Deny(_)) {
            return outcome;
        }

        // The query may run, now or after an approval. Limit any `lock_timeout` that it sets, and
        // verify the SQL that the server will receive. Either step can still refuse the query.
        self.cap_lock_timeout(text, &mut outcome);
        self.check_sql_to_send(text, analysis, &mut outcome);

        // An error while changing a row can quote the real values of its masked columns, so the
        // caller must know that the server reads them.
        if analysis.changes_masked_rows(self.catalog, self.masks) {
            outcome.masking.reads_real_values = true;
        }
        outcome
    }

    fn refuses_rare_sql(&self) -> bool {
        rare_sql::restricts_principal(&self.policy, self.masks.masks_non_system_column())
    }

    /// Keeps the statement from raising `lock_timeout` above the session's limit, by replacing the
    /// SQL in `outcome`. Refuses the statement if its SQL cannot be changed.
    fn cap_lock_timeout(&self, text: &str, outcome: &mut DecisionOutcome) {
        let may_set_timeout = outcome.facts.settings.contains(crate::LOCK_TIMEOUT)
            || outcome.facts.functions.contains("pg_catalog.set_config");
        if !may_set_timeout {
            return;
        }

        let PolicyContext { policies, subject, context, .. } = self.policy;
        let Some(limit) = policies.session_terms(&subject, context).lock_timeout else { return };

        // The server receives the SQL that was rewritten for masks, or else the SQL with schema
        // names added, or else `text`. The cap is applied to that version, and stored in its place.
        let sql_override = if outcome.rewritten.is_some() {
            &mut outcome.rewritten
        } else {
            &mut outcome.qualified
        };
        let sql = sql_override.as_deref().unwrap_or(text);

        match crate::cap_lock_timeout(sql, limit) {
            // The SQL sets no timeout above the limit.
            Ok(None) => {}
            Ok(Some(capped_sql)) => {
                // A backslash in a plain string depends on `standard_conforming_strings`.
                // Converting such strings to `E'…'` makes the SQL independent of that setting.
                let escaped_sql = convert_to_escape_strings(&capped_sql);
                *sql_override = Some(escaped_sql.unwrap_or(capped_sql));
            }
            Err(why) => {
                let reason =
                    format!("Writ cannot limit this change of lock_timeout: {}", why.detail());
                let denial = Denial { reason, next_step: "use SET lock_timeout".into() };
                outcome.refuse(RARE_SQL_RULE, denial);
            }
        }
    }

    /// Analyzes the SQL that the server would get, and refuses the statement if that is not what was decided (E11).
    fn check_sql_to_send(&self, text: &str, analysis: &Analysis, outcome: &mut DecisionOutcome) {
        wrong_analysis::drop_rewrite_in_test_build(text, &mut outcome.rewritten);
        let sql = match outcome.rewritten.as_deref().or(outcome.qualified.as_deref()) {
            Some(changed) => changed,
            None if analysis.names_masked_relation(self.catalog, self.masks) => text,
            None => return,
        };

        // A definition over masked columns keeps its references. Policy has decided on it.
        let no_masks = ColumnMasks::default();
        let masks = if outcome.masking.defines_over_masks { &no_masks } else { self.masks };
        match analysis.check_rewrite(sql, self.catalog, self.names, masks) {
            Ok(checked) => outcome.masking.reads_real_values = checked.reads_real_values,
            Err(RewriteFault::Mismatch(fault)) => {
                outcome.refuse(REWRITE_CHECK_RULE, rare_sql::rewrite_check_denial(&fault));
            }
            Err(RewriteFault::TooLarge(limit)) => {
                let reason = format!("the rewritten statement exceeds a limit: {limit}");
                let denial = Denial { reason, next_step: "make the statement smaller".into() };
                outcome.refuse(RARE_SQL_RULE, denial);
            }
        }
    }

    /// Rewrites a query so that it reads masks in place of the principal's masked columns, and then
    /// asks policy about it. Returns the decision together with the SQL to send.
    ///
    /// A query that cannot be masked or labeled is refused early. `evaluate_policy` returns
    /// policy's decision on the query's facts, possibly from a cache.
    fn rewrite_and_evaluate_policy(
        &self,
        text: &str,
        analysis: &Analysis,
        evaluate_policy: impl FnOnce(&StatementFacts) -> Decision,
    ) -> DecisionOutcome {
        let catalog = self.catalog;
        let masks = self.masks;
        let mut facts = self.facts_for_principal(text, analysis);

        // The rewrite comes first, because it adds to `facts.opaque`, the reasons why the query is
        // not known to be safe. Policy must see those, such as a definition over masked columns.
        let rewrite_result = match analysis.rewrite_with_findings(catalog, self.names, masks) {
            Ok(rewrite_result) => rewrite_result,
            Err(reason) => {
                facts.opaque.insert(reason);
                return self.refuse_unmaskable(analysis, facts, evaluate_policy);
            }
        };
        let masking = self.masking_effect_of(&rewrite_result);
        facts.opaque.extend(rewrite_result.masked_definitions);

        // Filtering, joining, grouping or aggregating on masks gives a different answer than the
        // real values would, so it needs its own permission.
        let computations = rewrite_result.mask_uses.computations;
        if let Some((column, misuse)) =
            mask_computations::first_forbidden_column(&computations, masks)
        {
            return mask_computations::computation_denial(self, analysis, facts, column, misuse);
        }

        // A write-back is an assigned value that may be a mask which the client read earlier.
        let (masked_sql, mask_write_backs) = match rewrite_result.rewrite {
            Rewrite::Unchanged => (None, Vec::new()),
            Rewrite::Text(sql) => (Some(sql), rewrite_result.write_backs),
        };

        // If the query sets `application_name`, the session's label is added to the new value.
        let labeled_sql = match self.label_application_name_in_sql(analysis, masked_sql) {
            Ok(sql) => sql,
            Err(denial) => {
                let epoch = self.policy.subject.epoch;
                let decision = builtin_denial(labels::LABEL_RULE, denial, epoch);
                return DecisionOutcome::new(facts, decision, sqlstate::REFUSED);
            }
        };

        // Policy decides, and the session's own rules can then adjust its decision.
        let policy_decision = evaluate_policy(&facts);
        let (decision, sqlstate) = self.apply_session_rules(&facts, policy_decision);
        // At most one of these replaces `text`. `qualified` is for SQL that changed only to become
        // independent of the session's settings.
        let (rewritten, qualified) = self.sql_to_send(text, analysis, labeled_sql);
        DecisionOutcome {
            // A constraint violation can confirm a guess of a masked value.
            may_leak_via_constraint: !analysis.probed_constraints(catalog, masks).is_empty(),
            guess_count: analysis.guessed_row_count(),
            leaks_after_commit: analysis.leaks_masked_keys(catalog, masks),
            facts,
            decision,
            sqlstate,
            rewritten,
            masking,
            qualified,
            mask_write_backs,
            flows: None,
        }
    }

    /// Summarizes how a rewrite affects the query's result.
    fn masking_effect_of(&self, findings: &crate::RewriteOutcome) -> MaskingEffect {
        let computations = findings.mask_uses.computations.iter();
        let computed_columns: Arc<[_]> =
            computations.map(|computation| computation.column.clone()).collect();

        let mut hash_parameters = findings.mask_uses.hash_parameters.clone();
        hash_parameters.retain(|parameter| !self.masks.may_compute_on_mask(&parameter.column));

        let mut assigned = findings.assigned_numbers.clone();
        assigned.retain(|number| !self.masks.may_compute_on_mask(&number.column));
        let returned = findings.mask_uses.returned_zeros.clone();
        let zero_masks = crate::ZeroMaskUses { returned, assigned };
        let uses_zero_masks = zero_masks != crate::ZeroMaskUses::default();

        MaskingEffect {
            zero_masks: uses_zero_masks.then(|| Arc::new(zero_masks)),
            hash_parameters: (!hash_parameters.is_empty()).then(|| Arc::new(hash_parameters)),
            temporary_copies: findings.mask_uses.temporary_copies.clone(),
            defines_over_masks: !findings.masked_definitions.is_empty(),
            is_precaution: findings.is_precaution,
            costs_disabled: findings.costs_disabled,
            matched_values: findings.matched_values as u64,
            computed_on: if computed_columns.is_empty() { None } else { Some(computed_columns) },
            ..MaskingEffect::default()
        }
    }

    /// Returns the facts of the analysis, together with those that depend on the principal and its
    /// masks.
    fn facts_for_principal(&self, text: &str, analysis: &Analysis) -> StatementFacts {
        let catalog = self.catalog;
        let masks = self.masks;
        let mut facts = analysis.facts().clone();
        wrong_analysis::falsify_in_test_build(&mut facts);

        facts.rows.probes_index_order =
            crate::probes_index_order(catalog, self.names, masks, &facts);
        facts.opaque.extend(analysis.stored_code_reasons());
        facts.opaque.extend(analysis.mask_oracle_reasons(catalog, masks));
        facts.opaque.extend(self.unmasking_rename_reason(&facts));
        facts.opaque.extend(safe_views::refresh_reason(self, &facts));
        if self.refuses_rare_sql() {
            facts.opaque.extend(analysis.rare_sql().filter_map(RareSql::approvable_reason));
        }
        unverified_calls::make_opaque_reasons_approvable(self, text, &mut facts);
        facts
    }

    /// Denies a statement whose data cannot be masked, even if policy allows opaque statements (E3).
    fn refuse_unmaskable(
        &self,
        analysis: &Analysis,
        facts: StatementFacts,
        answer: impl FnOnce(&StatementFacts) -> Decision,
    ) -> DecisionOutcome {
        let (decision, sqlstate) = self.apply_session_rules(&facts, answer(&facts));
        let mut outcome = DecisionOutcome::new(facts, decision, sqlstate);

        // The refusal of an unknown relation or a rare construct says more.
        if self.refuses_rare_sql() {
            outcome.refuse_rare_sql(analysis);
        }
        if !matches!(outcome.decision.verdict, Verdict::Deny(_)) {
            refuse_unmaskable(&mut outcome.decision);
        }

        let columns = self.sensitive.used_by_statement(&outcome.facts);
        suggest_access_request(
            &mut outcome.decision,
            &self.policy,
            &outcome.facts,
            &columns,
            |masks| mask_computations::can_run_with_masks(self, analysis, masks),
        );
        outcome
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
            if self.names.standard_conforming_strings {
                convert_to_escape_strings(sql)
            } else {
                None
            }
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
    /// Refuses the statement if it uses an unknown relation or a rare construct.
    fn refuse_rare_sql(&mut self, analysis: &Analysis) {
        if let Some(name) = rare_sql::unresolved_relation(&self.facts) {
            let denial = Denial {
                reason: format!("relation \"{name}\" does not exist"),
                next_step: "check the name".into(),
            };
            if deny_unless_denied(&mut self.decision, RARE_SQL_RULE, denial) {
                self.sqlstate = sqlstate::UNDEFINED_TABLE;
            }
        } else if let Some(denial) = analysis.rare_sql().find_map(RareSql::denial) {
            // The general refusal of opaque statements has no useful hint for these.
            if self.decision.rules.iter().any(|it| it.as_str() == OPAQUE_DENIAL_RULE) {
                self.decision = builtin_denial(RARE_SQL_RULE, denial.clone(), self.decision.epoch);
            }
            self.refuse(RARE_SQL_RULE, denial);
        }
    }

    /// Refuses the statement by a built-in rule, unless policy has already denied it.
    fn refuse(&mut self, rule: &str, denial: Denial) {
        // Decisions are cached by their facts, which must differ from those of a statement that may run.
        let marker = OpaqueReason::UnknownNode(denial.reason.clone());
        if deny_unless_denied(&mut self.decision, rule, denial) {
            self.facts.opaque.insert(marker);
            self.sqlstate = sqlstate::REFUSED;
        }
    }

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
            flows: None,
        }
    }
}
