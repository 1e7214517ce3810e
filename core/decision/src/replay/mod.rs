//! Decides a recorded statement again, before and after a change: a proposed policy, or the end of a membership.
//!
//! The audit tables lack a few inputs of a decision, such as an agent's channel and a login's methods. Replay
//! tries several values for each. It keeps those that reproduce the recorded decision under the policy of
//! that time, and reports a result only if they all agree.

pub mod history;
pub mod traffic;

use std::collections::BTreeSet;
use std::sync::Arc;

use writ_model::approval::template::RULE_PREFIX as TEMPLATE_RULE_PREFIX;
use writ_model::config::{DatabaseEngine, PolicyFile};
use writ_model::flow::{EXPOSURE_RULE, OBSERVED_EXPOSURE_RULE, UNPUBLISHED_RULE};
use writ_model::{
    Actor, AuthenticationFacts, ColumnMasks, ColumnRef, Decision, DelegatedContext, HoldTerms,
    Limits, MaskKind, OpaqueReason, PrincipalKind, RuleId, SessionChannel, StatementFacts, Usage,
    Verdict,
};
use writ_policy::session::{BUDGET_EXHAUSTED_RULE, READ_UNTRUSTED_TEXT_RULE};
use writ_policy::{ColumnSensitivity, Policies, RequestContext, strings_in_rules_with_attributes};

use crate::observe::{OBSERVED_HOLD_RULE, OBSERVED_REFUSAL_RULE};
use crate::sensitivity::ServerColumn;
use crate::simulation::{SimulatedDatabase, SimulatedSession};

/// A count that exceeds the thresholds in rules.
const COUNT_ABOVE_THRESHOLDS: u64 = 1 << 50;

/// A function that returns the kinds of server activity that a statement may read. Only an engine's analyzer knows them.
pub type ServerActivityLookup = fn(DatabaseEngine, &StatementFacts) -> &'static [ServerColumn];

/// A statement and its decision, as the audit lake has them.
#[derive(Debug, Clone, Copy)]
pub struct RecordedDecision<'a> {
    /// The statement's facts.
    pub facts: &'a StatementFacts,
    /// The sensitive columns that it used, with their tags at that time.
    pub sensitive: &'a [ColumnSensitivity],
    /// The kinds of server activity that it may have read.
    pub server_activity: &'a [ServerColumn],
    /// The database.
    pub database: &'a SimulatedDatabase,
    /// `allow`, `mask`, `hold` or `deny`.
    pub decision: &'a str,
    /// The determining rules, separated by commas.
    pub rules: &'a str,
}

/// The three policy sets of a replay.
#[derive(Debug, Clone, Copy)]
pub struct ReplayPolicies<'a> {
    /// The set under which the statement was decided.
    pub recorded: &'a Policies,
    /// The set in force.
    pub current: &'a Policies,
    /// The proposed set.
    pub proposed: &'a Policies,
}

/// One possible set of inputs of a recorded decision.
#[derive(Debug, Clone)]
pub struct ReplayInputs {
    /// The actor with its groups at that time.
    pub past_actor: Actor,
    /// The actor with the groups that it has now, and the temporary ones that it had then.
    pub current_actor: Actor,
    /// That actor after the change.
    pub proposed_actor: Actor,
    /// The request's context.
    pub context: RequestContext,
}

/// The way in which a proposed policy treats a statement differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DecisionChange {
    /// It was refused or held, and now runs.
    Allowed,
    /// It was refused, and now waits for approval.
    Approvable,
    /// It reads a column that is now unmasked, or masked less.
    Unmasked,
    /// It is still held, but other or fewer people can approve it.
    EasierApproval,
    /// A limit or a budget no longer applies to it, or is higher.
    LooserLimits,
    /// It is now refused.
    Refused,
    /// It ran, and now waits for approval.
    Held,
    /// It reads a column that is now masked, or masked more.
    Masked,
    /// It is still held, and needs more approval.
    HarderApproval,
    /// A further or lower limit applies to it.
    TighterLimits,
    /// It runs under another database role, whose privileges Writ does not know.
    OtherRole,
}

