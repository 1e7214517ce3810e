//! Records of every kind, for tests.

use proptest::prelude::*;
use writ_model::facts::{SessionEffect, WriteExtent};
use writ_model::{Epoch, StatementKind, Timestamp};

use crate::bypass_detection::{LoginRole, ServerDatabase, ServerRoles, ServerSessions};
use crate::disclosure::*;
use crate::facts::*;
use crate::record::*;

pub(crate) fn session_profile() -> SessionProfile {
    SessionProfile {
        session: "s-1".parse().expect("id"),
        principal: "agent:copilot".parse().expect("id"),
        on_behalf_of: vec!["user:dana".parse().expect("id")],
        client_address: "127.0.0.1:50000".into(),
        application_name: "psql".into(),
        database: "shop".parse().expect("id"),
        environment: "prod".parse().expect("id"),
        database_role: "app".into(),
        delegation: None,
    }
}

/// Returns the profile of a `SELECT` with this text that reads one masked column.
pub(crate) fn statement_profile(text: TextValue) -> StatementProfile {
    StatementProfile {
        text,
        kinds: vec![StatementKind::Select],
        reads: vec![RelationUse {
            schema: "public".into(),
            relation: "customers".into(),
            columns: vec![
                ColumnUse { name: "id".into(), tag: None, masked: false },
                ColumnUse {
                    name: "ssn".into(),
                    tag: Some("pii.ssn".parse().expect("tag")),
                    masked: true,
                },
            ],
        }],
        writes: vec![],
        functions: vec!["pg_catalog.now".into()],
        opaque: vec![OpaquePart { reason: "limit".into(), detail: "x".into() }],
        decision: DecisionKind::Mask,
        rules: vec!["default.mask".parse().expect("rule")],
        reason: "personal data".into(),
        epoch: Epoch(300),
        masked_columns: vec!["public.customers.ssn".into()],
        rewritten: true,
    }
}

pub(crate) fn intent(text: TextValue, binds: BindValues) -> Intent {
    Intent {
        statement: "st-1".parse().expect("id"),
        session: session_profile(),
        profile: statement_profile(text),
        protocol: ProtocolKind::Execute,
        effect: StatementEffect::Forwarded,
        approval: Some("apr-1".parse().expect("id")),
        binds,
        inputs: None,
    }
}

/// Returns the facts of a filtered `DELETE`, with the given names of defined objects.
pub(crate) fn facts(defines: Vec<String>) -> RecordedFacts {
    RecordedFacts {
        kinds: vec![StatementKind::Delete],
        statements: 1,
        reads: vec![],
        writes: vec![RelationFacts {
            schema: "public".into(),
            relation: "customers".into(),
            columns: vec![ColumnFacts {
                name: "ssn".into(),
                tags: vec!["pii.ssn".parse().expect("tag")],
            }],
            through_view: false,
        }],
        functions: vec!["pg_catalog.now".into()],
        opaque: vec![],
        extent: WriteExtent::Filtered,
        cascade_rows: 3,
        uncounted_changes: false,
        unmeasurable: false,
        probes_index_order: false,
        session: vec![SessionEffect::RowLocks],
        defines,
        defined_kinds: vec![],
        defined_schemas: vec![None, Some("public".into())],
    }
}

pub(crate) fn inputs(facts: FactsDigest, rows_expected: Option<u64>) -> DecisionInputs {
    DecisionInputs {
        facts,
        at: rows_expected.map(|_| Timestamp(7)),
        rows_expected,
        rows_undone: None,
        rows_last_hour: None,
        bytes_last_hour: None,
    }
}

fn server() -> ServerDatabase {
    ServerDatabase {
        database: "shop".parse().expect("id"),
        environment: "prod".parse().expect("id"),
        server: "db.internal:5432/shop".into(),
    }
}

fn server_sessions(server_count: Option<u64>, is_last: bool) -> ServerSessions {
    ServerSessions {
        database: server(),
        server_count,
        counted_since: server_count.map(|_| Timestamp(3)),
        process_since: Timestamp(5),
        opened_count: 12,
        opened_max: 13,
        is_last,
    }
}

fn server_roles(names: Vec<String>) -> ServerRoles {
    let role = |name: String| {
        let valid_until = (name.len() > 3).then_some(Timestamp(9));
        LoginRole { superuser: name.is_empty(), name, valid_until }
    };
    let roles = names.into_iter().map(role).collect();
    ServerRoles {
        target: server(),
        main_login: "writ".into(),
        limited_roles: Vec::new(),
        roles,
        omitted_count: 0,
    }
}

