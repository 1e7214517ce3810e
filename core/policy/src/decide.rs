//! Derives the authorization requests for a statement and combines their results into a verdict.

use std::collections::{BTreeMap, BTreeSet};

use cedar_policy::{Authorizer, Effect, EntityUid, PolicySet};
use writ_model::facts::WriteExtent;
use writ_model::{
    Decision, Limits, PrincipalId, RelationUse, RuleId, StatementFacts, StatementKind, Verdict,
};

use crate::calls;
use crate::compile::{CompiledRule, Policies};
use crate::entities::{
    BuildError, ColumnSensitivity, ExtraEntities, PolicySubject, RequestContext, build_context,
    build_entities, column_uid, database_uid, principal_uid, schema_uid, table_uid,
};
use crate::evaluator::{AuthorizationResult, PolicyEvaluator};
use crate::explain::{
    PolicyDenial, denial_from_build_error, denial_from_forbid_rules, evaluation_error_denial,
    no_permit_denial,
};
use crate::holds::{self, RuleHold};
use crate::limits::RuleLimits;

/// The partial decision, accumulated over the authorization requests so far.
#[derive(Default)]
pub(crate) struct DecisionBuilder {
    rules: BTreeSet<RuleId>,
    holds: Vec<RuleHold>,
    strict: bool,
    limits: Limits,
    /// True if observe mode may lift the holds.
    is_observed: bool,
    /// The principal of the current request.
    pub(crate) current_principal: Option<PrincipalId>,
}

/// The result of one check. Evaluation stops at the first denial.
pub(crate) type CheckResult = Result<(), PolicyDenial>;

impl Policies {
    /// Decides whether the actor may connect to the database.
    #[must_use]
    pub fn decide_connect(&self, s: &PolicySubject<'_>, c: &RequestContext) -> Decision {
        let facts = empty_facts();
        self.evaluate_and_build_decision(s, c, &facts, &[], |asker, principals, tally| {
            let question = RequiredPermission::new(
                "Connect",
                database_uid(s).map_err(|e| denial_from_build_error(&e))?,
            );
            for (id, principal) in principals {
                tally.current_principal = Some(id.clone());
                require_permission(asker, principal, &question, &facts, tally)?;
            }
            Ok(())
        })
    }

    /// Decides whether a statement is allowed, held or denied.
    #[must_use]
    pub fn decide(
        &self,
        s: &PolicySubject<'_>,
        c: &RequestContext,
        facts: &StatementFacts,
        sensitive: &[ColumnSensitivity],
    ) -> Decision {
        self.evaluate_and_build_decision(s, c, facts, sensitive, |evaluator, principals, tally| {
            // Functions that policy permits by name no longer make the statement opaque.
            let facts = &calls::authorize_calls(evaluator, principals, s, facts, tally)?;
            let required =
                required_permissions(s, facts).map_err(|e| denial_from_build_error(&e))?;
            let to_skip_approval =
                permissions_to_skip_approval(s, facts).map_err(|e| denial_from_build_error(&e))?;

            for (id, principal) in principals {
                tally.current_principal = Some(id.clone());
                for permission in &required {
                    require_permission(evaluator, principal, permission, facts, tally)?;
                }
            }

            self.evaluate_column_rules(evaluator, s, c, facts, sensitive, tally)?;

            for (id, principal) in principals {
                tally.current_principal = Some(id.clone());
                for permission in &to_skip_approval {
                    check_approval_needed(evaluator, principal, permission, facts, tally)?;
                }
            }

            Ok(())
        })
    }