impl DecisionChange {
    /// Returns true if the change widens access.
    #[must_use]
    pub fn widens_access(self) -> bool {
        self < Self::Refused
    }

    /// Returns the change's name in reports.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Allowed => "newly allowed",
            Self::Approvable => "held instead of refused",
            Self::Unmasked => "newly unmasked",
            Self::EasierApproval => "easier to approve",
            Self::LooserLimits => "looser limits",
            Self::Refused => "newly refused",
            Self::Held => "newly held",
            Self::Masked => "newly masked",
            Self::HarderApproval => "harder to approve",
            Self::TighterLimits => "tighter limits",
            Self::OtherRole => "run under another role",
        }
    }
}

/// The changes to one statement, each with its cause: rule ids, or the columns of a change to masks.
pub type DecisionChanges = BTreeSet<(DecisionChange, String)>;

/// The reason why a statement cannot be replayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplayObstacle {
    /// The record has no facts.
    NoFacts,
    /// The event log lacks the principal or the policy of that time.
    NoHistory,
    /// No inputs reproduce the recorded decision.
    NotReproduced,
    /// The result depends on an input that is not recorded.
    UnrecordedInput,
    /// The facts hold only under the masks of that time.
    DependsOnMasks,
}

impl ReplayObstacle {
    /// Returns an explanation that completes "These statements cannot be replayed because".
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoFacts => "the edge decided them without policy, as it does malformed messages",
            Self::NoHistory => "the event log lacks their principal or the policy of that time",
            Self::NotReproduced => {
                "the policy of that time does not explain their recorded decision"
            }
            Self::UnrecordedInput => {
                "the result depends on an input that is not recorded, such as context.amr or context.channel"
            }
            Self::DependsOnMasks => {
                "their analysis depends on masks that have changed; try them with `writ policy explain`"
            }
        }
    }
}

/// The values to try for the inputs that are not recorded. An input that no rule reads has none.
#[derive(Debug, Clone, Default)]
pub struct UnrecordedInputs {
    logins: Vec<AuthenticationFacts>,
    tags_read: Vec<BTreeSet<writ_model::Tag>>,
    reads_usage: bool,
}

impl UnrecordedInputs {
    /// Derives the values from the strings in the rules of all policy sets that take part.
    #[must_use]
    pub fn new(files: &[PolicyFile]) -> Self {
        let distinct = |attributes| {
            strings_in_rules_with_attributes(files, attributes).map(BTreeSet::from_iter)
        };
        let logins = distinct(&["amr", "acr", "auth_time"]).into_iter().flat_map(|amr| {
            let levels = distinct(&["acr"]).into_iter().flatten().chain([String::new()]);
            levels.map(move |acr| AuthenticationFacts { auth_time: 0, acr, amr: amr.clone() })
        });
        let tags = distinct(&["has_read"]).into_iter().flatten().filter_map(|it| it.parse().ok());
        let tags: BTreeSet<writ_model::Tag> = tags.collect();
        let mut tags_read: Vec<BTreeSet<_>> = tags.iter().map(|tag| [tag.clone()].into()).collect();
        tags_read.extend((tags.len() > 1).then_some(tags));
        Self {
            logins: logins.collect(),
            tags_read,
            reads_usage: distinct(&["rows_last_hour", "bytes_last_hour"]).is_some(),
        }
    }