fn arb_text_value() -> impl Strategy<Value = TextValue> {
    prop_oneof![
        ".*".prop_map(TextValue::Clear),
        Just(TextValue::Redacted),
        proptest::collection::vec(any::<u8>(), 0..40).prop_map(TextValue::Sealed),
        (any::<[u8; 32]>(), any::<u64>())
            .prop_map(|(sha256, length)| TextValue::Digest { sha256, length }),
    ]
}

fn arb_bind_values() -> impl Strategy<Value = BindValues> {
    let value = prop_oneof![
        Just(BindValue::Null),
        ".*".prop_map(BindValue::Text),
        proptest::collection::vec(any::<u8>(), 0..20).prop_map(BindValue::Binary),
    ];
    prop_oneof![
        Just(BindValues::None),
        proptest::collection::vec(value, 0..4).prop_map(BindValues::Clear),
        any::<u32>().prop_map(BindValues::Redacted),
        proptest::collection::vec(any::<u8>(), 0..20).prop_map(BindValues::Sealed),
    ]
}

fn arb_outcome() -> impl Strategy<Value = Outcome> {
    (any::<[u64; 3]>(), proptest::option::of("[0-9A-Z]{5}"), any::<bool>(), any::<[String; 2]>())
        .prop_map(
            |([rows, bytes_out, duration_us], sqlstate, cancelled, [command_tag, rows_changed])| {
                Outcome {
                    statement: "st-1".parse().expect("id"),
                    sqlstate,
                    rows,
                    bytes_out,
                    duration_us,
                    cancelled,
                    command_tag,
                    rows_changed,
                }
            },
        )
}

fn arb_session() -> impl Strategy<Value = SessionProfile> {
    any::<Option<[String; 2]>>().prop_map(|terms| {
        let id = "dlg-1".parse().expect("id");
        let delegation =
            terms.map(|[purpose, channel]| RecordedDelegation { id, purpose, channel });
        SessionProfile { delegation, ..session_profile() }
    })
}

pub(crate) fn arb_disclosure() -> impl Strategy<Value = Disclosure> {
    let digests = proptest::collection::vec(any::<u64>().prop_map(ValueDigest), 0..4);
    (arb_session(), any::<[String; 4]>(), digests, any::<bool>()).prop_map(
        |(session, [schema, relation, column, group], digests, is_cut)| Disclosure {
            statement: "st-1".parse().expect("id"),
            session,
            source: DisclosureSource {
                column: writ_model::ColumnRef { schema, relation, column },
                tag: "pii.email".parse().expect("id"),
                groups: vec![group],
            },
            value_count: digests.len() as u64,
            values: DisclosedValues {
                possible: (is_cut || digests.is_empty()).then_some(PossibleDisclosure::Limit),
                digests,
            },
        },
    )
}

/// Generates record bodies of every kind, for property tests.
fn arb_body() -> impl Strategy<Value = RecordBody> {
    prop_oneof![
        arb_intent_with_text(),
        arb_intent_with_inputs(),
        arb_facts(),
        arb_server_sessions(),
        arb_server_roles(),
        arb_outcome().prop_map(RecordBody::Outcome),
        arb_disclosure().prop_map(RecordBody::Disclosure),
        arb_flow(),
        arb_source_started(),
        arb_gap(),
        arb_session_opened(),
        arb_session_closed(),
        arb_connection_refused(),
        arb_control_event(),
        arb_retention(),
        arb_lake_query(),
    ]
}

fn arb_intent_with_text() -> impl Strategy<Value = RecordBody> {
    (arb_text_value(), arb_bind_values())
        .prop_map(|(text, binds)| RecordBody::Intent(intent(text, binds)))
}

fn arb_intent_with_inputs() -> impl Strategy<Value = RecordBody> {
    (any::<Option<([u8; 32], Option<u64>)>>(), arb_session()).prop_map(|(given, session)| {
        let inputs = given.map(|(facts, expected)| inputs(FactsDigest(facts), expected));
        let redacted = intent(TextValue::Redacted, BindValues::None);
        RecordBody::Intent(Intent { inputs, session, ..redacted })
    })
}

