//! Shows that an engine with no PostgreSQL code gets holds, budgets, delegation limits, staleness, revocation, the rate limit
//! and records from this crate.

#![allow(clippy::expect_used, clippy::indexing_slicing, clippy::panic)] // a test

mod engine;
mod gate;

use std::sync::{Arc, Mutex};

use engine::ToySession;
use gate::{ToyGate, ToySource, ToyState};
use writ_audit::{IntentRef, OutcomeRef, SessionProfile};
use writ_enforcement::throttle::rate_limit::TokenBucket;
use writ_enforcement::{
    AdmissionEvent, ApprovalUpdate, ConnectCache, ConnectingClient, Enforcer, Journal, JournalFull,
    SessionInputs,
};
use writ_model::config::{EdgeConfig, Environment, PolicyFile, StaleConfigAction};
use writ_model::delegation::DelegationAmounts;
use writ_model::{
    DelegatedContext, Delegation, DurationMs, Epoch, PrincipalId, SessionChannel, Timestamp,
};
use writ_policy::Policies;
use writ_testkit::config::{principal, shop};

const NOW: Timestamp = Timestamp(1_800_000_000_000_000);
const POLICY: &str = r#"
@id("site.rows") @rows_per_hour("100") permit (principal, action == Action::"Read", resource);
@id("site.agents") permit (principal is Agent, action == Action::"Write", resource);"#;

/// One line for each record.
#[derive(Default)]
struct Records {
    lines: Vec<String>,
    is_full: bool,
}

impl Journal for Records {
    fn write_intent(&mut self, _: Timestamp, intent: &IntentRef<'_>) -> Result<u64, JournalFull> {
        if self.is_full {
            return Err(JournalFull);
        }
        let approval = intent.approval.map_or("-", |it| it.as_str());
        self.lines.push(format!("{} {} {approval}", intent.decision_label, intent.effect.as_str()));
        Ok(self.lines.len() as u64)
    }
    fn write_outcome(&mut self, _: Timestamp, outcome: &OutcomeRef<'_>) {
        self.lines.push(format!("{} {}", outcome.sqlstate.unwrap_or("ok"), outcome.rows));
    }
    fn write_flow(&mut self, _: Timestamp, _: &writ_audit::lineage::FlowRef<'_>) {}

    fn write_disclosure(&mut self, _: Timestamp, it: &writ_audit::disclosure::DisclosureRef<'_>) {
        self.lines.push(format!("disclosure {}", it.digests.len()));
    }
}

/// An edge with the default policy pack. It last heard from its control plane at `NOW`.
struct Edge(Arc<ToySource>);

impl Edge {
    fn new(epoch: u64) -> Self {
        let principals =
            [principal("user:dana", &["developers"], None), principal("agent:copilot", &[], None)];
        let principals = principals.into_iter().map(|it| (it.id.clone(), it)).collect();
        let files = writ_policy::with_default_pack(&[PolicyFile {
            name: "site.cedar".into(),
            text: POLICY.into(),
        }]);

        let state = ToyState {
            config: EdgeConfig { epoch: Epoch(epoch), principals, ..EdgeConfig::default() },
            policies: Arc::new(Policies::compile(&files).expect("valid")),
            database: shop(),
            connect_cache: ConnectCache::default(),
        };
        let state = Mutex::new(Arc::new(state));
        Self(Arc::new(ToySource { state, last_contact_at: NOW, ledger: Arc::default() }))
    }

    /// Publishes the next epoch.
    fn change_config(&self, change: impl FnOnce(&mut EdgeConfig)) {
        let mut state = self.0.state.lock().expect("no panic");
        let mut config = state.config.clone();
        config.epoch = Epoch(config.epoch.0 + 1);
        change(&mut config);

        let policies = Arc::clone(&state.policies);
        let connect_cache = ConnectCache::default();
        *state = Arc::new(ToyState { config, policies, database: shop(), connect_cache });
    }

