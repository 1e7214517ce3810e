//! Tests that a decision can be reproduced from its audit record, the principals of its epoch and
//! the policies.

use writ_audit::{
    BindValuesRef, DecisionKind, EncodedSession, Intent, IntentRef, ProtocolKind, Record,
    RecordBody, RecordHeader, RecordedFacts, SaltedDigest, SessionProfile, StatementEffect,
    encode_facts, encode_intent,
};
use writ_decision::{PolicyContext, SessionRules, authorize_connection, mapped_role};
use writ_edge_postgres::PostgresDecision;
use writ_edge_testkit::gates::*;
use writ_model::{ColumnMasks, RuleId, StatementFacts, Usage};
use writ_policy::{ColumnSensitivity, PolicySubject, RequestContext};
use writ_postgres::decision::masks_for_principal;

fn session(who: &str) -> SessionProfile {
    SessionProfile {
        session: "s-1".parse().expect("id"),
        principal: who.parse().expect("id"),
        on_behalf_of: vec![],
        client_address: "127.0.0.1:40000".into(),
        application_name: "psql".into(),
        database: "shop".parse().expect("id"),
        environment: "prod".parse().expect("id"),
        database_role: "app".into(),
        delegation: None,
    }
}

/// Returns the audit records of a decision, or `None` if no policy was evaluated.
fn audit_records(who: &str, decision: &PostgresDecision) -> Option<(Intent, RecordedFacts)> {
    let inputs = decision.inputs.as_deref()?;
    let header = RecordHeader { source: "edge-1", seq: 1, at: NOW };
    let mut facts = Vec::new();
    let mut intent = Vec::new();
    encode_facts(header, inputs, &mut facts);
    let written = IntentRef {
        statement: "s-1-1",
        session: &EncodedSession::from(&session(who)),
        profile: &decision.profile,
        protocol: ProtocolKind::Simple,
        effect: StatementEffect::Withheld,
        decision_label: decision.verdict_name(),
        epoch: decision.policy.epoch,
        text: &decision.text,
        approval: None,
        binds: BindValuesRef::None,
        inputs: Some(inputs),
    };
    let seal = SaltedDigest::for_intent(&written, [7; 16]);
    encode_intent(header, &written, seal.as_ref(), &mut intent);
    let read = |bytes: &[u8]| Record::decode(bytes).expect("a record").body;
    match (read(&intent), read(&facts)) {
        (RecordBody::Intent(intent), RecordBody::Facts(facts)) => Some((intent, facts)),
        other => panic!("{other:?}"),
    }
}

/// Evaluates the policies again from the audit records.
fn replay_decision(
    state: &DatabaseState,
    intent: &Intent,
    facts: &RecordedFacts,
) -> (DecisionKind, Vec<RuleId>) {
    let inputs = intent.inputs.as_ref().expect("asked");
    assert_eq!(inputs.facts, facts.digest());
    let actor = state.config.actor(&intent.session.principal).expect("known");
    let subject = PolicySubject {
        actor: &actor,
        database: &state.database,
        is_protected: true,
        epoch: intent.profile.epoch,
    };
    let usage = |count: Option<u64>| count.unwrap_or_default();
    let context = RequestContext {
        channel: Default::default(),
        now: inputs.at.unwrap_or(NOW),
        client_address: None,
        application_name: intent.session.application_name.clone(),
        authentication: None,
        delegated: None,
        usage: Usage {
            rows: usage(inputs.rows_last_hour),
            bytes: usage(inputs.bytes_last_hour),
            ..Usage::default()
        },
        rows_expected: inputs.rows_expected,
        rows_undone: inputs.rows_undone,
    };
    let limits = authorize_connection(&state.policies, &subject, &context).expect("may connect");
    let role = mapped_role(&state.database, &actor, None).expect("a role, or none");
    let session = SessionRules {
        limits: &limits,
        read_only: limits.read_only,
        role: role.as_deref(),
        label: None,
    };
    let used =
        facts.tagged_columns().map(|(column, tag)| ColumnSensitivity::new(column, tag.clone()));
    let used = Vec::from_iter(used);
    let found = facts.to_statement_facts().expect("known");
    let asker = PolicyContext { policies: &state.policies, subject, context: &context, session };
    let decision = asker.decide(&found, &used, &intent.session.database_role);
    let masks =
        masks_for_principal(&state.policies, &subject, &context, &used, &Catalog::default());
    let is_masked = reads_masked(&found, &masks.expect("masks"));
    let kind = match decision.verdict {
        Verdict::Allow if is_masked => DecisionKind::Mask,
        Verdict::Allow => DecisionKind::Allow,
        Verdict::Hold(_) => DecisionKind::Hold,
        Verdict::Deny(_) => DecisionKind::Deny,
    };
    (kind, decision.rules)
}

