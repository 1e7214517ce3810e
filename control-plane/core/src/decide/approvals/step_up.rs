//! The `@step_up` check: an approver must have just logged in at the identity provider, so that a
//! stolen token or cookie cannot approve.

use writ_model::{DurationMs, PrincipalId, Timestamp};

use crate::types::approvals::Approval;
use crate::types::refusal::Refusal;

/// The longest time between the login and the vote.
pub const LOGIN_AGE_MAX: DurationMs = DurationMs::from_seconds(5 * 60);

/// Checks that a login at `authenticated_at` is fresh enough for an approving vote at `at`.
///
/// The login must be later than the request. Otherwise a thief could steal a new token, and then
/// make the request. Providers report whole seconds.
pub(super) fn check_fresh_login(
    approval: &Approval,
    voter: &PrincipalId,
    authenticated_at: Option<Timestamp>,
    at: Timestamp,
) -> Result<(), Refusal> {
    let problem = match authenticated_at {
        _ if !approval.request.step_up => return Ok(()),
        None => {
            "its rule requires single sign-on, and this token is from another kind of login; ask an approver who uses single sign-on"
        }
        Some(login)
            if login.seconds() < approval.requested_at.seconds()
                || at.since(login) > LOGIN_AGE_MAX =>
        {
            "its rule requires a login after the request and within the last 5 minutes; run `writ login --fresh`, or approve in the console"
        }
        Some(_) => return Ok(()),
    };
    Err(Refusal::NotAnApprover(voter.to_string(), problem))
}
