//! Tests guessing masked values through writes. Rolled-back writes that involve masked columns
//! count against an hourly budget (E3).

use writ_edge_testkit::gates::{
    Arc, ConnectingClient, DatabaseState, DatabaseStateSource, Gate, NOW, PolicyGate, SessionNames,
    Timestamp, Verdict,
};
use writ_edge_testkit::rig::*;
use writ_enforcement::usage::ledger::{LEAKED_BITS_PER_HOUR_MAX, UsageLedger};
use writ_enforcement::{Budgets, EndReason};

fn rig(bits_max: u64) -> Rig {
    let mut rig = Rig::new();
    rig.with(|session, _| session.gate_mut().bits_max = Some(bits_max));
    rig
}

fn bits_charged(rig: &mut Rig) -> u64 {
    let mut bits = 0;
    rig.with(|session, _| bits = session.gate_mut().bits.get());
    bits
}

/// Sends one query and the server's reply.
fn run(rig: &mut Rig, text: &str, answer: &[u8], status: u8) {
    rig.client(&query(text));
    rig.server(&[answer, &ready(status)].concat());
}

#[test]
fn committed_guesses_and_ordinary_rollbacks_are_not_charged() {
    let mut rig = rig(10);
    run(&mut rig, "guess a", &complete("UPDATE 5"), b'I');
    run(&mut rig, "begin", &complete("BEGIN"), b'T');
    run(&mut rig, "guess b", &complete("UPDATE 500"), b'T');
    run(&mut rig, "commit", &complete("COMMIT"), b'I');
    run(&mut rig, "begin", &complete("BEGIN"), b'T');
    run(&mut rig, "update c", &complete("UPDATE 500"), b'T');
    run(&mut rig, "rollback", &complete("ROLLBACK"), b'I');
    assert_eq!(bits_charged(&mut rig), 0);
}

/// Inserting a value and then deleting it reveals whether it already existed, even if both
/// statements commit.
#[test]
fn rows_deleted_from_a_masked_unique_column_are_charged() {
    let mut rig = rig(1_000);
    run(&mut rig, "free a", &complete("DELETE 5"), b'I');
    assert_eq!(bits_charged(&mut rig), 5);
    run(&mut rig, "begin", &complete("BEGIN"), b'T');
    run(&mut rig, "free b", &complete("DELETE 2"), b'T');
    run(&mut rig, "delete c", &complete("DELETE 100"), b'T');
    assert_eq!(bits_charged(&mut rig), 7, "at once, while the transaction is open");
    run(&mut rig, "commit", &complete("COMMIT"), b'I');
    assert_eq!(bits_charged(&mut rig), 7);
    // DELETE in a WITH, and under EXPLAIN ANALYZE: the tag does not say how many rows went.
    run(&mut rig, "free c", &complete("SELECT 0"), b'I');
    assert_eq!(bits_charged(&mut rig), 107);
    run(&mut rig, "free d", &complete("EXPLAIN"), b'I');
    assert_eq!(bits_charged(&mut rig), 207);
    // An answer that stops after its first row, and is not asked for the rest.
    rig.client(&[parse("", "free e"), bind("", ""), execute(""), sync()].concat());
    let paused = [frame(b'1', b""), frame(b'2', b""), frame(b's', b"")].concat();
    rig.server(&[paused, ready(b'I')].concat());
    assert_eq!(bits_charged(&mut rig), 307);
}

/// ON CONFLICT DO NOTHING reveals for each row whether its value exists, even if nothing is rolled
/// back.
#[test]
fn on_conflict_do_nothing_is_charged_for_every_offered_row() {
    let mut rig = rig(100);
    run(&mut rig, "offer 40", &complete("INSERT 0 0"), b'I');
    assert_eq!(bits_charged(&mut rig), 40);
    run(&mut rig, "offer 40", &complete("INSERT 0 40"), b'I');
    assert_eq!(bits_charged(&mut rig), 80);
    // Before it runs: nobody learns of 40 values with 20 left.
    run(&mut rig, "offer 40", &error("42601"), b'I');
    assert_eq!(field(&rig.to_client(), b'C').as_deref(), Some("54000"));
    run(&mut rig, "offer 20", &complete("INSERT 0 20"), b'I');
    assert_eq!(bits_charged(&mut rig), 100);
}

