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

/// Returns a hold if there are such effects, or if they are unknown for the given reason.
#[must_use]
pub fn hold_unapproved_effects(
    terms: &DeploymentTerms,
    effects: Result<UnapprovedEffects, OpaqueReason>,
    allowed: Decision,
) -> Decision {
    let mut holds = Vec::new();
    match effects {
        Err(why) => holds.push((
            UNBOUNDED_RULE,
            format!("the deployment's guard cannot read the statement: {}", why.detail()),
        )),
        Ok(effects) => {
            let names: Vec<&str> =
                effects.destroyed.iter().take(NAMES_SHOWN_MAX).map(String::as_str).collect();
            let more = if effects.destroyed.len() > NAMES_SHOWN_MAX { " and more" } else { "" };
            let drops = format!(
                "the deployment destroys data that its request did not name with --may-drop: {}{more}",
                names.join(", ")
            );
            let grants =
                "the deployment changes roles or grants, and was not requested with --may-grant";
            let unbounded =
                "the deployment changes the server, or drops objects that Writ cannot list";

            holds.extend((!names.is_empty()).then_some((DROP_RULE, drops)));
            holds.extend(effects.changes_privileges.then(|| (GRANT_RULE, grants.to_owned())));
            holds.extend(effects.is_unbounded.then(|| (UNBOUNDED_RULE, unbounded.to_owned())));
        }
    }
    if holds.is_empty() {
        return allowed;
    }

    let (rules, reasons): (Vec<&str>, Vec<String>) = holds.into_iter().unzip();
    let approvers = terms.approvers.clone();
    let reason = reasons.join("; ");
    Decision {
        verdict: Verdict::Hold(HoldTerms {
            approvers,
            quorum: terms.quorum,
            expires: GUARD_HOLD_TIMEOUT,
            reason,
            ..HoldTerms::default()
        }),
        rules: rules.into_iter().filter_map(|rule| rule.parse().ok()).collect(),
        strict: true,
        ..allowed
    }
}