    /// Connects as a developer, or as their agent with this budget.
    fn connect(&self, budget: Option<DelegationAmounts>) -> ToySession<Records> {
        let person: PrincipalId = "user:dana".parse().expect("an id");
        let delegated = budget.map(|budget| {
            let delegation = Delegation {
                id: "dlg-1".parse().expect("an id"),
                person: person.clone(),
                purpose: "a test".into(),
                budget,
                expires_at: NOW.plus(DurationMs(1_000)),
                deployment: None,
                job: None,
                is_mcp_only: false,
            };
            Arc::new(DelegatedContext { delegation: delegation.into(), has_read: [].into() })
        });
        let principal =
            if delegated.is_some() { "agent:copilot".parse().expect("an id") } else { person };
        let profile = SessionProfile {
            session: "s".parse().expect("an id"),
            principal: principal.clone(),
            on_behalf_of: vec![],
            client_address: String::new(),
            application_name: String::new(),
            database: shop().name,
            environment: shop().environment,
            database_role: String::new(),
            delegation: None,
        };
        let client = ConnectingClient {
            principal,
            address: None,
            application_name: String::new(),
            authentication: None,
            channel: SessionChannel::default(),
            delegated,
        };
        let inputs = SessionInputs::<ToyState>::connect(Arc::clone(&self.0), client, NOW);
        ToySession {
            gate: ToyGate(inputs.expect("may connect")),
            enforcer: Enforcer::new(profile, None),
            journal: Records::default(),
            events: vec![],
            now: NOW,
        }
    }
}

impl ToySession<Records> {
    /// Answers the last event as a shell would whose approvers agree to everything.
    fn answer(&mut self) {
        let id = "apr-1".parse().expect("an id");
        let admission = &mut self.enforcer.admission;
        match self.events.pop() {
            Some(AdmissionEvent::RequestApproval(request)) => {
                admission.on_approval(
                    request.number,
                    ApprovalUpdate::Pending { id, expires: DurationMs(1) },
                );
                admission.on_approval(request.number, ApprovalUpdate::Granted);
            }
            Some(AdmissionEvent::UseGrant { number, .. }) => {
                drop(admission.on_approval(number, ApprovalUpdate::Used { rows_max: None }))
            }
            Some(AdmissionEvent::Sync(seq)) => self.enforcer.recorder.on_durable(seq),
            other => panic!("the session waits after {other:?}"),
        }
    }

    fn run(&mut self, text: &str) -> Result<u64, String> {
        loop {
            match self.step(text) {
                Some(result) => return result,
                None => self.answer(),
            }
        }
    }