    /// Returns every request context under which a past statement may have been decided.
    ///
    /// The audit log does not record all inputs of a policy decision. Starting from the `recorded`
    /// context, each step below adds a copy of all contexts so far for each value that one unknown
    /// input may have had. `self` holds the values that matter to the policy rules.
    #[must_use]
    pub fn possible_contexts(
        &self,
        recorded: RequestContext,
        principal_kind: PrincipalKind,
        facts: &StatementFacts,
    ) -> Vec<RequestContext> {
        let has_console_name =
            recorded.application_name == writ_model::channel::CONSOLE_APPLICATION_NAME;
        let is_delegated = recorded.delegated.is_some();
        let mut contexts = vec![recorded];

        // Any client can use the console's name, so the console is only a possible channel.
        if has_console_name {
            let is_export = facts.kinds.contains(&writ_model::StatementKind::CopyOut);
            let channel =
                if is_export { SessionChannel::ConsoleExport } else { SessionChannel::Console };
            add_context_variants(&mut contexts, &[channel], |context, channel| {
                context.channel = *channel
            });
        }

        // An agent's channel is unknown, and so are the tags that it had read before.
        if is_delegated {
            let channels = [SessionChannel::Query, SessionChannel::ProposeChange];
            add_context_variants(&mut contexts, &channels, |context, channel| {
                context.channel = *channel
            });
            add_context_variants(&mut contexts, &self.tags_read, |context, tags| {
                if let Some(delegated) = &mut context.delegated {
                    let delegated: &mut DelegatedContext = Arc::make_mut(delegated);
                    delegated.has_read.clone_from(tags);
                }
            });
        }

        // The methods of a login are unknown. Try a fresh login with those that the rules mention.
        if principal_kind != PrincipalKind::Service {
            add_context_variants(&mut contexts, &self.logins, |context, login| {
                let auth_time = context.now.seconds();
                let fresh_login = AuthenticationFacts { auth_time, ..login.clone() };
                context.authentication = Some(Arc::new(fresh_login));
            });
        }

        // The principal's recent usage may have exceeded the thresholds in the rules.
        if self.reads_usage {
            let high_usage =
                Usage { rows: COUNT_ABOVE_THRESHOLDS, bytes: COUNT_ABOVE_THRESHOLDS, bits: 0 };
            add_context_variants(&mut contexts, &[high_usage], |context, usage| {
                context.usage = *usage
            });
        }

        // The number of rows in a rolled-back write may also have exceeded them.
        if !facts.writes.is_empty() {
            add_context_variants(&mut contexts, &[COUNT_ABOVE_THRESHOLDS], |context, rows| {
                context.rows_undone = Some(*rows);
            });
        }

        contexts
    }
}

/// A decision with the masks on the columns that the statement uses.
#[derive(Debug, Clone)]
struct ReplayedDecision {
    decision: Decision,
    masks: ColumnMasks,
    /// The masks if each column that may be a JSON document with harmless keys is one.
    document_masks: ColumnMasks,
    role: Option<String>,
    /// The session's time limits, in milliseconds.
    session_limits: [u64; 5],
    /// The number of kinds of server activity that the session sees. It is 0 if the statement reads none.
    visible_activity: usize,
}

impl ReplayedDecision {
    fn refused(decision: Decision) -> Self {
        Self {
            decision,
            masks: Default::default(),
            document_masks: Default::default(),
            role: Default::default(),
            session_limits: Default::default(),
            visible_activity: Default::default(),
        }
    }
}