    /// Evaluates the column rules. `tables` is the evaluator of the statement's other requests.
    fn evaluate_column_rules(
        &self,
        tables: &PolicyEvaluator<'_>,
        s: &PolicySubject<'_>,
        c: &RequestContext,
        facts: &StatementFacts,
        sensitive: &[ColumnSensitivity],
        tally: &mut DecisionBuilder,
    ) -> CheckResult {
        if self.actions_with_column_rules(facts).is_empty() {
            return Ok(());
        }

        // Masks are evaluated independently of any statement.
        let session_context =
            RequestContext { rows_expected: None, rows_undone: None, ..c.clone() };
        let maskable: &[ColumnSensitivity] = if self.reads_masked_flag { sensitive } else { &[] };
        let masks = self.evaluate_masks(s, &session_context, maskable)?;

        let principals = principal_chain_uids(s).map_err(|e| denial_from_build_error(&e))?;
        for round in self.column_requests(facts, sensitive, &masks) {
            let columns: Vec<_> = round.values().map(|(resource, _)| resource.clone()).collect();
            let parents = round
                .keys()
                .map(|column| (column.schema.as_str(), column.relation.as_str()))
                .collect();
            let entities = build_entities(s, &parents, &columns, &ExtraEntities::default())
                .map_err(|e| denial_from_build_error(&e))?;
            let evaluator = PolicyEvaluator {
                policies: self,
                set: &self.columns,
                entities,
                context: tables.context.clone(),
                authorizer: Authorizer::new(),
            };

            for (column, (_, actions)) in &round {
                let resource = column_uid(s, column).map_err(|e| denial_from_build_error(&e))?;
                for &action in actions {
                    let permission = RequiredPermission {
                        action,
                        resource: resource.clone(),
                        unless_forbidden: true,
                    };
                    for (id, principal) in &principals {
                        tally.current_principal = Some(id.clone());
                        let result = if action == "WithoutApproval" {
                            check_approval_needed(&evaluator, principal, &permission, facts, tally)
                        } else {
                            require_permission(&evaluator, principal, &permission, facts, tally)
                        };
                        if let Err(PolicyDenial { rules, mut denial }) = result {
                            denial.reason = format!("{} (column {column})", denial.reason);
                            return Err(PolicyDenial { rules, denial });
                        }
                    }
                }
            }
        }

        Ok(())
    }

    fn evaluate_and_build_decision(
        &self,
        s: &PolicySubject<'_>,
        c: &RequestContext,
        facts: &StatementFacts,
        sensitive: &[ColumnSensitivity],
        ask: impl FnOnce(
            &PolicyEvaluator<'_>,
            &[(PrincipalId, EntityUid)],
            &mut DecisionBuilder,
        ) -> CheckResult,
    ) -> Decision {
        let mut tally = DecisionBuilder {
            strict: facts.needs_strict_audit(),
            is_observed: s.actor.principal.is_in_observe_mode(),
            ..DecisionBuilder::default()
        };

        let evaluate = || -> CheckResult {
            let evaluator = self
                .build_evaluator(s, c, facts, sensitive)
                .map_err(|e| denial_from_build_error(&e))?;
            let principals = principal_chain_uids(s).map_err(|e| denial_from_build_error(&e))?;
            ask(&evaluator, &principals, &mut tally)
        };
        let outcome = evaluate();

        let DecisionBuilder { mut rules, holds, strict, limits, .. } = tally;
        let verdict = match outcome {
            Ok(()) => match holds::combine_holds(holds, &s.database.owner, facts) {
                Ok(None) => Verdict::Allow,
                Ok(Some(terms)) => Verdict::Hold(terms),
                Err(denial) => Verdict::Deny(denial),
            },
            Err(refusal) => {
                rules = refusal.rules;
                Verdict::Deny(refusal.denial)
            }
        };

        let strict = strict || matches!(verdict, Verdict::Hold(_));
        Decision { verdict, rules: rules.into_iter().collect(), epoch: s.epoch, strict, limits }
    }

    fn build_evaluator(
        &self,
        s: &PolicySubject<'_>,
        c: &RequestContext,
        facts: &StatementFacts,
        sensitive: &[ColumnSensitivity],
    ) -> Result<PolicyEvaluator<'_>, BuildError> {
        let relations = facts.reads.iter().chain(&facts.writes);
        let tables = relations.map(|table| (table.schema.as_str(), table.name.as_str())).collect();

        let schemas: Vec<&str> = facts.ddl.schemas.iter().filter_map(Option::as_deref).collect();
        let functions = calls::functions_to_authorize(facts, s.database.engine, self.forbids_calls);
        let view_reads = facts.reads.iter().filter(|read| read.through_view);
        let through_views: Vec<_> =
            view_reads.map(|read| (read.schema.as_str(), read.name.as_str())).collect();
        let extra_entities = ExtraEntities {
            schemas: &schemas,
            functions: &functions,
            through_views: &through_views,
        };

        let entities = build_entities(s, &tables, &[], &extra_entities)?;
        let context = build_context(s, c, facts, sensitive)?;
        Ok(PolicyEvaluator {
            policies: self,
            set: &self.set,
            entities,
            context,
            authorizer: Authorizer::new(),
        })
    }
}

/// Returns the connected principal and its delegation chain.
pub(crate) fn principal_chain_uids(
    s: &PolicySubject<'_>,
) -> Result<Vec<(PrincipalId, EntityUid)>, BuildError> {
    let all = std::iter::once(&s.actor.principal).chain(&s.actor.chain);
    all.map(|principal| Ok((principal.id.clone(), principal_uid(principal)?))).collect()
}

