//! Tests each built-in question against records with known answers.

use writ_audit::questions::{self, QUESTIONS};
use writ_audit::*;
use writ_audit_lake::storage::Lake;
use writ_model::{Epoch, StatementKind};

use crate::support::files::{Files, append, query};
use crate::support::source::{Source, event};

/// Tuesday, 2026-03-03 00:00 UTC, in microseconds.
const TUESDAY: i64 = 1_772_496_000_000_000;
const HOUR: i64 = 3_600_000_000;

/// The fields that vary between test statements.
#[derive(Clone, Copy)]
struct Ran {
    at: i64,
    principal: &'static str,
    on_behalf_of: &'static str,
    kind: StatementKind,
    /// The kinds of the other statements in the same query string.
    other_kinds: &'static [StatementKind],
    text: &'static str,
    /// The table and column used, and true if the column is masked. `ssn` is personal data.
    column: (&'static str, &'static str, bool),
    rows: u64,
    bytes: u64,
    tag: &'static str,
    sqlstate: &'static str,
    approval: &'static str,
}

const RAN: Ran = Ran {
    at: TUESDAY + 9 * HOUR,
    principal: "user:dana",
    on_behalf_of: "",
    kind: StatementKind::Select,
    other_kinds: &[],
    text: "SELECT 1",
    column: ("customers", "id", false),
    rows: 3,
    bytes: 0,
    tag: "DONE",
    sqlstate: "",
    approval: "",
};

fn statements() -> Vec<Ran> {
    use StatementKind::{Alter, Delete, Drop, Grant, Update};
    let hour = |n: i64| TUESDAY + n * HOUR;
    vec![
        Ran { text: "SELECT ssn FROM customers", column: ("customers", "ssn", true), ..RAN },
        Ran {
            principal: "user:lee",
            text: "SELECT ssn FROM customers",
            column: ("customers", "ssn", false),
            rows: 5_000,
            ..RAN
        },
        Ran {
            principal: "agent:bot",
            on_behalf_of: "user:dana",
            text: "SELECT id",
            at: hour(10),
            ..RAN
        },
        Ran {
            kind: Update,
            text: "UPDATE orders",
            column: ("orders", "total", false),
            at: hour(11),
            approval: "apr-1",
            ..RAN
        },
        Ran {
            principal: "user:lee",
            kind: Delete,
            text: "DELETE FROM orders",
            column: ("orders", "", false),
            at: hour(12),
            rows: 40,
            ..RAN
        },
        Ran {
            principal: "user:lee",
            kind: Alter,
            text: "ALTER TABLE orders",
            column: ("orders", "", false),
            at: hour(23),
            rows: 0,
            ..RAN
        },
        Ran {
            kind: Drop,
            text: "DROP TABLE orders",
            column: ("orders", "", false),
            at: hour(13),
            sqlstate: "42501",
            rows: 0,
            ..RAN
        },
        Ran { kind: Grant, text: "GRANT ALL", at: hour(14), rows: 0, ..RAN },
        Ran { text: "SELECT nothing", at: hour(15), sqlstate: "42703", rows: 0, ..RAN },
    ]
}

fn session(ran: &Ran) -> SessionProfile {
    SessionProfile {
        session: format!("s-{}", ran.principal.replace(':', "-")).parse().expect("id"),
        principal: ran.principal.parse().expect("id"),
        on_behalf_of: ran.on_behalf_of.parse().into_iter().collect(),
        client_address: "10.0.0.7:50000".into(),
        application_name: "psql".into(),
        database: "shop".parse().expect("id"),
        environment: "prod".parse().expect("id"),
        database_role: "app".into(),
        delegation: None,
    }
}