impl RecordedDecision<'_> {
    /// Returns how the proposed policy would change the decision on this past statement, compared
    /// with the current policy. The result is empty if nothing would change.
    ///
    /// The audit log does not record every input of a decision, so `inputs` lists the candidates.
    /// Only those that reproduce the recorded decision count. Fails if none does, or if they
    /// disagree about the changes.
    pub fn replay(
        &self,
        policies: ReplayPolicies<'_>,
        inputs: &[ReplayInputs],
    ) -> Result<DecisionChanges, ReplayObstacle> {
        let mut agreed_changes: Option<DecisionChanges> = None;
        for ReplayInputs { past_actor, current_actor, proposed_actor, context } in inputs {
            // Skip the inputs that do not reproduce the recorded decision.
            let past = self.decide(policies.recorded, past_actor, context);
            if !self.agrees_with_policy_decision(&past.decision) {
                continue;
            }

            // The past decision can be reused if neither the policy nor the actor has changed.
            let is_unchanged =
                std::ptr::eq(policies.recorded, policies.current) && past_actor == current_actor;
            let before = if is_unchanged {
                past
            } else {
                self.decide(policies.current, current_actor, context)
            };
            let after = self.decide(policies.proposed, proposed_actor, context);
            let changes = self.diff_if_facts_suffice(policies, before, after)?;

            // All inputs that explain the recorded decision must give the same changes.
            if agreed_changes.is_some_and(|agreed| agreed != changes) {
                return Err(ReplayObstacle::UnrecordedInput);
            }
            agreed_changes = Some(changes);
        }

        agreed_changes.ok_or(ReplayObstacle::NotReproduced)
    }

    /// Returns the differences between two decisions. Fails if the recorded facts cannot show how
    /// a change of masks affects this statement.
    fn diff_if_facts_suffice(
        &self,
        policies: ReplayPolicies<'_>,
        before: ReplayedDecision,
        after: ReplayedDecision,
    ) -> Result<DecisionChanges, ReplayObstacle> {
        // If masks made the statement opaque, its facts are not valid under other masks.
        if self.is_opaque_due_to_masks() && before.masks != after.masks {
            return Err(ReplayObstacle::DependsOnMasks);
        }

        // The facts do not show whether the statement matches or computes on a masked column. If
        // it loses the right to do so, it cannot be reported as unchanged.
        let loses_mask_use = self
            .sensitive
            .iter()
            .any(|sensitive| loses_use_of_mask(&before.masks, &after.masks, &sensitive.column));
        let changes = self.diff_decisions(policies, before, after);
        if loses_mask_use && changes.is_empty() {
            return Err(ReplayObstacle::DependsOnMasks);
        }
        Ok(changes)
    }

    fn decide(
        &self,
        policies: &Policies,
        actor: &Actor,
        context: &RequestContext,
    ) -> ReplayedDecision {
        let refused = ReplayedDecision::refused;
        let session = match SimulatedSession::connect(policies, actor, self.database, context) {
            Ok(session) => session,
            Err(decision) => return refused(*decision),
        };

        let masks = session.masks_for_columns(self.sensitive).and_then(|masks| {
            Ok((masks, session.masks_for_columns(&possible_documents(self.sensitive))?))
        });
        match masks {
            Ok((masks, document_masks)) => ReplayedDecision {
                document_masks,
                decision: session.decide_facts(self.facts, self.sensitive),
                masks,
                role: session.role().map(str::to_owned),
                session_limits: session.time_limits().map(|it| it.map_or(u64::MAX, |it| it.0)),
                visible_activity: session.count_visible_server_activity(self.server_activity),
            },
            Err(denial) => refused(crate::builtin_denial("masks", denial, writ_model::Epoch(0))),
        }
    }

    fn rule_ids(&self) -> impl Iterator<Item = &str> {
        self.rules.split(',').map(str::trim).filter(|it| !it.is_empty())
    }

    fn is_template_run(&self) -> bool {
        self.rule_ids().any(|it| it.starts_with(TEMPLATE_RULE_PREFIX))
    }

    /// Returns true if the record is what an edge writes when policy decides so.
    fn agrees_with_policy_decision(&self, decision: &Decision) -> bool {
        let verdict = match self.decision {
            _ if self.rule_ids().any(|it| it == OBSERVED_REFUSAL_RULE) => {
                return matches!(decision.verdict, Verdict::Deny(_));
            }
            _ if self.rule_ids().any(|it| {
                [BUDGET_EXHAUSTED_RULE, EXPOSURE_RULE, UNPUBLISHED_RULE].contains(&it)
            }) =>
            {
                return !matches!(decision.verdict, Verdict::Deny(_));
            }
            _ if self.is_template_run() || self.rule_ids().any(|it| it == OBSERVED_HOLD_RULE) => {
                "hold"
            }
            "mask" => "allow",
            other => other,
        };

        let of_policy = self.rule_ids().filter(|it| {
            ![OBSERVED_HOLD_RULE, OBSERVED_EXPOSURE_RULE, READ_UNTRUSTED_TEXT_RULE].contains(it)
                && !it.starts_with(TEMPLATE_RULE_PREFIX)
        });
        verdict == decision.verdict.as_str()
            && of_policy.collect::<BTreeSet<_>>()
                == decision.rules.iter().map(RuleId::as_str).collect()
    }

    /// Returns true if the analysis found a part opaque because of the masks of that time.
    fn is_opaque_due_to_masks(&self) -> bool {
        use OpaqueReason as R;
        self.facts.opaque.iter().any(|it| {
            matches!(it, R::Rewrite(_) | R::Oracle(_) | R::Comparison(_) | R::Replacement(_))
        })
    }

    /// Returns the differences between two policy decisions on this statement, `before` and `after`
    /// a proposed change. Each difference comes with its cause, such as the rules responsible.
    fn diff_decisions(
        &self,
        policies: ReplayPolicies<'_>,
        mut before: ReplayedDecision,
        mut after: ReplayedDecision,
    ) -> DecisionChanges {
        // A "hold" makes a statement wait for approval. A statement that ran from a template was
        // approved in advance, so for it a hold is the same as being allowed.
        for ReplayedDecision { decision, .. } in [&mut before, &mut after] {
            if self.is_template_run() && matches!(decision.verdict, Verdict::Hold(_)) {
                decision.verdict = Verdict::Allow;
            }
        }

        let old = &before.decision;
        let new = &after.decision;
        let mut changes = DecisionChanges::new();
        for change in Self::verdict_changes(old, new) {
            let cause = match change {
                DecisionChange::LooserLimits | DecisionChange::TighterLimits => {
                    differing_limit_rules(policies, old, new)
                }
                // `differing_rules` takes the stricter decision first.
                _ if change.widens_access() => differing_rules(old, new),
                _ => differing_rules(new, old),
            };
            changes.insert((change, cause));
        }

        // Masks and session settings matter only if the statement can run in both cases.
        let is_refused = |decision: &Decision| matches!(decision.verdict, Verdict::Deny(_));
        if !is_refused(old) && !is_refused(new) {
            changes.extend(self.mask_changes(&before.masks, &after.masks));
            for (change, column) in self.mask_changes(&before.document_masks, &after.document_masks)
            {
                if !changes.contains(&(change, column.clone())) {
                    changes.insert((change, format!("{column} (if it holds JSON)")));
                }
            }
            changes.extend(Self::session_changes(&before, &after));
        }

        changes
    }

    /// Returns the change of the verdict. If the verdict is the same, returns the change of its
    /// limits or of its terms of approval.
    fn verdict_changes(old: &Decision, new: &Decision) -> Vec<DecisionChange> {
        use DecisionChange as C;
        match (&old.verdict, &new.verdict) {
            (Verdict::Deny(_), Verdict::Deny(_)) => vec![],
            (_, Verdict::Deny(_)) => vec![C::Refused],
            (Verdict::Deny(_), Verdict::Hold(_)) => vec![C::Approvable],
            (Verdict::Allow, Verdict::Hold(_)) => vec![C::Held],
            (Verdict::Allow, Verdict::Allow) => {
                let directions = [C::LooserLimits, C::TighterLimits];
                compare_strictness(
                    &old.limits,
                    &new.limits,
                    are_limits_at_least_as_strict,
                    directions,
                )
            }
            (Verdict::Hold(old_terms), Verdict::Hold(new_terms)) => {
                let directions = [C::EasierApproval, C::HarderApproval];
                compare_strictness(old_terms, new_terms, is_hold_at_least_as_strict, directions)
            }
            (_, Verdict::Allow) => vec![C::Allowed],
        }
    }

    /// Returns the changes to the session's time limits, visible server activity and database role.
    fn session_changes(before: &ReplayedDecision, after: &ReplayedDecision) -> DecisionChanges {
        let mut changes = DecisionChanges::new();

        // One set of time limits is as strict as another if none of its limits is higher.
        let is_as_strict = |limits: &[u64; 5], others: &[u64; 5]| {
            limits.iter().zip(others).all(|(limit, other)| limit <= other)
        };
        let limit_changes = compare_strictness(
            &before.session_limits,
            &after.session_limits,
            is_as_strict,
            [DecisionChange::LooserLimits, DecisionChange::TighterLimits],
        );
        for change in limit_changes {
            changes.insert((change, "session limits".to_owned()));
        }

        // Seeing more kinds of server activity counts as unmasking.
        if after.visible_activity > before.visible_activity {
            changes.insert((DecisionChange::Unmasked, "server activity".to_owned()));
        }
        if after.visible_activity < before.visible_activity {
            changes.insert((DecisionChange::Masked, "server activity".to_owned()));
        }

        if before.role != after.role {
            changes.insert((DecisionChange::OtherRole, after.role.clone().unwrap_or_default()));
        }
        changes
    }

    /// Returns a change for each column that the statement reads and whose mask differs.
    fn mask_changes(&self, before: &ColumnMasks, after: &ColumnMasks) -> DecisionChanges {
        let mut changes = DecisionChanges::new();
        for table in &self.facts.reads {
            for name in &table.columns {
                let column = ColumnRef {
                    schema: table.schema.clone(),
                    relation: table.name.clone(),
                    column: name.clone(),
                };
                let old_mask = mask_kind_of_column(before, &column);
                let new_mask = mask_kind_of_column(after, &column);

                // A change that reveals anything new counts as unmasking, whatever else it hides.
                if !Self::hides_all_of(new_mask.as_ref(), old_mask.as_ref()) {
                    changes.insert((DecisionChange::Unmasked, column.to_string()));
                } else if !Self::hides_all_of(old_mask.as_ref(), new_mask.as_ref()) {
                    changes.insert((DecisionChange::Masked, column.to_string()));
                }

                // The right to match a masked column's real values also reveals more of them.
                let gains_matching =
                    after.may_match_real_values(&column) && !before.may_match_real_values(&column);
                if gains_matching && old_mask.is_some() {
                    changes.insert((DecisionChange::Unmasked, column.to_string()));
                }
            }
        }

        changes
    }

    /// Returns true if `mask` hides everything that `other` hides. An absent mask hides nothing.
    fn hides_all_of(mask: Option<&MaskKind>, other: Option<&MaskKind>) -> bool {
        let Some(other) = other else { return true };
        let Some(mask) = mask else { return false };
        *mask == MaskKind::Redact || mask.clone().combine(other.clone()) == *mask
    }
}

