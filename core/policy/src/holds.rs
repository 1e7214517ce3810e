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
    /// Parses a rule's terms. They are validated here so that a hold without approvers never reaches
    /// an edge.
    pub(crate) fn from_policy(id: &RuleId, policy: &Policy) -> Result<Option<Self>, String> {
        let has_annotation = |key: &&str| policy.annotation(key).is_some();
        let is_permit = policy.effect() == Effect::Permit;
        let is_access_rule = is_permit && access::is_temporary_access_rule(policy);
        let holds_statements =
            !is_permit && access::approval_action_of_rule(policy) == Some("WithoutApproval");
        if !is_access_rule && !holds_statements {
            if let Some(key) = HOLD_ANNOTATIONS.into_iter().find(has_annotation) {
                return Err(format!(
                    "@{key} is only valid on `forbid (…, action == Action::\"WithoutApproval\", …)`; \
                     use that form, or remove the annotation"
                ));
            }
            return Ok(None);
        }

        let statement_annotations = ["confirm", "dry_run", "row_margin", "approve_in_slack"];
        if is_access_rule && let Some(key) = statement_annotations.into_iter().find(has_annotation)
        {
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
        if is_access_rule
            && hold.has_owner_approver()
            && access::approval_action_of_rule(policy) != Some(access::DEPLOYMENT_ACTION)
        {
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

fn parse_hold_terms(id: &RuleId, policy: &Policy) -> Result<HoldTerms, String> {
    let approvers = parse_groups_annotation(policy, "approvers")?;
    let later = parse_groups_annotation(policy, "then_approvers")?;
    let step_up = parse_flag_annotation(policy, "step_up")?;
    let confirm = parse_flag_annotation(policy, "confirm")?;

    let has = |key: &&str| policy.annotation(key).is_some();
    let wants_votes = ["approvers", "then_approvers", "quorum"].iter().any(has);
    if approvers.is_empty() && (wants_votes || !confirm) {
        return Err(
            "a rule that holds statements must name its approvers; add @approvers(\"GROUP\")"
                .to_owned(),
        );
    }
    if later.is_empty() && has(&"then_approvers") {
        return Err("@then_approvers names no group; write @then_approvers(\"GROUP\")".to_owned());
    }

    let approve_in_slack = parse_flag_annotation(policy, "approve_in_slack")?;
    if approve_in_slack && (step_up || !wants_votes) {
        return Err(
            "Slack cannot be used for a confirmation or with @step_up; remove @approve_in_slack"
                .to_owned(),
        );
    }

    let quorum = match policy.annotation("quorum") {
        None => u32::from(wants_votes),
        Some(text) => match text.parse::<u32>() {
            Ok(count) if count > 0 => count,
            _ => {
                return Err(format!(
                    "@quorum(\"{text}\") is not a number of people; write 1 or more"
                ));
            }
        },
    };
    let (earlier_steps, approvers, quorum) = if later.is_empty() {
        (Vec::new(), approvers, quorum)
    } else {
        (vec![ApprovalStep { approvers, quorum }], later, 1)
    };

    let reason = match policy.annotation("reason") {
        Some(reason) => reason.to_owned(),
        None => format!("rule {id} holds it"),
    };
    let expires = parse_duration_annotation(policy, "expires")?.unwrap_or(EXPIRES_DEFAULT);
    let row_margin = policy.annotation("row_margin").map(parse_row_margin).transpose()?;
    let ticket_pattern = policy.annotation("ticket").map(parse_ticket_pattern).transpose()?;

    Ok(HoldTerms {
        expires,
        confirm_each_run: !wants_votes,
        dry_run: false,
        row_margin,
        approvers,
        quorum,
        reason,
        step_up,
        confirm,
        earlier_steps,
        ticket_patterns: ticket_pattern.into_iter().collect(),
        approve_in_slack,
    })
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

/// Combines the terms of all rules that hold a statement. The owner is asked first. Returns `None` if
/// no rule holds it.
pub(crate) fn combine_holds(
    mut holds: Vec<RuleHold>,
    owner: &str,
    facts: &StatementFacts,
) -> Result<Option<HoldTerms>, Denial> {
    holds.sort_by_key(|hold| !hold.is_owner_first_approver());
    let mut combined: Option<HoldTerms> = None;
    for RuleHold { terms, dry_run: _ } in &mut holds {
        let earlier_approvers = terms.earlier_steps.iter_mut().flat_map(|step| &mut step.approvers);
        let approvers = earlier_approvers.chain(&mut terms.approvers);
        for group in approvers.filter(|group| is_owner_placeholder(group)) {
            *group = owner.parse().map_err(|_| Denial {
                reason: "the statement needs its owner's approval, and the database has no owner"
                    .to_owned(),
                next_step: "ask an administrator to set the database's owner to a group".to_owned(),
            })?;
        }

        match &mut combined {
            Some(combined) => combined.merge(terms),
            None => combined = Some(terms.clone()),
        }
    }

    let is_turned_off = holds.iter().any(|hold| hold.dry_run == Some(false));
    let is_requested = holds.iter().any(|hold| hold.dry_run == Some(true));
    let is_default = facts.kinds.contains(&StatementKind::Update)
        || facts.kinds.contains(&StatementKind::Delete);
    let dry_run = !is_turned_off && (is_default || (is_requested && facts.may_write()));

    let smaller = |a: RowMargin, b: RowMargin| RowMargin {
        percent: a.percent.min(b.percent),
        rows_min: a.rows_min.min(b.rows_min),
    };
    let row_margin = holds.iter().filter_map(|hold| hold.terms.row_margin).reduce(smaller);

    Ok(combined.map(|terms| HoldTerms { dry_run, row_margin, ..terms }))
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