/// Returns the facts for a request that does not concern a statement.
pub(crate) fn empty_facts() -> StatementFacts {
    StatementFacts { extent: WriteExtent::Bounded, ..StatementFacts::default() }
}

pub(crate) fn is_administrative(kind: StatementKind) -> bool {
    use StatementKind as K;
    matches!(kind, K::Grant | K::Role | K::SetRole | K::Server | K::CopyProgram | K::CopyServerFile)
}

/// One permission that a statement needs.
struct RequiredPermission {
    action: &'static str,
    resource: EntityUid,
    /// True if the permission is granted unless a rule forbids it. As in PostgreSQL, a view reads
    /// its tables with the rights of its creator.
    unless_forbidden: bool,
}

impl RequiredPermission {
    fn new(action: &'static str, resource: EntityUid) -> Self {
        Self { action, resource, unless_forbidden: false }
    }
}

/// Returns the permissions that the statement needs, ordered so that the first denial is the most
/// informative.
fn required_permissions(
    s: &PolicySubject<'_>,
    facts: &StatementFacts,
) -> Result<Vec<RequiredPermission>, BuildError> {
    use StatementKind as K;
    let database = database_uid(s)?;
    let has = |wanted: &[K]| facts.kinds.iter().any(|k| wanted.contains(k));
    let mut permissions = Vec::new();

    if facts.kinds.iter().any(|k| is_administrative(*k)) {
        permissions.push(RequiredPermission::new("Administer", database.clone()));
    }
    // E2: these are opaque even where the analysis gave no reason.
    if !facts.opaque.is_empty() || has(&[K::Unknown, K::Do, K::Call]) {
        permissions.push(RequiredPermission::new("RunOpaque", database.clone()));
    }

    if has(&[K::Create, K::Alter, K::Drop, K::AlterNew, K::Maintenance]) {
        for schema in &facts.ddl.schemas {
            let resource = match schema {
                Some(schema) => schema_uid(s, schema)?,
                None => database.clone(),
            };
            permissions.push(RequiredPermission::new("Define", resource));
        }
        if facts.ddl.schemas.is_empty() {
            permissions.push(RequiredPermission::new("Define", database.clone()));
        }
    }

    let is_write = has(&[K::Insert, K::Update, K::Delete, K::Merge, K::Truncate, K::CopyIn])
        || !facts.are_writes_bounded();
    if is_write && facts.writes.is_empty() {
        permissions.push(RequiredPermission::new("Write", database.clone()));
    }
    for table in &facts.writes {
        let resource = table_uid(s, &table.schema, &table.name)?;
        permissions.push(RequiredPermission::new("Write", resource));
    }

    let read_permission = |action, table: &RelationUse, resource| RequiredPermission {
        action,
        resource,
        unless_forbidden: table.through_view,
    };
    for table in &facts.reads {
        let resource = table_uid(s, &table.schema, &table.name)?;
        permissions.push(read_permission("Read", table, resource));
    }

    if has(&[K::CopyOut]) {
        for table in &facts.reads {
            let resource = table_uid(s, &table.schema, &table.name)?;
            permissions.push(read_permission("Export", table, resource));
        }
        if facts.reads.is_empty() {
            permissions.push(RequiredPermission::new("Export", database.clone()));
        }
    }

    if permissions.is_empty() {
        permissions.push(RequiredPermission::new("Read", database));
    }
    Ok(permissions)
}

/// Returns the `WithoutApproval` requests: one per table that the statement uses, and one for the
/// database if it uses no table or defines objects.
fn permissions_to_skip_approval(
    s: &PolicySubject<'_>,
    facts: &StatementFacts,
) -> Result<Vec<RequiredPermission>, BuildError> {
    let mut found = BTreeMap::new();
    for table in facts.reads.iter().chain(&facts.writes) {
        let unless_forbidden =
            found.entry(table_uid(s, &table.schema, &table.name)?).or_insert(true);
        *unless_forbidden &= table.through_view;
    }
    if found.is_empty() || !facts.defines.is_empty() {
        found.insert(database_uid(s)?, false);
    }
    let question = |(resource, unless_forbidden)| RequiredPermission {
        action: "WithoutApproval",
        resource,
        unless_forbidden,
    };
    Ok(found.into_iter().map(question).collect())
}