/// Returns the columns that the classifier can have found harmless keys in, each with such a key. A record has neither a
/// column's type nor its keys.
fn possible_documents(sensitive: &[ColumnSensitivity]) -> Vec<ColumnSensitivity> {
    const DOCUMENT_TAGS: [&str; 2] = ["pii.free_text", "secret.key"];

    let documents = sensitive.iter().filter(|it| DOCUMENT_TAGS.contains(&it.tag.as_str()));
    let columns: BTreeSet<&ColumnRef> = documents.map(|it| &it.column).collect();
    let tagged = sensitive.iter().filter(|it| columns.contains(&it.column));
    tagged
        .map(|it| ColumnSensitivity { harmless_keys: ["key".to_owned()].into(), ..it.clone() })
        .collect()
}

/// Returns true if a statement may no longer match or compute on a masked column. Its facts do not say whether it does.
fn loses_use_of_mask(before: &ColumnMasks, after: &ColumnMasks, column: &ColumnRef) -> bool {
    let masks = after.masks_of_relation(&column.schema, &column.relation);
    masks.is_some_and(|it| it.contains_key(&column.column))
        && [ColumnMasks::may_match_real_values, ColumnMasks::may_compute_on_mask]
            .iter()
            .any(|may| may(before, column) && !may(after, column))
}

