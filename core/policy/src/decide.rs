//! Derives the authorization requests for a statement and combines their results into a verdict.

use std::collections::{BTreeMap, BTreeSet};

use cedar_policy::{Authorizer, Effect, EntityUid, PolicySet};
use writ_model::facts::WriteExtent;
use writ_model::{
    Decision, Limits, PrincipalId, RelationUse, RuleId, StatementFacts, StatementKind, Verdict,
};

use crate::calls;
use crate::columns::ColumnRequests;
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
    permits: BTreeSet<RuleId>,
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

    /// Decides whether a statement is allowed, held for approval, or denied. `facts` describes what
    /// the statement does, and `sensitive` lists the columns that hold sensitive data.
    ///
    /// The closure makes the checks, and the first one that fails denies the statement. Those that
    /// pass add their rules, limits and approval terms to `tally`, from which the decision is
    /// built.
    #[must_use]
    pub fn decide(
        &self,
        subject: &PolicySubject<'_>,
        context: &RequestContext,
        facts: &StatementFacts,
        sensitive: &[ColumnSensitivity],
    ) -> Decision {
        self.evaluate_and_build_decision(
            subject,
            context,
            facts,
            sensitive,
            |evaluator, principals, tally| {
                // An unknown function makes a statement opaque, which means that its effects are
                // unknown. If policy permits the function by name, that reason is removed.
                let reasons_before = facts.opaque.len();
                let facts = &calls::authorize_calls(evaluator, principals, subject, facts, tally)?;
                let has_permitted_routine = facts.opaque.len() < reasons_before;
                let required = required_permissions(subject, facts, has_permitted_routine)
                    .map_err(|error| denial_from_build_error(&error))?;
                let without_approval = permissions_to_skip_approval(subject, facts)
                    .map_err(|error| denial_from_build_error(&error))?;

                // `principals` has the actor and everyone on whose behalf it acts. Each of them
                // needs every permission.
                for (id, principal) in principals {
                    tally.current_principal = Some(id.clone());

                    for permission in &required {
                        require_permission(evaluator, principal, permission, facts, tally)?;
                    }
                }

                // Access is granted per table, and column rules can then narrow it.
                self.evaluate_column_rules(evaluator, subject, context, facts, sensitive, tally)?;

                // The statement is permitted. A rule that forbids running it without approval
                // can still hold it until someone approves.
                for (id, principal) in principals {
                    tally.current_principal = Some(id.clone());
                    for permission in &without_approval {
                        check_approval_needed(evaluator, principal, permission, facts, tally)?;
                    }
                }

                Ok(())
            },
        )
    }

    /// Evaluates the policy rules about single columns on each column that the statement uses, and
    /// stops at the first denial. The rules that match are added to `tally`.
    ///
    /// `table_evaluator` is the evaluator that decided the statement's access to whole tables.
    fn evaluate_column_rules(
        &self,
        table_evaluator: &PolicyEvaluator<'_>,
        subject: &PolicySubject<'_>,
        context: &RequestContext,
        facts: &StatementFacts,
        sensitive: &[ColumnSensitivity],
        tally: &mut DecisionBuilder,
    ) -> CheckResult {
        if self.actions_with_column_rules(facts).is_empty() {
            return Ok(());
        }

        // A rule can test whether a column is masked, so the masks are determined first.
        let to_denial = |error: BuildError| denial_from_build_error(&error);
        let masks = self.masks_for_column_rules(subject, context, sensitive)?;
        let principals = principal_chain_uids(subject).map_err(to_denial)?;

        // A sensitive column can have several tags, but a Cedar entity carries only one. The
        // columns are therefore evaluated in rounds, with one of their tags in each round.
        for round in self.column_requests(facts, sensitive, &masks) {
            let evaluator =
                self.build_column_evaluator(table_evaluator, subject, &round).map_err(to_denial)?;

            for (column, (_, actions)) in &round {
                let resource = column_uid(subject, column).map_err(to_denial)?;
                let result =
                    check_column_actions(&evaluator, &principals, &resource, actions, facts, tally);
                if let Err(PolicyDenial { rules, mut denial }) = result {
                    denial.reason = format!("{} (column {column})", denial.reason);
                    return Err(PolicyDenial { rules, denial });
                }
            }
        }

        Ok(())
    }

    /// Returns the masks behind `resource.masked`, or no masks if no column rule reads that.
    fn masks_for_column_rules(
        &self,
        subject: &PolicySubject<'_>,
        context: &RequestContext,
        sensitive: &[ColumnSensitivity],
    ) -> Result<writ_model::ColumnMasks, PolicyDenial> {
        let maskable: &[ColumnSensitivity] = if self.reads_masked_flag { sensitive } else { &[] };

        // Masks are evaluated independently of any statement, so the row counts are left out.
        let session_context =
            RequestContext { rows_expected: None, rows_undone: None, ..context.clone() };
        self.evaluate_masks(subject, &session_context, maskable)
    }

    /// Builds an evaluator of the column rules for the columns of one round.
    fn build_column_evaluator(
        &self,
        table_evaluator: &PolicyEvaluator<'_>,
        subject: &PolicySubject<'_>,
        round: &ColumnRequests,
    ) -> Result<PolicyEvaluator<'_>, BuildError> {
        let mut tables = BTreeSet::new();
        let mut columns = Vec::new();
        for (column, (resource, _)) in round {
            tables.insert((column.schema.as_str(), column.relation.as_str()));
            columns.push(resource.clone());
        }

        Ok(PolicyEvaluator {
            policies: self,
            set: &self.columns,
            entities: build_entities(subject, &tables, &columns, &ExtraEntities::default())?,
            context: table_evaluator.context.clone(),
            authorizer: Authorizer::new(),
        })
    }

    /// Runs `run_checks` and turns its result into a decision. An error denies the request.
    /// Otherwise it is held if any matching rule requires an approval, and allowed if none does.
    ///
    /// `run_checks` receives a Cedar evaluator, the actor and the principals on whose behalf it
    /// acts, and a tally to which it adds the matching rules, their limits and their approval terms
    /// (holds).
    fn evaluate_and_build_decision(
        &self,
        subject: &PolicySubject<'_>,
        context: &RequestContext,
        facts: &StatementFacts,
        sensitive: &[ColumnSensitivity],
        run_checks: impl FnOnce(
            &PolicyEvaluator<'_>,
            &[(PrincipalId, EntityUid)],
            &mut DecisionBuilder,
        ) -> CheckResult,
    ) -> Decision {
        let mut tally = DecisionBuilder {
            strict: facts.needs_strict_audit(),
            is_observed: subject.actor.principal.is_in_observe_mode(),
            ..DecisionBuilder::default()
        };

        // A failure to build the Cedar input must deny too. The closure catches its `?`.
        let prepare_and_run_checks = || -> CheckResult {
            let evaluator = self
                .build_evaluator(subject, context, facts, sensitive)
                .map_err(|error| denial_from_build_error(&error))?;
            let principals =
                principal_chain_uids(subject).map_err(|error| denial_from_build_error(&error))?;
            run_checks(&evaluator, &principals, &mut tally)
        };
        let check_result = prepare_and_run_checks();

        let DecisionBuilder { mut rules, permits, holds, strict, limits, .. } = tally;
        let verdict = match check_result {
            Ok(()) => match holds::combine_holds(holds, &subject.database.owner, facts) {
                Ok(None) => Verdict::Allow,
                Ok(Some(terms)) => Verdict::Hold(terms),
                Err(denial) => Verdict::Deny(denial),
            },
            Err(refusal) => {
                // The decision names only the rules that caused the denial.
                rules = refusal.rules;
                Verdict::Deny(refusal.denial)
            }
        };

        // A rule or the statement itself can require strict auditing. A held statement always does.
        let strict = strict || matches!(verdict, Verdict::Hold(_));
        Decision {
            verdict,
            permits: permits.intersection(&rules).cloned().collect(),
            rules: rules.into_iter().collect(),
            epoch: subject.epoch,
            strict,
            limits,
        }
    }

    /// Builds an evaluator with the Cedar entities and context that describe a statement.
    pub(crate) fn build_evaluator(
        &self,
        subject: &PolicySubject<'_>,
        context: &RequestContext,
        facts: &StatementFacts,
        sensitive: &[ColumnSensitivity],
    ) -> Result<PolicyEvaluator<'_>, BuildError> {
        let mut tables = BTreeSet::new();
        for table in facts.reads.iter().chain(&facts.writes) {
            tables.insert((table.schema.as_str(), table.name.as_str()));
        }

        let mut through_views = Vec::new();
        for table in &facts.reads {
            if table.through_view {
                through_views.push((table.schema.as_str(), table.name.as_str()));
            }
        }

        // Rules can also refer to the schemas that DDL changes and to the called functions.
        let schemas: Vec<&str> = facts.ddl.schemas.iter().filter_map(Option::as_deref).collect();
        let functions =
            calls::functions_to_authorize(facts, subject.database.engine, self.forbids_calls);
        let extra_entities = ExtraEntities {
            schemas: &schemas,
            functions: &functions,
            through_views: &through_views,
        };

        // Column rules have their own evaluator, so this one needs no column entities.
        let columns = &[];
        Ok(PolicyEvaluator {
            policies: self,
            set: &self.set,
            entities: build_entities(subject, &tables, columns, &extra_entities)?,
            context: build_context(subject, context, facts, sensitive)?,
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
///
/// Where the affected schema or table is not known, the permission is required on the database.
fn required_permissions(
    subject: &PolicySubject<'_>,
    facts: &StatementFacts,
    has_permitted_routine: bool,
) -> Result<Vec<RequiredPermission>, BuildError> {
    use StatementKind as K;
    let database = database_uid(subject)?;
    let has_any_kind = |kinds: &[K]| facts.kinds.iter().any(|kind| kinds.contains(kind));
    let mut permissions = Vec::new();

    if facts.kinds.iter().copied().any(is_administrative) {
        permissions.push(RequiredPermission::new("Administer", database.clone()));
    }

    // These kinds are opaque even where the analysis gave no reason (E2). A rule can permit a procedure, as it can a function.
    let is_opaque_call = has_any_kind(&[K::Call]) && !has_permitted_routine;
    if !facts.opaque.is_empty() || has_any_kind(&[K::Unknown, K::Do]) || is_opaque_call {
        permissions.push(RequiredPermission::new("RunOpaque", database.clone()));
    }

    if has_any_kind(&[K::Create, K::Alter, K::Drop, K::AlterNew, K::Maintenance]) {
        permissions.extend(define_permissions(subject, facts, &database)?);
    }
    permissions.extend(write_permissions(subject, facts, &database)?);
    permissions.extend(read_and_export_permissions(subject, facts, &database)?);

    // Even a statement such as `SELECT 1` needs one permission.
    if permissions.is_empty() {
        permissions.push(RequiredPermission::new("Read", database));
    }
    Ok(permissions)
}

/// Returns `Define` on each schema that DDL changes, or on `database` where that is not known.
fn define_permissions(
    subject: &PolicySubject<'_>,
    facts: &StatementFacts,
    database: &EntityUid,
) -> Result<Vec<RequiredPermission>, BuildError> {
    let mut permissions = Vec::new();
    for schema in &facts.ddl.schemas {
        let resource = match schema {
            Some(schema) => schema_uid(subject, schema)?,
            None => database.clone(),
        };
        permissions.push(RequiredPermission::new("Define", resource));
    }
    if facts.ddl.schemas.is_empty() {
        permissions.push(RequiredPermission::new("Define", database.clone()));
    }
    Ok(permissions)
}

/// Returns `Write` on each table that the statement changes, or on `database` if it writes to no
/// known table.
fn write_permissions(
    subject: &PolicySubject<'_>,
    facts: &StatementFacts,
    database: &EntityUid,
) -> Result<Vec<RequiredPermission>, BuildError> {
    use StatementKind as K;
    let write_kinds = [K::Insert, K::Update, K::Delete, K::Merge, K::Truncate, K::CopyIn];
    let is_write =
        facts.kinds.iter().any(|kind| write_kinds.contains(kind)) || !facts.are_writes_bounded();

    let mut permissions = Vec::new();
    if is_write && facts.writes.is_empty() {
        permissions.push(RequiredPermission::new("Write", database.clone()));
    }
    for table in &facts.writes {
        let resource = table_uid(subject, &table.schema, &table.name)?;
        permissions.push(RequiredPermission::new("Write", resource));
    }
    Ok(permissions)
}

/// Returns `Read` on each table that the statement reads. COPY TO also needs `Export` on them, or
/// on `database` if it reads no table.
fn read_and_export_permissions(
    subject: &PolicySubject<'_>,
    facts: &StatementFacts,
    database: &EntityUid,
) -> Result<Vec<RequiredPermission>, BuildError> {
    let mut permissions = Vec::new();
    for table in &facts.reads {
        permissions.push(read_permission("Read", subject, table)?);
    }
    if facts.kinds.contains(&StatementKind::CopyOut) {
        for table in &facts.reads {
            permissions.push(read_permission("Export", subject, table)?);
        }
        if facts.reads.is_empty() {
            permissions.push(RequiredPermission::new("Export", database.clone()));
        }
    }
    Ok(permissions)
}

/// Returns the permission for `action` on a table that the statement reads. A table that is read
/// only through views needs no `permit`.
fn read_permission(
    action: &'static str,
    subject: &PolicySubject<'_>,
    table: &RelationUse,
) -> Result<RequiredPermission, BuildError> {
    let resource = table_uid(subject, &table.schema, &table.name)?;
    Ok(RequiredPermission { action, resource, unless_forbidden: table.through_view })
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

/// Asks policy whether `principal` may use a resource without approval.
///
/// A `forbid` rule that names approvers does not deny the statement, but holds it until they
/// approve. Such holds are added to `tally`, and the result is `Ok`. An error is an outright
/// denial.
fn check_approval_needed(
    evaluator: &PolicyEvaluator<'_>,
    principal: &EntityUid,
    permission: &RequiredPermission,
    facts: &StatementFacts,
    tally: &mut DecisionBuilder,
) -> CheckResult {
    let RequiredPermission { action, resource, unless_forbidden } = permission;
    match evaluator.authorize(principal, action, resource) {
        AuthorizationResult::Yes(rules) => {
            record_matched_rules(&rules, tally);
            Ok(())
        }
        // No rule matches, which is a denial unless the permission is granted by default.
        AuthorizationResult::No(rules) if rules.is_empty() => {
            if *unless_forbidden {
                return Ok(());
            }
            Err(no_permit_denial(action, resource.id().unescaped(), facts))
        }
        // A `forbid` without approval terms cannot be satisfied by an approval.
        AuthorizationResult::No(rules) if rules.iter().any(|rule| rule.hold.is_none()) => {
            Err(denial_from_forbid_rules(&rules))
        }
        // Every matching `forbid` can be satisfied by an approval.
        AuthorizationResult::No(rules) => {
            add_holds_unless_exempt(evaluator, principal, permission, rules, tally)
        }
        AuthorizationResult::Broken(rule, error) => Err(evaluation_error_denial(rule, &error)),
    }
}

/// Adds the approval terms (holds) of `holding_rules` to `tally`, except those from which another
/// rule exempts this request. `holding_rules` are the `forbid` rules that require an approval.
fn add_holds_unless_exempt(
    evaluator: &PolicyEvaluator<'_>,
    principal: &EntityUid,
    permission: &RequiredPermission,
    mut holding_rules: Vec<&CompiledRule>,
    tally: &mut DecisionBuilder,
) -> CheckResult {
    // A matching rule with `@exempt_from` lifts the holds of the rules that it names.
    let exemptions = matching_exemptions(evaluator, principal, permission)?;
    for exemption in &exemptions {
        holding_rules.retain(|rule| !exemption.exempts.contains(&rule.id));
    }
    let is_exempt = holding_rules.is_empty();
    if is_exempt {
        record_matched_rules(&exemptions, tally);
    }

    // In Cedar, a matching `forbid` hides the `permit` rules, and so their limits. If an exemption
    // or observe mode lets the statement run without approval, those limits must still apply, so
    // they are looked up separately.
    if is_exempt || tally.is_observed {
        add_overridden_permit_limits(evaluator, principal, permission, tally)?;
    }

    record_matched_rules(&holding_rules, tally);
    for hold in holding_rules.iter().filter_map(|rule| rule.hold.as_ref()) {
        if !tally.holds.contains(hold) {
            tally.holds.push(hold.clone());
        }
    }
    Ok(())
}

/// Returns the rules with `@exempt_from` that match a request.
fn matching_exemptions<'p>(
    evaluator: &PolicyEvaluator<'p>,
    principal: &EntityUid,
    permission: &RequiredPermission,
) -> Result<Vec<&'p CompiledRule>, PolicyDenial> {
    let RequiredPermission { action, resource, .. } = permission;
    let candidates = &evaluator.policies.exemptions;
    match evaluator.authorize_with_policy_set(candidates, principal, action, resource) {
        AuthorizationResult::Yes(exemptions) => Ok(exemptions),
        AuthorizationResult::No(_) => Ok(Vec::new()),
        AuthorizationResult::Broken(rule, error) => Err(evaluation_error_denial(rule, &error)),
    }
}

/// Checks each of `actions` on one column for every principal. A column needs no `permit`.
fn check_column_actions(
    evaluator: &PolicyEvaluator<'_>,
    principals: &[(PrincipalId, EntityUid)],
    column: &EntityUid,
    actions: &BTreeSet<&'static str>,
    facts: &StatementFacts,
    tally: &mut DecisionBuilder,
) -> CheckResult {
    for &action in actions {
        let permission =
            RequiredPermission { action, resource: column.clone(), unless_forbidden: true };
        for (id, principal) in principals {
            tally.current_principal = Some(id.clone());
            if action == "WithoutApproval" {
                check_approval_needed(evaluator, principal, &permission, facts, tally)?;
            } else {
                require_permission(evaluator, principal, &permission, facts, tally)?;
            }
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
    tally.permits.extend(rules.iter().filter(|r| r.is_permit).map(|r| r.id.clone()));
    tally.strict |= rules.iter().any(|r| r.strict);
}