    #[track_caller]
    fn assert_fails(&mut self, text: &str, reason: &str) {
        let result = self.run(text);
        assert!(result.as_ref().is_err_and(|it| it.contains(reason)), "{result:?}");
    }
}

#[test]
fn held_statement_waits_for_votes_then_its_grant_then_a_durable_record() {
    let edge = Edge::new(1);
    let mut session = edge.connect(None);
    for records in [0, 0, 1] {
        assert_eq!((session.step("wipe 7"), session.step("wipe 7")), (None, None));
        assert_eq!(session.journal.lines.len(), records);
        session.answer();
    }
    assert_eq!(session.step("wipe 7"), Some(Ok(7)));
    assert_eq!(session.journal.lines, ["hold forwarded apr-1", "ok 7"]);

    assert_eq!(session.step("wipe 7"), None, "a grant is used once");
    session.enforcer.admission.on_approval(2, ApprovalUpdate::Ended("denied".into()));
    session.assert_fails("wipe 7", "not approved: denied");
    assert_eq!(session.journal.lines[2..], ["hold withheld -", "57014 0"]);
}

#[test]
fn grant_is_void_after_its_basis_or_its_statement_changes() {
    for (changes_policy, text, is_used) in
        [(false, "wipe 7", true), (true, "wipe 7", false), (false, "wipe 8", false)]
    {
        let edge = Edge::new(1);
        let mut session = edge.connect(None);
        session.step("wipe 7");
        session.answer();
        edge.change_config(|config| {
            if changes_policy {
                config.policies.push(PolicyFile { name: "new.cedar".into(), text: String::new() });
            }
        });
        assert_eq!(session.step(text), None);
        assert_eq!(
            session.events.iter().any(|it| matches!(it, AdmissionEvent::UseGrant { .. })),
            is_used
        );
    }
}

#[test]
fn sessions_of_one_principal_share_a_row_budget() {
    let edge = Edge::new(1);
    assert_eq!(edge.connect(None).run("get 60"), Ok(60));
    let mut session = edge.connect(None);
    session.assert_fails("get 60", "budget of rows");
    session.assert_fails("get 1", "budget of rows");
    assert_eq!(
        session.journal.lines,
        ["allow forwarded -", "54000 40", "deny withheld -", "54000 0"]
    );
}

#[test]
fn delegation_limits_changed_rows_statements_and_time() {
    let edge = Edge::new(1);
    let mut agent = edge.connect(Some(DelegationAmounts {
        statements: 3,
        rows: 50,
        bytes: 1_000,
        rows_changed: 5,
    }));
    assert_eq!(agent.run("put 4"), Ok(4));
    agent.assert_fails("put 2", "more rows than the delegation's budget");
    assert_eq!(agent.run("get 1"), Ok(1));
    agent.assert_fails("get 1", "budget of statements");
    agent.now = NOW.plus(DurationMs(1_000));
    agent.assert_fails("get 1", "the delegation has ended");
}

#[test]
fn statement_that_cannot_be_recorded_is_refused() {
    let edge = Edge::new(1);
    let mut session = edge.connect(None);
    session.journal.is_full = true;
    session.assert_fails("get 1", "cannot be recorded");
    assert!(session.journal.lines.is_empty());
}

fn become_read_only_after_a_minute(edge: &Edge) {
    edge.change_config(|config| {
        config.environment = Some(Environment {
            name: shop().environment,
            staleness_max: DurationMs(60_000),
            when_stale: StaleConfigAction::ReadOnly,
            protected: true,
            console: Default::default(),
            logins: Default::default(),
        });
    });
}

#[test]
fn idle_session_follows_a_staleness_rule_that_arrived_meanwhile() {
    let edge = Edge::new(1);
    let mut session = edge.connect(None);
    assert_eq!(session.run("wipe 7"), Ok(7), "control");

    become_read_only_after_a_minute(&edge);
    session.now = NOW.plus(DurationMs(61_000));
    session.assert_fails("wipe 7", "has not heard from its control plane");
}

#[test]
fn stale_edge_refuses_writes_although_the_engine_allows_them() {
    let edge = Edge::new(1);
    become_read_only_after_a_minute(&edge);
    let mut session = edge.connect(None);
    assert_eq!(session.run("wipe 7"), Ok(7), "control");

    session.now = NOW.plus(DurationMs(61_000));
    assert_eq!(session.run("get 1"), Ok(1));
    session.assert_fails("wipe 7", "has not heard from its control plane");
    assert_eq!(session.journal.lines[4..], ["deny withheld -", "58000 0"]);
}

#[test]
fn session_of_a_disabled_principal_stays_refused() {
    let edge = Edge::new(1);
    let mut session = edge.connect(None);
    assert_eq!(session.run("get 1"), Ok(1), "control");

    edge.change_config(|config| {
        let dana = config.principals.get_mut(&"user:dana".parse().expect("an id"));
        dana.expect("a principal").disabled = true;
    });
    assert!(session.run("get 1").is_err());
    assert!(session.run("get 1").is_err(), "an ignored error does not restore access");
    assert_eq!(session.journal.lines.len(), 2);
}

#[test]
fn each_statement_waits_for_its_turn_under_the_rate_limit() {
    let edge = Edge::new(1);
    let mut session = edge.connect(None);
    session.enforcer.throttle.set_rate(Some(Arc::new(TokenBucket::new(1))));

    for finished in 1..=3 {
        assert_eq!(session.run("get 1"), Ok(1));
        assert_eq!((session.step("get 1"), session.step("get 1")), (None, None));
        assert_eq!(session.journal.lines.len(), 2 * finished);
        session.now = session.now.plus(DurationMs(1_000));
    }
}
