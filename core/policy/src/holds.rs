//! Parses the annotations that say who approves, and combines those of several rules.

use cedar_policy::{Effect, Policy};
use writ_model::approval::impact::RowMargin;
use writ_model::approval::ticket;
use writ_model::{
    ApprovalStep, Denial, DurationMs, GroupName, HoldTerms, RuleId, StatementFacts, StatementKind,
};

use crate::access;

/// The time for which a request waits if its rule has no `@expires`.
const EXPIRES_DEFAULT: DurationMs = DurationMs::from_seconds(15 * 60);

/// The name in `@approvers` that stands for the group that owns the database.
pub(crate) const OWNER_PLACEHOLDER: &str = "owner";

const HOLD_ANNOTATIONS: [&str; 10] = [
    "approvers",
    "then_approvers",
    "quorum",
    "expires",
    "step_up",
    "confirm",
    "dry_run",
    "row_margin",
    "ticket",
    "approve_in_slack",
];

/// The approval terms of one rule, before they are applied to a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RuleHold {
    pub(crate) terms: HoldTerms,
    /// The value of `@dry_run`, if the rule has one.
    pub(crate) dry_run: Option<bool>,
}

impl RuleHold {
    /// Parses the annotations that say how a rule's requests are approved. Returns `None` if the
    /// rule does not ask for an approval. An error is a message for the rule's author.
    ///
    /// The terms are validated when policy is compiled, so that no request waits without an
    /// approver.
    pub(crate) fn from_policy(id: &RuleId, policy: &Policy) -> Result<Option<Self>, String> {
        // Two kinds of rule have approval terms: a `permit` of temporary access, and a `forbid` of
        // running statements without approval.
        let is_permit = policy.effect() == Effect::Permit;
        let action = access::approval_action_of_rule(policy);
        let is_access_rule = is_permit && access::is_temporary_access_rule(policy);
        let holds_statements = !is_permit && action == Some("WithoutApproval");
        if !is_access_rule && !holds_statements {
            if let Some(key) = first_annotation(policy, &HOLD_ANNOTATIONS) {
                return Err(format!(
                    "@{key} is only valid on `forbid (…, action == Action::\"WithoutApproval\", …)`; \
                     use that form, or remove the annotation"
                ));
            }
            return Ok(None);
        }

        let statement_only_keys = ["confirm", "dry_run", "row_margin", "approve_in_slack"];
        if is_access_rule && let Some(key) = first_annotation(policy, &statement_only_keys) {
            return Err(format!("@{key} has no effect on a request for access; remove it"));
        }

        let dry_run = match policy.annotation("dry_run") {
            None => None,
            Some("") => Some(true),
            Some("off") => Some(false),
            Some(_) => return Err("write @dry_run, or @dry_run(\"off\")".to_owned()),
        };
        let terms = parse_hold_terms(id, policy)?;
        let hold = Self { terms, dry_run };

        // A rule can name the database's owner as an approver. A request for temporary access is
        // for a group, which has no owner, unless it is a request to deploy to a database.
        let is_for_group = is_access_rule && action != Some(access::DEPLOYMENT_ACTION);
        if is_for_group && hold.has_owner_approver() {
            return Err("a group has no owner; name the approvers' group in @approvers".to_owned());
        }

        Ok(Some(hold))
    }

    fn is_owner_first_approver(&self) -> bool {
        self.terms
            .steps()
            .first()
            .is_some_and(|step| step.approvers.iter().any(is_owner_placeholder))
    }

    fn has_owner_approver(&self) -> bool {
        self.terms.steps().iter().any(|step| step.approvers.iter().any(is_owner_placeholder))
    }
}

fn is_owner_placeholder(group: &GroupName) -> bool {
    group.as_str() == OWNER_PLACEHOLDER
}