fn require_permission(
    asker: &PolicyEvaluator<'_>,
    principal: &EntityUid,
    question: &RequiredPermission,
    facts: &StatementFacts,
    tally: &mut DecisionBuilder,
) -> CheckResult {
    let RequiredPermission { action, resource, unless_forbidden } = question;
    match asker.authorize(principal, action, resource) {
        AuthorizationResult::Yes(rules) => {
            record_matched_rules(&rules, tally);
            Ok(())
        }
        AuthorizationResult::No(rules) if rules.is_empty() && *unless_forbidden => Ok(()),
        AuthorizationResult::No(rules) if rules.is_empty() => {
            Err(no_permit_denial(action, resource.id().unescaped(), facts))
        }
        AuthorizationResult::No(rules) => {
            record_matched_rules(&rules, tally);
            Err(denial_from_forbid_rules(&rules))
        }
        AuthorizationResult::Broken(rule, error) => Err(evaluation_error_denial(rule, &error)),
    }
}

fn check_approval_needed(
    asker: &PolicyEvaluator<'_>,
    principal: &EntityUid,
    question: &RequiredPermission,
    facts: &StatementFacts,
    tally: &mut DecisionBuilder,
) -> CheckResult {
    let RequiredPermission { action, resource, unless_forbidden } = question;
    let mut holding_rules = match asker.authorize(principal, action, resource) {
        AuthorizationResult::Yes(rules) => {
            record_matched_rules(&rules, tally);
            return Ok(());
        }
        AuthorizationResult::No(rules) if rules.is_empty() && *unless_forbidden => return Ok(()),
        AuthorizationResult::No(rules) if rules.is_empty() => {
            return Err(no_permit_denial(action, resource.id().unescaped(), facts));
        }
        AuthorizationResult::No(rules) if rules.iter().any(|rule| rule.hold.is_none()) => {
            return Err(denial_from_forbid_rules(&rules));
        }
        AuthorizationResult::No(rules) => rules,
        AuthorizationResult::Broken(rule, error) => {
            return Err(evaluation_error_denial(rule, &error));
        }
    };

    let answer =
        asker.authorize_with_policy_set(&asker.policies.exemptions, principal, action, resource);
    let exemptions = match answer {
        AuthorizationResult::Yes(exemptions) => exemptions,
        AuthorizationResult::No(_) => Vec::new(),
        AuthorizationResult::Broken(rule, error) => {
            return Err(evaluation_error_denial(rule, &error));
        }
    };

    holding_rules
        .retain(|rule| !exemptions.iter().any(|exemption| exemption.exempts.contains(&rule.id)));
    let is_exempt = holding_rules.is_empty();
    if is_exempt {
        record_matched_rules(&exemptions, tally);
    }
    if is_exempt || tally.is_observed {
        add_overridden_permit_limits(asker, principal, question, tally)?;
    }

    record_matched_rules(&holding_rules, tally);
    for hold in holding_rules.iter().filter_map(|rule| rule.hold.as_ref()) {
        if !tally.holds.contains(hold) {
            tally.holds.push(hold.clone());
        }
    }
    Ok(())
}

/// Adds the limits of the `permit` rules that a hold overrides. Nobody approves a statement whose
/// hold is lifted, so those limits still apply to it.
fn add_overridden_permit_limits(
    asker: &PolicyEvaluator<'_>,
    principal: &EntityUid,
    RequiredPermission { action, resource, .. }: &RequiredPermission,
    tally: &mut DecisionBuilder,
) -> CheckResult {
    let permits = asker.set.policies().filter(|it| it.effect() == Effect::Permit).cloned();
    let permits = PolicySet::from_policies(permits)
        .map_err(|e| denial_from_build_error(&BuildError::from_error(e)))?;
    match asker.authorize_with_policy_set(&permits, principal, action, resource) {
        AuthorizationResult::Yes(mut rules) => {
            rules.retain(|rule| rule.limits != RuleLimits::default());
            record_matched_rules(&rules, tally);
            Ok(())
        }
        AuthorizationResult::No(_) => Ok(()),
        AuthorizationResult::Broken(rule, error) => Err(evaluation_error_denial(rule, &error)),
    }
}

pub(crate) fn record_matched_rules(rules: &[&CompiledRule], tally: &mut DecisionBuilder) {
    if let Some(who) = tally.current_principal.clone() {
        let earlier_limit = tally.limits.rows_affected_max;
        rules.iter().for_each(|rule| rule.limits.add_to(&mut tally.limits, &who, &rule.id));
        if rules.iter().any(|rule| rule.limits.lifts_row_limit) {
            tally.limits.rows_affected_max = earlier_limit;
        }
    }
    tally.rules.extend(rules.iter().map(|r| r.id.clone()));
    tally.strict |= rules.iter().any(|r| r.strict);
}