fn arb_flow() -> impl Strategy<Value = RecordBody> {
    use writ_model::flow::FlowKind as K;

    let kinds = proptest::sample::select(vec![K::Copy, K::Read, K::Derived, K::Possible]);
    (kinds, ".*", ".*", ".*", arb_session()).prop_map(|(kind, source, target, tags, session)| {
        let statement = intent(TextValue::Redacted, BindValues::None).statement;
        let flow = crate::lineage::FlowEnds { kind, source, target, tags };
        RecordBody::Flow(crate::lineage::FlowRecord { statement, session, flow })
    })
}

fn arb_facts() -> impl Strategy<Value = RecordBody> {
    (proptest::collection::vec(".*", 0..3), any::<[bool; 2]>()).prop_map(
        |(defines, [unmeasurable, probes_index_order])| {
            RecordBody::Facts(RecordedFacts { unmeasurable, probes_index_order, ..facts(defines) })
        },
    )
}

fn arb_server_sessions() -> impl Strategy<Value = RecordBody> {
    (any::<Option<u64>>(), any::<bool>()).prop_map(|(counted, is_last)| {
        RecordBody::ServerSessions(server_sessions(counted, is_last))
    })
}

fn arb_server_roles() -> impl Strategy<Value = RecordBody> {
    (proptest::collection::vec(".*", 0..3), proptest::collection::vec(".*", 0..3)).prop_map(
        |(names, limited_roles)| {
            RecordBody::ServerRoles(ServerRoles { limited_roles, ..server_roles(names) })
        },
    )
}

fn arb_source_started() -> impl Strategy<Value = RecordBody> {
    (".*", any::<bool>()).prop_map(|(version, was_clean_shutdown)| {
        let started = SourceStarted { version, environment: "prod".into(), was_clean_shutdown };
        RecordBody::SourceStarted(started)
    })
}

fn arb_gap() -> impl Strategy<Value = RecordBody> {
    (any::<[u64; 2]>(), ".*")
        .prop_map(|([first, last], reason)| RecordBody::Gap(RecordGap { first, last, reason }))
}

fn arb_session_closed() -> impl Strategy<Value = RecordBody> {
    (any::<[u64; 2]>(), ".*").prop_map(|([statements, duration_us], reason)| {
        let session = "s-1".parse().expect("id");
        RecordBody::SessionClosed(SessionClosed { session, reason, statements, duration_us })
    })
}

fn arb_connection_refused() -> impl Strategy<Value = RecordBody> {
    any::<[String; 5]>().prop_map(|[client_address, user, database, sqlstate, reason]| {
        let refused = ConnectionRefused { client_address, user, database, sqlstate, reason };
        RecordBody::ConnectionRefused(refused)
    })
}

fn arb_control_event() -> impl Strategy<Value = RecordBody> {
    (any::<u64>(), any::<[String; 3]>(), any::<[u8; 32]>()).prop_map(
        |(event_seq, [kind, actor, payload], hash)| {
            RecordBody::ControlEvent(ControlEvent { event_seq, kind, actor, payload, hash })
        },
    )
}

fn arb_retention() -> impl Strategy<Value = RecordBody> {
    (any::<Option<u32>>(), any::<Option<String>>())
        .prop_map(|(days, legal_hold)| RecordBody::Retention(RetentionRule { days, legal_hold }))
}

fn arb_lake_query() -> impl Strategy<Value = RecordBody> {
    (arb_text_value(), arb_bind_values(), any::<[String; 2]>()).prop_map(
        |(text, binds, [client_address, application_name])| {
            RecordBody::Question(LakeQuery {
                principal: "agent:copilot".parse().expect("id"),
                on_behalf_of: vec!["user:dana".parse().expect("id")],
                client_address,
                application_name,
                text,
                binds,
            })
        },
    )
}

pub(crate) fn arb_record() -> impl Strategy<Value = Record> {
    (".*", any::<u64>(), any::<i64>(), arb_body()).prop_map(|(source, seq, at, body)| Record {
        source,
        seq,
        at: Timestamp(at),
        body,
    })
}

fn arb_session_opened() -> impl Strategy<Value = RecordBody> {
    (".*", any::<(bool, Option<u64>)>(), arb_session()).prop_map(
        |(authentication, (tls, seconds), session)| {
            RecordBody::SessionOpened(SessionOpened {
                controls: seconds.map(|it| crate::record::SessionControls {
                    idle_timeout_seconds: it,
                    max_session_seconds: it / 2,
                    notice_sent: tls,
                    login_methods: vec![authentication.clone()],
                }),
                session,
                authentication,
                tls,
                epoch: Epoch(1),
            })
        },
    )
}