/// Parses the annotations that say who approves a held request, and on what terms.
fn parse_hold_terms(id: &RuleId, policy: &Policy) -> Result<HoldTerms, String> {
    let first_approvers = parse_groups_annotation(policy, "approvers")?;
    let then_approvers = parse_groups_annotation(policy, "then_approvers")?;
    let step_up = parse_flag_annotation(policy, "step_up")?;
    let confirm = parse_flag_annotation(policy, "confirm")?;

    // A rule needs approvers, unless it asks only for the requester's own confirmation.
    let is_confirmation_only = confirm && !asks_for_votes(policy);
    if !is_confirmation_only {
        check_approvers_are_named(policy, &first_approvers, &then_approvers)?;
    }

    let approve_in_slack = parse_flag_annotation(policy, "approve_in_slack")?;
    if approve_in_slack && (step_up || is_confirmation_only) {
        return Err(
            "Slack cannot be used for a confirmation or with @step_up; remove @approve_in_slack"
                .to_owned(),
        );
    }

    let (earlier_steps, final_step) =
        parse_approval_steps(policy, first_approvers, then_approvers)?;
    let reason = match policy.annotation("reason") {
        Some(reason) => reason.to_owned(),
        None => format!("rule {id} holds it"),
    };
    let expires = parse_duration_annotation(policy, "expires")?.unwrap_or(EXPIRES_DEFAULT);
    let row_margin = policy.annotation("row_margin").map(parse_row_margin).transpose()?;
    let ticket_patterns = match policy.annotation("ticket") {
        Some(pattern) => vec![parse_ticket_pattern(pattern)?],
        None => Vec::new(),
    };

    Ok(HoldTerms {
        expires,
        confirm_each_run: is_confirmation_only,
        // `combine_holds` decides this for each statement.
        dry_run: false,
        row_margin,
        approvers: final_step.approvers,
        quorum: final_step.quorum,
        reason,
        step_up,
        confirm,
        earlier_steps,
        ticket_patterns,
        approve_in_slack,
    })
}

/// Returns true if a rule has an annotation about the votes of approvers.
fn asks_for_votes(policy: &Policy) -> bool {
    first_annotation(policy, &["approvers", "then_approvers", "quorum"]).is_some()
}

/// Checks that `@approvers` names a group, and that `@then_approvers` does too if it is present.
fn check_approvers_are_named(
    policy: &Policy,
    first_approvers: &[GroupName],
    then_approvers: &[GroupName],
) -> Result<(), String> {
    if first_approvers.is_empty() {
        return Err(
            "a rule that holds statements must name its approvers; add @approvers(\"GROUP\")"
                .to_owned(),
        );
    }
    if then_approvers.is_empty() && policy.annotation("then_approvers").is_some() {
        return Err("@then_approvers names no group; write @then_approvers(\"GROUP\")".to_owned());
    }
    Ok(())
}

/// Returns a rule's earlier approval steps and its final one. `@quorum` applies to the first step.
fn parse_approval_steps(
    policy: &Policy,
    first_approvers: Vec<GroupName>,
    then_approvers: Vec<GroupName>,
) -> Result<(Vec<ApprovalStep>, ApprovalStep), String> {
    let quorum = match policy.annotation("quorum") {
        Some(text) => parse_quorum(text)?,
        None if asks_for_votes(policy) => 1,
        None => 0,
    };
    let first_step = ApprovalStep { approvers: first_approvers, quorum };
    if then_approvers.is_empty() {
        return Ok((Vec::new(), first_step));
    }

    // `@then_approvers` adds a final step, in which one approval is enough.
    Ok((vec![first_step], ApprovalStep { approvers: then_approvers, quorum: 1 }))
}

/// Parses the value of `@quorum`.
fn parse_quorum(text: &str) -> Result<u32, String> {
    match text.parse::<u32>() {
        Ok(count) if count > 0 => Ok(count),
        _ => Err(format!("@quorum(\"{text}\") is not a number of people; write 1 or more")),
    }
}