fn reads_masked(facts: &StatementFacts, masks: &ColumnMasks) -> bool {
    facts.reads.iter().any(|read| {
        let masked = masks.masks_of_relation(&read.schema, &read.name);
        masked.is_some_and(|masked| read.columns.iter().any(|column| masked.contains_key(column)))
    })
}

const TEXTS: &[&str] = &[
    "SELECT * FROM customers",
    "SELECT id FROM customers",
    "SELECT * FROM orders",
    "COPY orders TO STDOUT",
    "UPDATE orders SET status = 'x' WHERE id = 1",
    "UPDATE orders SET status = 'x' WHERE status LIKE 'y%'",
    "INSERT INTO orders VALUES (1, 'x')",
    "DELETE FROM orders",
    "TRUNCATE orders",
    "DROP TABLE orders",
    "CREATE TABLE t (id int)",
    "ALTER TABLE orders ADD x int",
    "GRANT SELECT ON orders TO public",
    "COPY orders TO PROGRAM 'cat'",
    "SELECT my_function()",
    "SELECT * FROM nowhere",
    "DO $$ BEGIN END $$",
    "this is not sql",
    "BEGIN",
];

#[test]
fn replaying_an_audit_record_reproduces_its_decision() {
    let mut kinds = BTreeSet::new();
    for who in ["user:dana", "user:ada", "agent:copilot"] {
        let state = state();
        let mut gate = gate_on(Arc::clone(&state), who, NOW).expect("may connect");
        for text in TEXTS {
            let decision = gate.decide(text.as_bytes(), NOW);
            let (intent, facts) = audit_records(who, &decision).expect("policy was asked");
            let before = (intent.profile.decision, intent.profile.rules.clone());
            assert_eq!(replay_decision(&state, &intent, &facts), before, "{who}: {text}");
            kinds.insert(intent.profile.decision);
        }
    }
    assert_eq!(kinds.len(), 4, "control: each decision was among them: {kinds:?}");
}

#[test]
fn replay_under_another_policy_gives_another_decision() {
    let who = "user:dana";
    let decision = gate(who).decide(b"SELECT * FROM orders", NOW);
    let (intent, facts) = audit_records(who, &decision).expect("policy was asked");
    assert_eq!(replay_decision(&state(), &intent, &facts).0, DecisionKind::Allow, "control");
    let text = r#"@id("no.orders") forbid (principal, action == Action::"Read", resource == Table::"shop/public/orders");"#;
    let file = PolicyFile { name: "site.cedar".into(), text: text.into() };
    let (kind, rules) = replay_decision(&state_with(&[file]), &intent, &facts);
    assert_eq!((kind, rules), (DecisionKind::Deny, vec!["no.orders".parse().expect("a rule")]));
}

#[test]
fn record_has_the_policy_inputs_but_no_literals() {
    let rule = r#"@id("large") @approvers("admins") forbid (principal, action == Action::"WithoutApproval", resource)
        when { context has rows_expected && context.rows_expected > 1000 };"#;
    let mut gate = gate_with("user:dana", rule);
    let text = b"DELETE FROM orders WHERE status = 'confidential' AND id = 4711";
    let decision = gate.decide_with_estimate(text, Some(5_000), NOW);
    assert_eq!(decision.policy.verdict.as_str(), "hold");
    let (intent, facts) = audit_records("user:dana", &decision).expect("asked");
    assert_eq!(intent.inputs.expect("asked").rows_expected, Some(5_000));
    let shown = format!("{facts:?}");
    assert!(!shown.contains("confidential") && !shown.contains("4711"), "{shown}");
    assert!(shown.contains("orders"), "control");
    let same = gate.decide(b"DELETE FROM orders WHERE status = 'open' AND id = 4712", NOW);
    let digest =
        |decision: &PostgresDecision| decision.inputs.as_ref().map(|inputs| inputs.digest());
    assert_eq!(digest(&same), digest(&decision), "the same for all values");
    // A value in double quotes is a name for SQL, and for nobody else.
    let quoted = gate.decide(br#"SELECT * FROM orders WHERE status = "4711 secret""#, NOW);
    let (_, facts) = audit_records("user:dana", &quoted).expect("asked");
    assert!(!format!("{facts:?}").contains("4711"), "{facts:?}");
}
