//! The refusals of statements for which masks would leak data (E3) or give a wrong answer (E10).

use writ_model::approval::access::RequestedAccess;
use writ_model::mask::MaskMisuse;
use writ_model::{
    ColumnMasks, ColumnRef, Decision, Denial, DurationMs, OpaqueReason, PrincipalKind,
    StatementFacts, Verdict,
};
use writ_policy::session::{PolicyContext, builtin_denial};
use writ_policy::{ColumnSensitivity, PolicySubject};

use crate::opaque::is_denied_as_opaque;

/// The rule that the refusal of a computation names.
const MASKED_COMPUTATION_RULE: &str = "masked-computation";
/// The rule that the refusal of a statement that cannot be masked names.
const UNMASKABLE_RULE: &str = "unmaskable";
/// The duration that a hint suggests for temporary access, unless the rule allows less.
const SUGGESTED_ACCESS_DURATION: DurationMs = DurationMs::from_seconds(60 * 60);

/// Turns `decision` into the refusal of a statement that cannot be masked.
pub fn refuse_unmaskable(decision: &mut Decision) {
    decision.rules.extend(UNMASKABLE_RULE.parse().ok());
    decision.verdict = Verdict::Deny(Denial {
        reason: "the statement uses masked columns in a way that cannot be masked safely".into(),
        next_step: "leave those columns out, or ask an administrator for unmasked access".into(),
    });
}

/// Says how the principal gets the real values of a statement's sensitive `columns`. `can_run` tells whether the
/// statement runs under other masks.
pub fn describe_way_to_access(
    policy: &PolicyContext<'_>,
    columns: &[ColumnSensitivity],
    can_run: impl Fn(&ColumnMasks) -> bool,
) -> String {
    if let Some(access) = find_access_that_helps(policy, columns, can_run) {
        return describe_access_request(&access);
    }

    let id = &policy.subject.actor.principal.id;
    match id.kind() {
        PrincipalKind::User => {
            "ask an administrator for access, for another mask, or to declare a reporting view safe"
                .to_owned()
        }
        PrincipalKind::Service => {
            format!("ask an administrator to declare what {id} sees, or another mask for it")
        }
        PrincipalKind::Agent => "ask the person you act for to run the statement".to_owned(),
    }
}

/// Adds a request for access to the refusal of a statement that cannot be masked, if the statement runs with that
/// access. `facts` are the statement's, and `can_run` tells whether it can be masked under other masks.
pub fn suggest_access_request(
    decision: &mut Decision,
    policy: &PolicyContext<'_>,
    facts: &StatementFacts,
    columns: &[ColumnSensitivity],
    can_run: impl Fn(&ColumnMasks) -> bool,
) {
    let is_for_masks = is_denied_as_opaque(decision)
        || decision.rules.iter().any(|rule| rule.as_str() == UNMASKABLE_RULE);
    if !is_for_masks {
        return;
    }
    let Some(access) = find_access_that_helps(policy, columns, can_run) else { return };

    // Access lifts no refusal that has another cause.
    let mut maskable = facts.clone();
    maskable.opaque.retain(|reason| !matches!(reason, OpaqueReason::Rewrite(_)));
    if matches!(policy.evaluate(&maskable, columns).verdict, Verdict::Deny(_)) {
        return;
    }

    if let Verdict::Deny(denial) = &mut decision.verdict {
        let request = describe_access_request(&access);
        denial.next_step = format!("leave the masked columns out, or {request}");
    }
}

fn describe_access_request(access: &RequestedAccess) -> String {
    let duration = if access.duration >= SUGGESTED_ACCESS_DURATION {
        "1h".to_owned()
    } else {
        format!("{}s", access.duration.0 / 1_000)
    };
    let group = &access.group;
    format!("request access: writ access request --group {group} --for {duration} --reason TEXT")
}