/// Returns the first of `keys` that the rule has as an annotation.
fn first_annotation(policy: &Policy, keys: &[&'static str]) -> Option<&'static str> {
    keys.iter().copied().find(|key| policy.annotation(key).is_some())
}

fn parse_ticket_pattern(pattern: &str) -> Result<String, String> {
    ticket::validate_pattern(pattern).map(|()| pattern.to_owned()).map_err(|problem| {
        format!("the pattern of @ticket is invalid: {problem}; write a regular expression such as \"CHG[0-9]+\"")
    })
}

/// Parses `@row_margin`: a percentage, a number of rows, or both. The larger one applies.
fn parse_row_margin(text: &str) -> Result<RowMargin, String> {
    let mut margin = RowMargin { percent: 0, rows_min: 0 };
    for part in text.split(',').map(str::trim) {
        let field = if part.ends_with('%') { &mut margin.percent } else { &mut margin.rows_min };
        *field = part.trim_end_matches(['%', ' ']).parse().map_err(|_| {
            format!("@row_margin(\"{text}\") is not a margin; write a value such as \"25%\", \"25%, 100\" or \"0\"")
        })?;
    }
    Ok(margin)
}

fn parse_groups_annotation(policy: &Policy, key: &str) -> Result<Vec<GroupName>, String> {
    let names = policy.annotation(key).unwrap_or_default().split(',').map(str::trim);
    let names = names.filter(|name| !name.is_empty());
    names.map(|name| name.parse().map_err(|e| format!("@{key}: {e}"))).collect()
}

/// Returns true if the rule has an annotation that takes no value.
fn parse_flag_annotation(policy: &Policy, key: &str) -> Result<bool, String> {
    match policy.annotation(key) {
        None => Ok(false),
        Some("") => Ok(true),
        Some(_) => Err(format!("@{key} takes no value; write just @{key}")),
    }
}

/// Parses an annotation whose value is a duration.
pub(crate) fn parse_duration_annotation(
    policy: &Policy,
    key: &str,
) -> Result<Option<DurationMs>, String> {
    let parse = |text: &str| text.parse().ok().filter(|it| *it >= DurationMs::from_seconds(1));
    let Some(text) = policy.annotation(key) else { return Ok(None) };
    parse(text).map(Some).ok_or_else(|| {
        format!(
            "@{key}(\"{text}\") is not a duration; write a value such as \"90s\", \"15m\" or \"2h\""
        )
    })
}

/// Combines the approval terms (holds) of several rules into terms that satisfy all of them.
/// Returns `None` if `holds` is empty.
///
/// `owner` is the group that owns the database. It replaces the placeholder with which a rule names
/// the owner as an approver.
pub(crate) fn combine_holds(
    mut holds: Vec<RuleHold>,
    owner: &str,
    facts: &StatementFacts,
) -> Result<Option<HoldTerms>, Denial> {
    // The order of merging becomes the order of the approval steps. The owner is asked first, so
    // the holds that start with the owner move to the front (`false` sorts before `true`).
    holds.sort_by_key(|hold| !hold.is_owner_first_approver());
    let mut combined: Option<HoldTerms> = None;
    for hold in &mut holds {
        replace_owner_placeholder(&mut hold.terms, owner)?;
        match &mut combined {
            Some(combined) => combined.merge(&hold.terms),
            None => combined = Some(hold.terms.clone()),
        }
    }

    // A dry run measures the statement's effect before it is approved. UPDATE and DELETE get one by
    // default, and other writes if a rule requests it. One rule that turns it off overrides both.
    let is_turned_off = holds.iter().any(|hold| hold.dry_run == Some(false));
    let is_requested = holds.iter().any(|hold| hold.dry_run == Some(true));
    let is_default = facts.kinds.contains(&StatementKind::Update)
        || facts.kinds.contains(&StatementKind::Delete);
    let is_wanted = is_default || (is_requested && facts.may_write());
    let dry_run = is_wanted && !is_turned_off;

    // The row margin is how far the real run may exceed the dry run. The smallest one applies.
    let margins = holds.iter().filter_map(|hold| hold.terms.row_margin);
    let row_margin = margins.reduce(smaller_margin);

    Ok(combined.map(|terms| HoldTerms { dry_run, row_margin, ..terms }))
}

/// Replaces the placeholder for the database's owner with that group, in every step of `terms`.
fn replace_owner_placeholder(terms: &mut HoldTerms, owner: &str) -> Result<(), Denial> {
    let earlier_approvers = terms.earlier_steps.iter_mut().flat_map(|step| &mut step.approvers);
    let approvers = earlier_approvers.chain(&mut terms.approvers);
    for group in approvers.filter(|group| is_owner_placeholder(group)) {
        *group = owner.parse().map_err(|_| Denial {
            reason: "the statement needs its owner's approval, and the database has no owner"
                .to_owned(),
            next_step: "ask an administrator to set the database's owner to a group".to_owned(),
        })?;
    }
    Ok(())
}

/// Returns a margin that is no larger than either of the two.
fn smaller_margin(first: RowMargin, second: RowMargin) -> RowMargin {
    RowMargin {
        percent: first.percent.min(second.percent),
        rows_min: first.rows_min.min(second.rows_min),
    }
}

/// Parses `@exempt_from`: the ids of the rules whose holds do not apply where this rule matches.
pub(crate) fn parse_exemptions(policy: &Policy) -> Result<Vec<RuleId>, String> {
    let Some(list) = policy.annotation("exempt_from") else { return Ok(Vec::new()) };
    if policy.effect() == Effect::Forbid
        || access::approval_action_of_rule(policy) != Some("WithoutApproval")
    {
        return Err("@exempt_from is only valid on `permit (…, action == Action::\"WithoutApproval\", …)`; \
                    use that form, or remove the annotation"
            .to_owned());
    }
    list.split(',').map(|id| id.trim().parse().map_err(|e| format!("@exempt_from: {e}"))).collect()
}
