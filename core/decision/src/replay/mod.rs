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

    /// Returns the contexts that differ from `known` only in inputs that are not recorded.
    #[must_use]
    pub fn possible_contexts(
        &self,
        known: RequestContext,
        who: PrincipalKind,
        facts: &StatementFacts,
    ) -> Vec<RequestContext> {
        let has_console_name =
            known.application_name == writ_model::channel::CONSOLE_APPLICATION_NAME;
        let is_delegated = known.delegated.is_some();
        let mut contexts = vec![known];

        // Any client can use that name.
        if has_console_name {
            let is_export = facts.kinds.contains(&writ_model::StatementKind::CopyOut);
            let channel =
                if is_export { SessionChannel::ConsoleExport } else { SessionChannel::Console };
            add_context_variants(&mut contexts, &[channel], |context, channel| {
                context.channel = *channel
            });
        }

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

        if who != PrincipalKind::Service {
            add_context_variants(&mut contexts, &self.logins, |context, login| {
                let login =
                    AuthenticationFacts { auth_time: context.now.seconds(), ..login.clone() };
                context.authentication = Some(Arc::new(login));
            });
        }

        if self.reads_usage {
            let high_usage =
                Usage { rows: COUNT_ABOVE_THRESHOLDS, bytes: COUNT_ABOVE_THRESHOLDS, bits: 0 };
            add_context_variants(&mut contexts, &[high_usage], |context, usage| {
                context.usage = *usage
            });
        }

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
            role: Default::default(),
            session_limits: Default::default(),
            visible_activity: Default::default(),
        }
    }
}