/// Returns access that the principal may request, and with which the statement runs. If there are several groups, it is
/// the one that leaves the most columns masked.
fn find_access_that_helps(
    policy: &PolicyContext<'_>,
    columns: &[ColumnSensitivity],
    can_run: impl Fn(&ColumnMasks) -> bool,
) -> Option<RequestedAccess> {
    let PolicyContext { policies, subject, context, .. } = *policy;
    let amr = Vec::from_iter(context.authentication.iter().flat_map(|login| login.amr.clone()));
    let offers = policies.access_offers(&subject.actor.principal, [].iter(), context.now, &amr);

    let mut candidates = Vec::new();
    for (access, _) in offers.into_iter().filter(|(access, _)| !access.emergency) {
        let mut member = subject.actor.clone();
        member.principal.groups.insert(access.group.clone());
        let as_member = PolicySubject { actor: &member, ..subject };

        if let Ok(masks) = policies.masks(&as_member, context, columns)
            && can_run(&masks)
        {
            candidates.push((masks.iter().count(), access));
        }
    }
    candidates.into_iter().max_by_key(|(masked_count, _)| *masked_count).map(|(_, access)| access)
}

/// Returns the refusal of a statement that computes on the mask of `column`. `access_hint` says how to get its real values.
#[must_use]
pub fn computation_refusal(
    subject: &PolicySubject<'_>,
    column: &ColumnRef,
    misuse: MaskMisuse,
    access_hint: &str,
) -> Decision {
    const WRONG_ANSWER: &str =
        "so filtering, joining, grouping or aggregating on it would give a wrong answer";
    let (problem, next_step) = match misuse {
        MaskMisuse::Constant => (
            format!("is masked for you, {WRONG_ANSWER}"),
            format!("only select the column, or {access_hint}"),
        ),
        MaskMisuse::Unclassified => (
            format!("is masked until it is classified, {WRONG_ANSWER}"),
            format!(
                "a member of dba or admins can classify it, for example: \
                 writ databases classify {} {column} --harmless",
                subject.database.name
            ),
        ),
        MaskMisuse::HashComputation => (
            "is hashed for you, so this computation on it would give a wrong answer".to_owned(),
            format!("only select it, compare it for equality, join, group or count, also through lower() or a cast to text. Otherwise, {access_hint}"),
        ),
        MaskMisuse::HashLengths => (
            "is hashed for you, and is compared or combined with hashes of another length or type, which are never equal".to_owned(),
            "ask an administrator to mask both columns with a hash(N) that fits the shorter one".to_owned(),
        ),
        MaskMisuse::HashAndValue => (
            "is hashed for you, so it never equals a real value".to_owned(),
            format!("compare it with another hashed column, or with a hash that you have selected. Otherwise, {access_hint}"),
        ),
        MaskMisuse::MaskedTwice => (
            "may hold pseudonyms that its schema's owner has stored. Those are masked twice for you, and never equal the pseudonyms of their source".to_owned(),
            format!(
                "join it with another stored copy, or ask for the mask hash on a text column, which Writ recognizes when it is stored. \
                 A member of dba or admins can run: writ databases classify {} {column} with --harmless if it holds pseudonyms, or with --set TAG if it holds real values",
                subject.database.name
            ),
        ),
        MaskMisuse::HiddenOrder => (
            "is masked for you, so sorting by it would give a wrong answer".to_owned(),
            format!("sort by another column; in place of DISTINCT ON, use row_number() with PARTITION BY. Otherwise, {access_hint}"),
        ),
        MaskMisuse::Stored => (
            "is masked for you, so the statement would store its mask in place of the real value".to_owned(),
            format!("leave the column out, or {access_hint}"),
        ),
        MaskMisuse::HiddenKey => (
            "is masked for you except for its harmless keys, so this use of it would give a wrong answer".to_owned(),
            format!("select the column to see those keys. Only a constant path to one of them works, as in {}->>'key', and not another key, a function or a parameter (in SQLAlchemy, use literal_column). Otherwise, {access_hint}", column.column),
        ),
        MaskMisuse::WithinPeriod(period) => {
            let unit = period.unit().unwrap_or_default();
            (
                format!("is masked for you except for its {unit}, so this use of it would give a wrong answer"),
                format!("compute on extract({unit} FROM {name}) or date_trunc('{unit}', {name}). Write units and dates in the statement, and not as parameters. Put AT TIME ZONE 'UTC' after a timestamptz. Otherwise, {access_hint}", name = column.column),
            )
        }
    };

    let denial = Denial { reason: format!("column {column} {problem}"), next_step };
    builtin_denial(MASKED_COMPUTATION_RULE, denial, subject.epoch)
}