/// Returns the intent and outcome of a statement. SQLSTATE 42501 marks a statement that Writ
/// refused.
fn statement(n: usize, ran: &Ran) -> [(i64, RecordBody); 2] {
    let id = format!("st-{n}");
    let (relation, column, masked) = ran.column;
    let tag = (column == "ssn").then(|| "pii.ssn".parse().expect("tag"));
    let columns = if column.is_empty() {
        vec![]
    } else {
        vec![ColumnUse { name: column.into(), tag, masked }]
    };
    let relation = RelationUse { schema: "public".into(), relation: relation.into(), columns };
    let is_read =
        matches!(ran.kind, StatementKind::Select | StatementKind::Grant | StatementKind::Cursor);
    let (reads, writes) = if is_read { (vec![relation], vec![]) } else { (vec![], vec![relation]) };
    let is_refused = ran.sqlstate == "42501";
    let profile = StatementProfile {
        text: TextValue::Clear(ran.text.into()),
        kinds: std::iter::once(ran.kind).chain(ran.other_kinds.iter().copied()).collect(),
        reads,
        writes,
        functions: vec![],
        opaque: vec![],
        decision: if is_refused { DecisionKind::Deny } else { DecisionKind::Allow },
        rules: vec!["default.rule".parse().expect("rule")],
        reason: if is_refused { "not in production".into() } else { String::new() },
        epoch: Epoch(7),
        masked_columns: vec![],
        rewritten: false,
    };
    let intent = Intent {
        statement: id.parse().expect("id"),
        session: session(ran),
        profile,
        protocol: ProtocolKind::Simple,
        effect: if is_refused { StatementEffect::Withheld } else { StatementEffect::Forwarded },
        approval: ran.approval.parse().ok(),
        binds: BindValues::None,
        inputs: None,
    };
    let outcome = Outcome {
        statement: id.parse().expect("id"),
        sqlstate: Some(ran.sqlstate.to_owned()).filter(|state| !state.is_empty()),
        rows: ran.rows,
        bytes_out: ran.bytes.max(ran.rows * 10),
        duration_us: 1_500,
        cancelled: false,
        command_tag: ran.tag.into(),
        rows_changed: String::new(),
    };
    [(ran.at, RecordBody::Intent(intent)), (ran.at + 1_000, RecordBody::Outcome(outcome))]
}