impl RecordedDecision<'_> {
    /// Returns the changes that the proposed policy makes to this statement. The set is empty if there are none.
    pub fn replay(
        &self,
        policies: ReplayPolicies<'_>,
        inputs: &[ReplayInputs],
    ) -> Result<DecisionChanges, ReplayObstacle> {
        let mut agreed_changes: Option<DecisionChanges> = None;
        for ReplayInputs { past_actor, current_actor, proposed_actor, context } in inputs {
            let past = self.decide(policies.recorded, past_actor, context);
            if !self.agrees_with_policy_decision(&past.decision) {
                continue;
            }

            let is_unchanged_since =
                std::ptr::eq(policies.recorded, policies.current) && past_actor == current_actor;
            let before = if is_unchanged_since {
                past
            } else {
                self.decide(policies.current, current_actor, context)
            };
            let after = self.decide(policies.proposed, proposed_actor, context);

            if self.is_opaque_due_to_masks() && before.masks != after.masks {
                return Err(ReplayObstacle::DependsOnMasks);
            }
            let may_fail = self
                .sensitive
                .iter()
                .any(|sensitive| loses_use_of_mask(&before.masks, &after.masks, &sensitive.column));
            let changes = self.diff_decisions(policies, before, after);
            if may_fail && changes.is_empty() {
                return Err(ReplayObstacle::DependsOnMasks);
            }

            // All inputs that explain the recorded decision must give the same changes.
            if agreed_changes.is_some_and(|agreed| agreed != changes) {
                return Err(ReplayObstacle::UnrecordedInput);
            }
            agreed_changes = Some(changes);
        }

        agreed_changes.ok_or(ReplayObstacle::NotReproduced)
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

        match session.masks_for_columns(self.sensitive) {
            Ok(masks) => ReplayedDecision {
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
            _ if self.rule_ids().any(|it| it == BUDGET_EXHAUSTED_RULE) => {
                return !matches!(decision.verdict, Verdict::Deny(_));
            }
            _ if self.is_template_run() || self.rule_ids().any(|it| it == OBSERVED_HOLD_RULE) => {
                "hold"
            }
            "mask" => "allow",
            other => other,
        };

        let of_policy = self.rule_ids().filter(|it| {
            ![OBSERVED_HOLD_RULE, READ_UNTRUSTED_TEXT_RULE].contains(it)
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

    fn diff_decisions(
        &self,
        policies: ReplayPolicies<'_>,
        mut before: ReplayedDecision,
        mut after: ReplayedDecision,
    ) -> DecisionChanges {
        use DecisionChange as C;
        for ReplayedDecision { decision, .. } in [&mut before, &mut after] {
            if self.is_template_run() && matches!(decision.verdict, Verdict::Hold(_)) {
                decision.verdict = Verdict::Allow;
            }
        }

        let old = &before.decision;
        let new = &after.decision;
        let kinds = match (&old.verdict, &new.verdict) {
            (Verdict::Deny(_), Verdict::Deny(_)) => vec![],
            (_, Verdict::Deny(_)) => vec![C::Refused],
            (Verdict::Deny(_), Verdict::Hold(_)) => vec![C::Approvable],
            (Verdict::Allow, Verdict::Hold(_)) => vec![C::Held],
            (Verdict::Allow, Verdict::Allow) => compare_strictness(
                &old.limits,
                &new.limits,
                are_limits_at_least_as_strict,
                [C::LooserLimits, C::TighterLimits],
            ),
            (Verdict::Hold(old), Verdict::Hold(new)) => compare_strictness(
                old,
                new,
                is_hold_at_least_as_strict,
                [C::EasierApproval, C::HarderApproval],
            ),
            (_, Verdict::Allow) => vec![C::Allowed],
        };

        let with_cause = |kind: C| match kind {
            C::LooserLimits | C::TighterLimits => (kind, differing_limit_rules(policies, old, new)),
            _ if kind.widens_access() => (kind, differing_rules(old, new)),
            _ => (kind, differing_rules(new, old)),
        };
        let mut changes: DecisionChanges = kinds.into_iter().map(with_cause).collect();

        let connects = |it: &Decision| !matches!(it.verdict, Verdict::Deny(_));
        if connects(old) && connects(new) {
            changes.extend(self.mask_changes(&before.masks, &after.masks));

            let is_lower =
                |one: &[u64; 5], other: &[u64; 5]| one.iter().zip(other).all(|(a, b)| a <= b);
            let limits = compare_strictness(
                &before.session_limits,
                &after.session_limits,
                is_lower,
                [C::LooserLimits, C::TighterLimits],
            );
            changes.extend(limits.into_iter().map(|kind| (kind, "session limits".to_owned())));

            let activity = compare_strictness(
                &before.visible_activity,
                &after.visible_activity,
                usize::le,
                [C::Unmasked, C::Masked],
            );
            changes.extend(activity.into_iter().map(|kind| (kind, "server activity".to_owned())));

            let other_role = (before.role != after.role).then(|| after.role.unwrap_or_default());
            changes.extend(other_role.map(|role| (C::OtherRole, role)));
        }

        changes
    }

    fn mask_changes(&self, before: &ColumnMasks, after: &ColumnMasks) -> DecisionChanges {
        // An absent mask hides nothing.
        let hides_all_of = |one: &Option<MaskKind>, other: &Option<MaskKind>| match (one, other) {
            (Some(one), Some(other)) => {
                one.clone().combine(other.clone()) == *one || *one == MaskKind::Redact
            }
            (_, other) => other.is_none(),
        };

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

                let directions = [DecisionChange::Unmasked, DecisionChange::Masked];
                let mut kinds = compare_strictness(&old_mask, &new_mask, hides_all_of, directions);
                let gains_matching =
                    after.may_match_real_values(&column) && !before.may_match_real_values(&column);
                if gains_matching && old_mask.is_some() {
                    kinds.push(DecisionChange::Unmasked);
                }
                changes.extend(kinds.into_iter().map(|kind| (kind, column.to_string())));
            }
        }

        changes
    }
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

/// Returns true if `one` allows nothing that `other` does not.
fn are_limits_at_least_as_strict(one: &Limits, other: &Limits) -> bool {
    let is_lower = |own: Option<u64>, theirs: Option<u64>| {
        own.unwrap_or(u64::MAX) <= theirs.unwrap_or(u64::MAX)
    };
    let has_budget = |theirs: &writ_model::Budget| {
        let mut own = one
            .budgets
            .iter()
            .filter(|it| (&it.principal, it.span) == (&theirs.principal, theirs.span));
        own.any(|it| {
            is_lower(it.rows_max, theirs.rows_max) && is_lower(it.bytes_max, theirs.bytes_max)
        })
    };

    // Without a rule, a low default applies to guesses. Any new value may therefore be higher.
    let has_bits = |own: &writ_model::LeakLimit| {
        other.bits.iter().any(|it| it.principal == own.principal && own.bits_max <= it.bits_max)
    };

    is_lower(one.rows_max, other.rows_max)
        && is_lower(one.bytes_max, other.bytes_max)
        && is_lower(one.rows_affected_max, other.rows_affected_max)
        && one.read_only >= other.read_only
        && other.budgets.iter().all(has_budget)
        && one.bits.iter().all(has_bits)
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