#[test]
fn rolled_back_guesses_are_charged_per_row() {
    let mut rig = rig(1_000);
    run(&mut rig, "begin", &complete("BEGIN"), b'T');
    run(&mut rig, "guess a", &complete("UPDATE 3"), b'T');
    run(&mut rig, "guess a", &complete("UPDATE 0"), b'T');
    run(&mut rig, "rollback", &complete("ROLLBACK"), b'T');
    assert_eq!(bits_charged(&mut rig), 4, "to a savepoint");
    run(&mut rig, "guess a", &complete("UPDATE 2"), b'T');
    run(&mut rig, "select", &error("22012"), b'E');
    assert_eq!(bits_charged(&mut rig), 6, "a failed transaction");
    run(&mut rig, "rollback", &complete("ROLLBACK"), b'I');
    assert_eq!(bits_charged(&mut rig), 6, "once");
    run(&mut rig, "guess a", &error("23505"), b'I');
    assert_eq!(bits_charged(&mut rig), 7, "an error answers too");
    run(&mut rig, "guess 40", &error("23505"), b'I');
    assert_eq!(bits_charged(&mut rig), 47, "for each value that was tried");
    run(&mut rig, "guess 40", &complete("INSERT 0 40"), b'I');
    assert_eq!(bits_charged(&mut rig), 47, "what stays costs nothing");
    run(&mut rig, "begin", &complete("BEGIN"), b'T');
    run(&mut rig, "guess a", &complete("UPDATE 1"), b'T');
    run(&mut rig, "prepare transaction", &complete("PREPARE TRANSACTION"), b'I');
    assert_eq!(bits_charged(&mut rig), 48, "out of sight");
    run(&mut rig, "begin", &complete("BEGIN"), b'T');
    run(&mut rig, "guess a", &complete("UPDATE 1"), b'T');
    rig.client(&query("guess b"));
    rig.with(|session, cx| session.on_client_closed(cx));
    assert_eq!(rig.session.end_reason(), Some(EndReason::ClientGone));
    assert_eq!(bits_charged(&mut rig), 50, "what was open and what ran");
}

#[test]
fn write_rolled_back_by_its_row_limit_is_charged_as_one_guess() {
    let mut rig = rig(1_000);
    rig.with(|session, _| session.gate_mut().limits.rows_affected_max = Some(10));
    rig.client(&query("guess a"));
    rig.mark_durable();
    rig.server(&[complete("BEGIN"), ready(b'T')].concat());
    rig.server(&[complete("UPDATE 500"), ready(b'T')].concat());
    // It is made to fail, and undone.
    rig.server(&[error("42601"), ready(b'E')].concat());
    rig.server(&[complete("ROLLBACK"), ready(b'I')].concat());
    assert_eq!(rig.session.end_reason(), None);
    assert_eq!(bits_charged(&mut rig), 1, "nobody saw single rows of it");
}

#[test]
fn row_limit_rollback_does_not_charge_earlier_committed_guesses() {
    let mut rig = rig(1_000);
    run(&mut rig, "guess a", &complete("UPDATE 5"), b'I');
    rig.with(|session, _| session.gate_mut().limits.rows_affected_max = Some(10));
    rig.client(&query("update a"));
    rig.mark_durable();
    rig.server(&[complete("BEGIN"), ready(b'T')].concat());
    rig.server(&[complete("UPDATE 500"), ready(b'T')].concat());
    rig.server(&[error("42601"), ready(b'E')].concat());
    rig.server(&[complete("ROLLBACK"), ready(b'I')].concat());
    assert_eq!((rig.session.end_reason(), bits_charged(&mut rig)), (None, 0));
}

#[test]
fn past_the_budget_guesses_are_refused_and_nothing_else_is() {
    let mut rig = rig(2);
    for _ in 0..2 {
        run(&mut rig, "guess a", &error("23505"), b'I');
    }
    let _ = (rig.to_server(), rig.to_client());
    rig.client(&query("guess a"));
    assert_eq!(rig.to_server(), query("writ_refused"));
    rig.server(&[error("42601"), ready(b'I')].concat());
    let seen = rig.to_client();
    assert_eq!(field(&seen, b'C').as_deref(), Some("54000"));
    assert!(field(&seen, b'M').expect("message").contains("user:dana"), "{seen:?}");
    rig.client(&query("update a"));
    assert_eq!(rig.to_server(), query("update a"));
}