/// Returns the control plane's events with their timestamps.
fn events() -> Vec<(i64, &'static str, String)> {
    let added = |id: &str, groups: &str| {
        format!(r#"{{"type":"principal_added","principal":{{"id":"{id}","groups":[{groups}]}}}}"#)
    };
    let requested = |id: &str, who: &str| {
        format!(
            r#"{{"type":"approval_requested","id":"{id}","request":{{"principal":"{who}","on_behalf_of":[],
            "database":"shop","environment":"prod","statement_text":"UPDATE orders","reason":"a change"}}}}"#
        )
    };
    let voted = |id: &str, who: &str| {
        format!(
            r#"{{"type":"approval_voted","id":"{id}","vote":{{"approver":"{who}","approve":true,"reason":""}}}}"#
        )
    };
    let named = |id: &str| format!(r#"{{"id":"{id}"}}"#);
    let old = TUESDAY - 300 * 24 * HOUR;
    let second = 1_000_000;
    vec![
        (old, "principal_added", added("user:dana", r#""dev""#)),
        (old, "principal_added", added("user:idle", r#""dev""#)),
        (old, "principal_added", added("user:gone", r#""dev""#)),
        (old, "principal_disabled", named("user:gone")),
        (old, "principal_added", added("user:nobody", "")),
        (TUESDAY, "policies_applied", r#"{"files":[]}"#.to_owned()),
        (TUESDAY, "approval_requested", requested("apr-1", "user:dana")),
        (TUESDAY + 30 * second, "approval_voted", voted("apr-1", "user:lee")),
        (TUESDAY + 30 * second, "approval_granted", named("apr-1")),
        (TUESDAY + 60 * second, "approval_used", named("apr-1")),
        (TUESDAY + HOUR, "approval_requested", requested("apr-2", "user:lee")),
        (TUESDAY + HOUR + 5 * second, "approval_voted", voted("apr-2", "user:lee")),
        (TUESDAY + HOUR + 5 * second, "approval_granted", named("apr-2")),
    ]
}

async fn lake() -> (Files, Lake) {
    let files = Files::new();
    let lake = files.open().await;
    fill(&lake).await;
    (files, lake)
}

/// Fills `lake` with the records that the expected answers are based on.
pub async fn fill(lake: &Lake) {
    let mut edge = Source::new("edge-1");
    let started = SourceStarted {
        version: "1.0".into(),
        environment: "prod".into(),
        was_clean_shutdown: false,
    };
    let refused = ConnectionRefused {
        client_address: "10.0.0.9:50000".into(),
        user: "root".into(),
        database: "shop".into(),
        sqlstate: "28P01".into(),
        reason: "no such password".into(),
    };
    let mut bodies = vec![
        (TUESDAY, RecordBody::SourceStarted(started.clone())),
        (TUESDAY + 8 * HOUR, RecordBody::SourceStarted(started)),
        (
            TUESDAY + 8 * HOUR,
            RecordBody::Gap(RecordGap::unnumbered(3, "the spool had no room".into())),
        ),
        (TUESDAY, RecordBody::ConnectionRefused(refused.clone())),
        (TUESDAY, RecordBody::ConnectionRefused(refused)),
    ];
    let all = statements();
    for who in ["user:dana", "user:lee", "agent:bot"] {
        let ran = all.iter().find(|ran| ran.principal == who).expect("one of them");
        let opened = SessionOpened {
            controls: None,
            session: session(ran),
            authentication: "token".into(),
            tls: true,
            epoch: Epoch(7),
        };
        bodies.push((ran.at - 1_000, RecordBody::SessionOpened(opened)));
    }
    bodies.extend(all.iter().enumerate().flat_map(|(n, ran)| statement(n, ran)));
    let framed = bodies.into_iter().map(|(at, body)| edge.next_at(at, body)).collect();
    append(lake, "edge-1", framed).await.expect("appended");
    let mut control = Source::new("control-plane:1");
    let events = (1..).zip(events());
    let framed =
        events.map(|(n, (at, kind, payload))| control.next_at(at, event(n, kind, &payload)));
    append(lake, "control-plane:1", framed.collect()).await.expect("appended");
}

/// Returns the name, SQL and complete expected result of each built-in question.
pub fn expected_answers() -> [(&'static str, String, &'static [&'static str]); 26] {
    ANSWERS.map(|(name, values, expected)| {
        let mut pairs: Vec<(&str, &str)> = vec![("since", "2026-03-01")];
        pairs.extend(values.iter().map(|value| value.split_once('=').expect("a pair")));
        let sql =
            questions::find(name).and_then(|question| question.render_sql(&pairs)).expect("SQL");
        (name, sql, expected)
    })
}

/// The name, arguments and complete expected result of each question.
const ANSWERS: [(&str, &[&str], &[&str]); 26] = [
    (
        "readers",
        &["table=customers", "column=ssn"],
        &[
            "user:dana||ssn|true|1|2026-03-03T09:00:00Z",
            "user:lee||ssn|false|1|2026-03-03T09:00:00Z",
        ],
    ),
    ("unmasked", &[], &["user:lee||shop|customers|ssn|pii.ssn|1|2026-03-03T09:00:00Z"]),
    (
        "seen-by",
        &["person=user:dana"],
        &["shop|customers|ssn|pii.ssn|true|user:dana|1|2026-03-03T09:00:00Z"],
    ),
    (
        "exports",
        &["limit=2"],
        &[
            "2026-03-03T09:00:00Z|user:lee||shop|psql|5000|50000|SELECT ssn FROM customers",
            "2026-03-03T12:00:00Z|user:lee||shop|psql|40|400|DELETE FROM orders",
        ],
    ),
    (
        "bulk",
        &[],
        &[
            "2026-03-03T09:00:00Z|user:lee||shop|5000|50000|public.customers|SELECT ssn FROM customers",
        ],
    ),
    (
        "changes",
        &["table=orders"],
        &[
            "2026-03-03T23:00:00Z|user:lee||shop|DONE|||ALTER TABLE orders",
            "2026-03-03T12:00:00Z|user:lee||shop|DONE|||DELETE FROM orders",
            "2026-03-03T11:00:00Z|user:dana||shop|DONE||apr-1|UPDATE orders",
        ],
    ),
    ("structure", &[], &["2026-03-03T23:00:00Z|user:lee||shop|||ALTER TABLE orders"]),
    ("deletions", &[], &["2026-03-03T12:00:00Z|user:lee||shop|DONE|40|||DELETE FROM orders"]),
    (
        "unapproved",
        &[],
        &[
            "2026-03-03T23:00:00Z|user:lee||shop|alter|0||default.rule|ALTER TABLE orders",
            "2026-03-03T14:00:00Z|user:dana||shop|grant|0||default.rule|GRANT ALL",
            "2026-03-03T12:00:00Z|user:lee||shop|delete|40||default.rule|DELETE FROM orders",
        ],
    ),
    ("grants", &[], &["2026-03-03T14:00:00Z|user:dana||shop|forwarded|||GRANT ALL"]),
    (
        "databases",
        &[],
        &[
            "agent:bot|prod|shop|1||2026-03-03T09:59:59.999Z",
            "user:dana|prod|shop|1||2026-03-03T08:59:59.999Z",
            "user:lee|prod|shop|1||2026-03-03T08:59:59.999Z",
        ],
    ),
    (
        "activity",
        &["person=user:dana"],
        &[
            "2026-03-03T15:00:00Z|user:dana|shop|allow|forwarded|42703|0|SELECT nothing",
            "2026-03-03T14:00:00Z|user:dana|shop|allow|forwarded||0|GRANT ALL",
            "2026-03-03T13:00:00Z|user:dana|shop|deny|withheld|42501|0|DROP TABLE orders",
            "2026-03-03T11:00:00Z|user:dana|shop|allow|forwarded||3|UPDATE orders",
            "2026-03-03T10:00:00Z|agent:bot|shop|allow|forwarded||3|SELECT id",
            "2026-03-03T09:00:00Z|user:dana|shop|allow|forwarded||3|SELECT ssn FROM customers",
        ],
    ),
    ("hours", &[], &["user:lee|prod|shop|1|2026-03-03T23:00:00Z|2026-03-03T23:00:00Z"]),
    ("dormant", &[], &[r#"user:idle|["dev"]|2025-05-07T00:00:00Z|"#]),
    ("agents", &[], &["agent:bot|user:dana|shop|1|0|2026-03-03T10:00:00Z"]),
    // None of the unmasked reads belongs to a run. `tests/pipelines` has one that does.
    ("runs", &[], &[]),
    (
        "addresses",
        &[],
        &[
            "agent:bot|10.0.0.7|2026-03-03T09:59:59.999Z|1",
            "user:dana|10.0.0.7|2026-03-03T08:59:59.999Z|1",
            "user:lee|10.0.0.7|2026-03-03T08:59:59.999Z|1",
        ],
    ),
    (
        "approvals",
        &[],
        &[
            "2026-03-03T01:00:00Z|user:lee|shop|granted|user:lee||5|a change|UPDATE orders",
            "2026-03-03T00:00:00Z|user:dana|shop|used|user:lee||30|a change|UPDATE orders",
        ],
    ),
    ("own-approvals", &[], &["2026-03-03T01:00:00Z|apr-2|user:lee||user:lee|shop|UPDATE orders"]),
    (
        "unused-approvals",
        &[],
        &["2026-03-03T01:00:00Z|apr-2|user:lee|user:lee|shop|granted|UPDATE orders"],
    ),
    ("approvers", &[], &["user:lee|user:dana|1|30", "user:lee|user:lee|1|5"]),
    ("refused", &[], &["user:dana||shop|default.rule|not in production|1|2026-03-03T13:00:00Z"]),
    (
        "failed-logins",
        &[],
        &["10.0.0.9|root|shop|no such password|2|2026-03-03T00:00:00Z|2026-03-03T00:00:00Z"],
    ),
    ("errors", &[], &["user:dana||shop|42703|1|2026-03-03T15:00:00Z"]),
    (
        "gaps",
        &[],
        &[
            "2026-03-03T08:00:00Z|edge-1|gap|3 records were lost: the spool had no room",
            "2026-03-03T08:00:00Z|edge-1|source_started|writ 1.0 started after a crash",
        ],
    ),
    ("administration", &[], &[r#"2026-03-03T00:00:00Z|user:lee|policies_applied|{"files":[]}"#]),
];

#[tokio::test]
async fn slow_every_built_in_question_returns_its_expected_rows() {
    let (_files, lake) = lake().await;
    assert_eq!(
        ANSWERS.map(|(name, ..)| name).to_vec(),
        QUESTIONS.iter().map(|q| q.name).collect::<Vec<_>>()
    );
    let mut wrong = Vec::new();
    for (name, sql, expected) in expected_answers() {
        let found = query(&lake, &sql).await;
        if found != expected {
            wrong.push(format!("{name}: {found:#?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Returns changes committed before an error, and reads that were interrupted or used a cursor,
/// along with negative controls.
fn hidden_activity() -> Vec<Ran> {
    use StatementKind::{Cursor, Delete, Transaction, Update};
    let ssn = ("customers", "ssn", false);
    let orders = ("orders", "total", false);
    let fetch = Ran {
        principal: "user:lee",
        kind: Cursor,
        text: "FETCH 900 FROM c",
        column: ("", "", false),
        rows: 900,
        at: RAN.at + HOUR,
        ..RAN
    };
    vec![
        // Committed, and then something failed in the same text.
        Ran {
            kind: Update,
            other_kinds: &[Transaction, StatementKind::Select],
            text: "UPDATE orders; COMMIT; SELECT 1/0",
            column: orders,
            sqlstate: "22012",
            ..RAN
        },
        Ran {
            kind: Delete,
            other_kinds: &[Transaction],
            text: "BEGIN; DELETE FROM orders; COMMIT; x",
            column: orders,
            sqlstate: "42601",
            ..RAN
        },
        Ran {
            kind: Update,
            text: "UPDATE orders SET total = 1/0",
            column: orders,
            sqlstate: "22012",
            ..RAN
        },
        // Whoever hangs up before the end has read it all the same.
        Ran {
            text: "SELECT ssn FROM customers",
            column: ssn,
            rows: 0,
            bytes: 3_000_000,
            tag: "",
            ..RAN
        },
        Ran { text: "SELECT ssn FROM customers LIMIT 3", column: ssn, ..RAN },
        Ran {
            principal: "user:lee",
            kind: Cursor,
            text: "DECLARE c CURSOR FOR SELECT ssn FROM customers",
            column: ssn,
            rows: 0,
            tag: "DECLARE CURSOR",
            ..RAN
        },
        fetch,
        fetch,
        Ran { principal: "agent:bot", text: "FETCH 5000 FROM harmless", rows: 5_000, ..fetch },
    ]
}

/// Returns reads disguised by a driver's cursor, or by a harmless statement earlier in the same
/// query string or session.
fn disguised_reads() -> Vec<Ran> {
    let ssn = Ran { column: ("customers", "ssn", false), ..RAN };
    let part = Ran { principal: "user:kim", text: "SELECT ssn", rows: 600, tag: "", ..ssn };
    vec![
        part,
        part,
        Ran { text: "SELECT 1; SELECT ssn, 1/n", rows: 1, bytes: 50_000, sqlstate: "22012", ..ssn },
        Ran {
            principal: "user:lee",
            kind: StatementKind::Prepare,
            text: "PREPARE harmless",
            column: ("products", "id", false),
            rows: 0,
            ..RAN
        },
    ]
}

async fn lake_with(all: &[Ran]) -> (Files, Lake) {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    let bodies = all.iter().enumerate().flat_map(|(n, ran)| statement(n, ran));
    let framed = bodies.map(|(at, body)| edge.next_at(at, body)).collect();
    append(&lake, "edge-1", framed).await.expect("appended");
    (files, lake)
}

async fn ask(lake: &Lake, name: &str, more: &[(&str, &str)]) -> Vec<String> {
    let values = [&[("since", "2026-03-01")], more].concat();
    let sql = questions::find(name).and_then(|question| question.render_sql(&values)).expect("SQL");
    query(lake, &sql).await
}

#[tokio::test]
async fn questions_find_changes_and_reads_hidden_by_errors_or_cursors() {
    let (_files, lake) = lake_with(&[disguised_reads(), hidden_activity()].concat()).await;
    let texts = |rows: Vec<String>| -> Vec<String> {
        let mut texts: Vec<String> =
            rows.iter().filter_map(|row| row.rsplit('|').next()).map(str::to_owned).collect();
        texts.sort();
        texts
    };
    let changed = ["BEGIN; DELETE FROM orders; COMMIT; x", "UPDATE orders; COMMIT; SELECT 1/0"];
    assert_eq!(texts(ask(&lake, "changes", &[("table", "orders")]).await), changed);
    assert_eq!(texts(ask(&lake, "unapproved", &[]).await), changed);
    assert_eq!(texts(ask(&lake, "deletions", &[]).await), changed[..1]);
    let expected = [
        "2026-03-03T09:00:00Z|user:dana||shop|0|3000000|public.customers|SELECT ssn FROM customers",
        "2026-03-03T09:00:00Z|user:dana||shop|1|50000|public.customers|SELECT 1; SELECT ssn, 1/n",
        "2026-03-03T09:00:00Z|user:lee||shop|1800|18000|public.customers|DECLARE c CURSOR FOR SELECT ssn FROM customers",
        "2026-03-03T09:00:00Z|user:kim||shop|1200|12000|public.customers|SELECT ssn",
    ];
    assert_eq!(ask(&lake, "bulk", &[]).await, expected);
}

#[tokio::test]
async fn deletions_question_omits_the_row_count_of_an_enclosing_select() {
    use StatementKind::{Delete, Merge, Prepare, Select};
    let (_files, lake) = lake_with(&[
        Ran { kind: Delete, text: "DELETE", rows: 40, ..RAN },
        Ran {
            kind: Select,
            other_kinds: &[Delete],
            text: "WITH d AS (DELETE) SELECT",
            rows: 1,
            ..RAN
        },
        Ran { kind: Merge, text: "MERGE THEN DELETE", rows: 7, ..RAN },
        Ran { kind: Delete, other_kinds: &[Prepare], text: "PREPARE", rows: 0, ..RAN },
        Ran { kind: Merge, text: "(redacted)", ..RAN },
        Ran { kind: Merge, text: "MERGE THEN UPDATE", ..RAN },
    ])
    .await;
    let expected = [
        "|||WITH d AS (DELETE) SELECT",
        "40|||DELETE",
        "7|||MERGE THEN DELETE",
        "3|||(redacted)",
        "0|||PREPARE",
    ];
    let expected = expected.map(|rest| format!("2026-03-03T09:00:00Z|user:dana||shop|DONE|{rest}"));
    assert_eq!(ask(&lake, "deletions", &[]).await, expected);
}

#[tokio::test]
async fn slow_dormant_and_gaps_questions_count_control_events_and_agent_sessions() {
    let (_files, lake) = lake().await;
    let mut control = Source::new("control-plane:2");
    let mut idle_after = async |seq, kind, payload| {
        let RecordBody::ControlEvent(event) = event(seq, kind, payload) else { unreachable!() };
        let body = RecordBody::ControlEvent(ControlEvent { actor: "user:idle".into(), ..event });
        append(&lake, "control-plane:2", vec![control.next_at(TUESDAY, body)])
            .await
            .expect("appended");
        ask(&lake, "dormant", &[]).await.len()
    };
    assert_eq!(idle_after(20, "token_issued", "{}").await, 1);
    assert_eq!(idle_after(21, "group_added", "{}").await, 0);
    idle_after(22, "records_diverged", r#"{"name":"edge-1","reason":"rolled back"}"#).await;
    assert_eq!(
        ask(&lake, "gaps", &[]).await[1],
        "2026-03-03T00:00:00Z|edge-1|records_diverged|rolled back"
    );
    // Her own session is from before, her agent's is not.
    let dormant = ask(&lake, "dormant", &[("since", "2026-03-03 09:30")]).await;
    assert!(dormant.len() == 1 && dormant[0].starts_with("user:idle|"), "{dormant:?}");
}
