//! Tests of what time does to the control plane: wrong clocks, expiring keys and growth.

mod clock;
mod login_keys;
mod years;

use writ_control_core::cluster::ClusterCommand;
use writ_control_core::identity::IdentityCommand;
use writ_control_core::identity::delegations::IssuedDelegation;
use writ_control_core::{ActorName, Command, Event, IssuedToken};
use writ_model::{Delegation, DelegationAmounts, DurationMs};

use crate::invitations::id;
use crate::world::*;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

impl World {
    /// Lets time pass with one event in each hour, as in an idle cluster.
    pub(crate) fn work_for_hours(&mut self, hours: u64) {
        for _ in 0..hours {
            self.advance_ms(HOUR_MS);
            self.log_anything();
        }
    }

    fn log_anything(&mut self) {
        let command = IdentityCommand::EndTokens { id: id("user:carol") };
        self.ok(person("user:carol"), command.into());
    }

    /// Sets the clock back, and logs that as the leader does.
    fn set_clock_back_ms(&mut self, ms: u64) -> Vec<Event> {
        let from = self.now;
        self.now = from.minus(DurationMs(ms));
        self.ok(ActorName::System, ClusterCommand::SetClockBack { from }.into())
    }

    /// Lets the agent act for `user` under the delegation `token`.
    fn delegate(&mut self, user: &str, token: &str, lifetime_ms: u64) {
        let expires_at = self.now.plus(DurationMs(lifetime_ms));
        let terms = Delegation {
            id: token.parse().expect("an ID"),
            person: id(user),
            purpose: "find out why the report is wrong".to_owned(),
            budget: DelegationAmounts::DEFAULT_BUDGET,
            expires_at,
            deployment: None,
            job: None,
            is_mcp_only: false,
        };
        let delegation = IssuedDelegation { terms, login: None, labels: Default::default() };

        let token = IssuedToken {
            id: token.to_owned(),
            principal: id("agent:copilot"),
            audience: "edge/prod".to_owned(),
            expires_at,
            delegation: Some(Box::new(delegation)),
        };
        self.ok(person(user), IdentityCommand::IssueToken { token }.into());
    }
}

fn revoke(token: &str) -> Command {
    IdentityCommand::RevokeToken { id: token.to_owned() }.into()
}