/// Returns `looser` if `new` is less strict than `old` in any respect, and otherwise `tighter` if it is stricter.
fn compare_strictness<T>(
    old: &T,
    new: &T,
    is_as_strict: impl Fn(&T, &T) -> bool,
    [looser, tighter]: [DecisionChange; 2],
) -> Vec<DecisionChange> {
    match (is_as_strict(new, old), is_as_strict(old, new)) {
        (false, _) => vec![looser],
        (true, false) => vec![tighter],
        (true, true) => Vec::new(),
    }
}

/// Returns true if `limits` allow nothing that `other` does not.
fn are_limits_at_least_as_strict(limits: &Limits, other: &Limits) -> bool {
    let has_caps = is_cap_as_strict(limits.rows_max, other.rows_max)
        && is_cap_as_strict(limits.bytes_max, other.bytes_max)
        && is_cap_as_strict(limits.rows_affected_max, other.rows_affected_max);
    let keeps_read_only = limits.read_only || !other.read_only;

    // Every budget of `other` needs a counterpart that is at least as strict.
    let has_budgets = other.budgets.iter().all(|other_budget| {
        limits.budgets.iter().any(|budget| is_budget_as_strict(budget, other_budget))
    });

    // Without a rule, a low default caps the revealed bits. An explicit cap may therefore be
    // looser than none, and needs a counterpart in `other` that is at least as high.
    let has_leak_limits = limits.bits.iter().all(|cap| {
        other.bits.iter().any(|other_cap| {
            cap.principal == other_cap.principal && cap.bits_max <= other_cap.bits_max
        })
    });

    has_caps && keeps_read_only && has_budgets && has_leak_limits
}