#[test]
fn explain_is_refused_after_a_bulk_guess_exceeds_the_budget() {
    let mut rig = rig(10);
    let looks = |rig: &mut Rig| {
        let _ = rig.to_server();
        rig.client(&query("explainmask a"));
        let sent = rig.to_server();
        rig.server(&[complete("EXPLAIN"), ready(b'T')].concat());
        sent != query("writ_refused")
    };
    run(&mut rig, "begin", &complete("BEGIN"), b'T');
    assert!(looks(&mut rig));
    run(&mut rig, "guess a", &complete("UPDATE 500"), b'T');
    assert!(!looks(&mut rig), "before it is undone");
    run(&mut rig, "rollback", &complete("ROLLBACK"), b'I');
    assert!(!looks(&mut rig), "and after");
}

#[test]
fn pipelined_guesses_cannot_exceed_the_budget() {
    let mut rig = rig(2);
    let guess = [parse("", "guess a"), bind("", ""), execute(""), sync()].concat();
    for _ in 0..4 {
        rig.client(&guess);
    }
    let sent = tags(&rig.to_server());
    assert_eq!(sent.matches('E').count(), 2, "{sent}");
    let failed = [PARSED.to_vec(), BOUND.to_vec(), error("23505"), ready(b'I')].concat();
    rig.server(&failed).server(&failed);
    let _ = rig.to_client();
    rig.server(&[PARSED.to_vec(), BOUND.to_vec()].concat());
    assert_eq!(bits_charged(&mut rig), 2);
}

struct Shared(Arc<DatabaseState>, Arc<UsageLedger>);

impl DatabaseStateSource for Shared {
    fn state(&self) -> Option<Arc<DatabaseState>> {
        Some(Arc::clone(&self.0))
    }
    writ_edge_testkit::source_stubs!(is_newest);
}

impl writ_enforcement::InputSource for Shared {
    fn last_contact_at(&self, _: Timestamp) -> Timestamp {
        NOW
    }
    fn ledger(&self) -> Arc<UsageLedger> {
        Arc::clone(&self.1)
    }
    writ_edge_testkit::input_stubs!();
}

#[test]
fn a_person_and_its_agents_have_one_budget() {
    let state = writ_edge_testkit::gates::state();
    let ledger = Arc::new(UsageLedger::default());
    let gate = |who: &str| {
        let client = ConnectingClient {
            principal: who.parse().expect("id"),
            address: None,
            application_name: String::new(),
            authentication: None,
            channel: Default::default(),
            delegated: None,
        };
        let names = SessionNames {
            role: "app".into(),
            search_path: vec!["public".into()],
            standard_conforming_strings: true,
            ..SessionNames::default()
        };
        let current = Arc::new(Shared(Arc::clone(&state), Arc::clone(&ledger)));
        PolicyGate::connect(current, client, names, NOW).expect("may connect")
    };
    let mut dana = gate("user:dana");
    let copilot = gate("agent:copilot");
    let mut ada = gate("user:ada");
    let change = b"UPDATE customers SET ssn = 'x' WHERE id = 1";
    let decision = dana.decide(change, NOW);
    assert!(matches!(decision.policy.verdict, Verdict::Allow));
    assert_eq!(decision.guesses_per_row, 1);
    copilot.budgets().charge_bits(NOW, LEAKED_BITS_PER_HOUR_MAX - 1);
    let left = |gate: &PolicyGate, now| {
        gate.budgets().bits_left(&decision.policy.limits, now).map(|b| b.remaining)
    };
    assert_eq!(left(&dana, NOW), Some(1));
    dana.budgets().charge_bits(NOW, 1);
    assert_eq!(left(&copilot, NOW), Some(0));
    let later = Timestamp(NOW.0 + 3_700_000_000);
    assert_eq!(left(&dana, later), Some(LEAKED_BITS_PER_HOUR_MAX));
    // A user who sees the column unmasked is charged no guesses.
    assert_eq!(ada.decide(change, NOW).guesses_per_row, 0);
    assert_eq!(dana.decide(b"UPDATE orders SET status = 'x' WHERE id = 1", NOW).guesses_per_row, 0);
}

#[test]
fn policy_sets_the_leak_budget_in_bits_per_hour() {
    let rule = "@id(\"tests\") @bits_per_hour(\"50000\")\n\
        permit (principal in Group::\"developers\", action == Action::\"WithoutApproval\", resource);";
    let mut gate = writ_edge_testkit::gates::gate_with("user:dana", rule);
    let decision = gate.decide(b"UPDATE customers SET ssn = 'x' WHERE id = 1", NOW);
    assert_eq!(
        gate.budgets().bits_left(&decision.policy.limits, NOW).map(|bits| bits.max),
        Some(50_000)
    );
    assert!(!decision.policy.limits.needs_output_counting(), "rows pass uncounted");
}
