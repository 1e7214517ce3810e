//! Decides the statements of a deployment. Its approval replaces policy, and a guard holds what was not approved.

use writ_model::approval::deployment::DeploymentTerms;
use writ_model::{Decision, DurationMs, HoldTerms, OpaqueReason, Verdict};
use writ_policy::session::deployment::{DROP_RULE, GRANT_RULE, UNBOUNDED_RULE};

/// The time for which a guarded statement waits.
const GUARD_HOLD_TIMEOUT: DurationMs = DurationMs::from_seconds(5 * 60);
/// The most tables and columns that a reason names.
const NAMES_SHOWN_MAX: usize = 5;

/// The effects of a statement that its deployment's request does not name.
#[derive(Debug)]
pub struct UnapprovedEffects {
    /// The names of the tables and columns that lose their data.
    pub destroyed: Vec<String>,
    /// True if it changes roles or grants.
    pub changes_privileges: bool,
    /// True if it changes the server, or drops objects that cannot be listed.
    pub is_unbounded: bool,
}

/// Checks a statement of a deployment (an approved schema migration) that policy has `allowed`.
///
/// The deployment's approval covers only the effects that were requested. `effects` has the
/// statement's other effects, or is an error if the statement could not be analyzed. In both cases
/// the result is a "hold": the statement waits for an approval of its own. Without such effects,
/// `allowed` is returned unchanged.
#[must_use]
pub fn hold_unapproved_effects(
    terms: &DeploymentTerms,
    effects: Result<UnapprovedEffects, OpaqueReason>,
    allowed: Decision,
) -> Decision {
    let holds = match effects {
        Ok(effects) => holds_for_effects(&effects),
        Err(why) => {
            let reason =
                format!("the deployment's guard cannot read the statement: {}", why.detail());
            vec![(UNBOUNDED_RULE, reason)]
        }
    };
    if holds.is_empty() {
        return allowed;
    }

    // One hold lists all the reasons. It needs the same approvers as the deployment.
    let (rule_names, reasons): (Vec<&str>, Vec<String>) = holds.into_iter().unzip();
    let rules = rule_names.into_iter().filter_map(|name| name.parse().ok()).collect();
    let hold_terms = HoldTerms {
        approvers: terms.approvers.clone(),
        quorum: terms.quorum,
        expires: GUARD_HOLD_TIMEOUT,
        reason: reasons.join("; "),
        ..HoldTerms::default()
    };

    // `strict` makes the audit record durable before the statement runs.
    Decision { verdict: Verdict::Hold(hold_terms), rules, strict: true, ..allowed }
}

/// Returns the rule and the reason for a hold on each of `effects`.
fn holds_for_effects(effects: &UnapprovedEffects) -> Vec<(&'static str, String)> {
    let mut holds = Vec::new();

    if !effects.destroyed.is_empty() {
        let names: Vec<&str> =
            effects.destroyed.iter().take(NAMES_SHOWN_MAX).map(String::as_str).collect();
        let more = if effects.destroyed.len() > NAMES_SHOWN_MAX { " and more" } else { "" };
        let reason = format!(
            "the deployment destroys data that its request did not name with --may-drop: {}{more}",
            names.join(", ")
        );
        holds.push((DROP_RULE, reason));
    }

    if effects.changes_privileges {
        let reason =
            "the deployment changes roles or grants, and was not requested with --may-grant";
        holds.push((GRANT_RULE, reason.to_owned()));
    }

    if effects.is_unbounded {
        let reason = "the deployment changes the server, or drops objects that Writ cannot list";
        holds.push((UNBOUNDED_RULE, reason.to_owned()));
    }

    holds
}