/// Returns true if `budget` is for the same principal and window as `other`, and allows no more.
fn is_budget_as_strict(budget: &writ_model::Budget, other: &writ_model::Budget) -> bool {
    budget.principal == other.principal
        && budget.span == other.span
        && is_cap_as_strict(budget.rows_max, other.rows_max)
        && is_cap_as_strict(budget.bytes_max, other.bytes_max)
}

/// Returns true if `cap` is not higher than `other`. `None` means that there is no cap.
fn is_cap_as_strict(cap: Option<u64>, other: Option<u64>) -> bool {
    cap.unwrap_or(u64::MAX) <= other.unwrap_or(u64::MAX)
}

/// Returns true if an approval under `one` also satisfies `other`.
fn is_hold_at_least_as_strict(one: &HoldTerms, other: &HoldTerms) -> bool {
    let mut both = one.clone();
    both.merge(other);
    (both.steps(), both.step_up, both.confirm) == (one.steps(), one.step_up, one.confirm)
        && (&both.ticket_patterns, both.approve_in_slack)
            == (&one.ticket_patterns, one.approve_in_slack)
}

/// Returns the rules that explain a difference: those of the stricter decision that the other lacks, or else
/// those that only the other has.
fn differing_rules(stricter: &Decision, other: &Decision) -> String {
    let only = |one: &Decision, two: &Decision| -> Vec<String> {
        one.rules.iter().filter(|it| !two.rules.contains(it)).map(ToString::to_string).collect()
    };
    let candidates = [
        only(stricter, other),
        only(other, stricter),
        stricter.rules.iter().map(ToString::to_string).collect(),
    ];
    candidates.into_iter().find(|it| !it.is_empty()).unwrap_or_default().join(", ")
}

/// Returns the rules that put other limits on the statement than before.
fn differing_limit_rules(policies: ReplayPolicies<'_>, old: &Decision, new: &Decision) -> String {
    let differs = |rule: &&RuleId| {
        let before = if old.rules.contains(rule) { policies.current.limits_of(rule) } else { None };
        let after = if new.rules.contains(rule) { policies.proposed.limits_of(rule) } else { None };
        before != after
    };
    let rules: BTreeSet<&RuleId> = old.rules.iter().chain(&new.rules).filter(differs).collect();
    rules.into_iter().map(RuleId::as_str).collect::<Vec<_>>().join(", ")
}

/// Appends a copy of each of `contexts` for each of `values`, with that value `set`.
fn add_context_variants<T>(
    contexts: &mut Vec<RequestContext>,
    values: &[T],
    set: impl Fn(&mut RequestContext, &T),
) {
    let originals = contexts.clone();
    for original in &originals {
        for value in values {
            let mut variant = original.clone();
            set(&mut variant, value);
            contexts.push(variant);
        }
    }
}

/// Returns how `masks` hide `column`, or `None` if they do not.
fn mask_kind_of_column(masks: &ColumnMasks, column: &ColumnRef) -> Option<MaskKind> {
    let table_masks = masks.masks_of_relation(&column.schema, &column.relation)?;
    let mask = table_masks.get(&column.column)?;
    Some(mask.kind.clone())
}
