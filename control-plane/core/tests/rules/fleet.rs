//! Tests of environments, databases, classifications and nodes.

mod deployment;

use writ_control_core::{
    ChainError, Command, EVENT_BYTES_MAX, Event, EventHash, NodeKind, Refusal, Submission,
    chain_events, databases, decide, fleet,
};
use writ_model::ColumnRef;
use writ_model::config::{ClassificationSource, ColumnClassification};

use crate::world::*;

fn column(name: &str) -> ColumnRef {
    ColumnRef { schema: "public".into(), relation: "customers".into(), column: name.into() }
}

pub(crate) fn detected(name: &str, tag: Option<&str>) -> ColumnClassification {
    ColumnClassification {
        column: column(name),
        tag: tag.map(|t| t.parse().expect("tag")),
        other_tags: [].into(),
        filled_from: [].into(),
        definition: None,
        pseudonym_length: None,
        keys: Default::default(),
        confidence_percent: 90,
        reason: "name".into(),
        source: ClassificationSource::Detected,
    }
}

pub(crate) fn report(columns: Vec<ColumnClassification>) -> Command {
    Command::Databases(databases::DatabaseCommand::ReportClassification {
        database: "shop".parse().expect("id"),
        columns,
    })
}

#[test]
fn a_report_logs_only_its_differences() {
    let mut world = World::new();
    let first = vec![detected("a", None), detected("b", None), detected("c", None)];
    world.ok(node("edge-1"), report(first));

    let changed = vec![detected("b", Some("pii.email")), detected("d", None)];
    let second = [vec![detected("a", None)], changed.clone()].concat();
    let events = world.ok(node("edge-1"), report(second.clone()));

    let database = "shop".parse().expect("id");
    let stored = world.state.classifications.get(&database).expect("classified");
    assert_eq!(*stored.detected, second);

    let expected = Event::ClassificationDetected {
        database,
        columns: changed,
        removed: vec![column("c")],
        newly_sensitive: vec!["public.customers.b".to_owned()],
    };
    assert_eq!(events, [expected]);
}

#[test]
fn classification_override_survives_later_edge_reports() {
    let mut world = World::new();
    let columns = vec![detected("ssn", Some("pii.ssn")), detected("email", Some("pii.email"))];
    let epoch = world.state.epoch.0;
    world.ok(node("edge-1"), report(columns.clone()));
    assert_eq!(world.state.epoch.0, epoch + 1);
    let again: Vec<_> = columns.iter().rev().cloned().collect();
    assert!(world.ok(node("edge-1"), report(again)).is_empty(), "order is no news");
    let correct = || {
        Command::Databases(databases::DatabaseCommand::OverrideClassification {
            database: "shop".parse().expect("id"),
            column: column("email"),
            tag: None,
            reason: "role accounts".into(),
            allow_unknown: false,
            allow_unknown_tag: false,
        })
    };
    assert!(matches!(world.refused(person("user:dana"), correct()), Refusal::Forbidden { .. }));
    world.ok(person("user:ben"), correct());
    world.ok(node("edge-1"), report(vec![detected("email", Some("pii.phone"))]));
    let prod = "prod".parse().expect("id");
    let config = world.state.edge_config(Some(&prod));
    let seen = &config.classifications[&"shop".parse().expect("id")];
    assert_eq!(seen.len(), 1);
    assert_eq!(seen[0].tag, None);
    assert_eq!(seen[0].source, ClassificationSource::Override);
}

fn tag_as_email(column: ColumnRef, allow_unknown: bool) -> Command {
    let database = "shop".parse().expect("id");
    let reason = "a test".into();
    let tag = Some("pii.email".parse().expect("tag"));
    Command::Databases(databases::DatabaseCommand::OverrideClassification {
        database,
        column,
        tag,
        reason,
        allow_unknown,
        allow_unknown_tag: false,
    })
}

#[test]
fn keeping_an_unknown_tag_still_requires_the_column() {
    let mut world = World::new();
    world.ok(node("edge-1"), report(vec![detected("email", Some("pii.email"))]));
    let keep = |name| {
        Command::Databases(databases::DatabaseCommand::OverrideClassification {
            database: "shop".parse().expect("id"),
            column: column(name),
            tag: Some("pii.emial".parse().expect("tag")),
            reason: "a test".into(),
            allow_unknown: false,
            allow_unknown_tag: true,
        })
    };
    world.refused(person("user:ben"), keep("emial"));
    world.ok(person("user:ben"), keep("email"));
}

#[test]
fn misspelled_tag_is_refused_with_a_suggestion() {
    let mut world = World::new();
    let mut tagged = |text: &str, allow_unknown: bool| {
        let Command::Databases(databases::DatabaseCommand::OverrideClassification {
            database,
            column,
            reason,
            ..
        }) = tag_as_email(column("email"), allow_unknown)
        else {
            unreachable!("that is what it is")
        };
        let tag = Some(text.parse().expect("tag"));
        let command = Command::Databases(databases::DatabaseCommand::OverrideClassification {
            database,
            column,
            tag,
            reason,
            allow_unknown,
            allow_unknown_tag: false,
        });
        world.try_run(person("user:ben"), command).map(|events| events.len())
    };
    let refused = tagged("pii.emial", false).expect_err("a slip").to_string();
    assert!(refused.contains("did you mean pii.email?"), "{refused}");
    assert_eq!(tagged("pii.emial", true), Ok(1), "it is meant");
    assert_eq!(tagged("company.margin", false), Ok(1), "nothing like it is known");
    assert_eq!(tagged("company.margins", true), Ok(1));
}

#[test]
fn misspelled_column_is_refused_with_a_suggestion() {
    let mut world = World::new();
    world.ok(person("user:ben"), tag_as_email(column("emial"), false));
    world.ok(node("edge-1"), report(vec![detected("email", None), detected("tier", None)]));
    let refused =
        world.refused(person("user:ben"), tag_as_email(column("emaill"), false)).to_string();
    assert!(refused.contains("did you mean public.customers.email?"), "{refused}");
    let far = ColumnRef { schema: "x".into(), relation: "y".into(), column: "z".into() };
    let refused = world.refused(person("user:ben"), tag_as_email(far.clone(), false)).to_string();
    assert!(!refused.contains("did you mean") && refused.contains("--ahead"), "{refused}");
    assert_eq!(world.ok(person("user:ben"), tag_as_email(far, true)).len(), 1, "it comes later");
    assert_eq!(world.ok(person("user:ben"), tag_as_email(column("email"), false)).len(), 1);
}

#[test]
fn resetting_an_override_restores_the_detected_classification() {
    let mut world = World::new();
    let before = vec![detected("email", None)];
    world.ok(node("edge-1"), report(before.clone()));
    world.ok(person("user:ben"), tag_as_email(column("email"), false));
    let reset = || {
        Command::Databases(databases::DatabaseCommand::ResetClassification {
            database: "shop".parse().expect("id"),
            column: column("email"),
        })
    };
    assert!(matches!(world.refused(person("user:dana"), reset()), Refusal::Forbidden { .. }));
    assert_eq!(world.ok(person("user:ben"), reset()).len(), 1);
    let known = &world.state.classifications[&"shop".parse().expect("id")];
    assert_eq!(known.effective_classifications(), before);
    assert!(world.ok(person("user:ben"), reset()).is_empty(), "nothing to take back");
}

/// A restarted edge samples different rows. That alone must not start a new epoch for the whole
/// environment.
#[test]
fn classification_report_with_the_same_tags_starts_no_epoch() {
    let mut world = World::new();
    let found = |tag: Option<&str>, confidence_percent, reason: &str| {
        let reason = reason.to_owned();
        vec![ColumnClassification { confidence_percent, reason, ..detected("email", tag) }]
    };
    world.ok(node("edge-1"), report(found(Some("pii.email"), 90, "47 of 50 values")));
    let epoch = world.state.epoch;
    for same in [found(Some("pii.email"), 88, "44 of 50 values"), found(Some("pii.email"), 60, "")]
    {
        assert!(world.ok(node("edge-1"), report(same)).is_empty());
    }
    assert_eq!(world.state.epoch, epoch);
    // Controls: another tag, none, and then one that an edge looks through or not.
    for other in [(Some("pii.name"), 90), (None, 90), (None, 60)] {
        let events = world.ok(node("edge-1"), report(found(other.0, other.1, "")));
        assert_eq!(events.len(), 1, "{other:?}");
    }
}

/// Names are sent to every node of the environment. Megabyte-long names once produced a
/// configuration that no node could accept.
#[test]
fn classification_with_an_oversized_table_name_is_refused() {
    let mut world = World::new();
    let long = |bytes| ColumnRef { relation: "t".repeat(bytes), ..column("email") };
    let found = |bytes| ColumnClassification { column: long(bytes), ..detected("email", None) };
    assert!(matches!(world.refused(node("edge-1"), report(vec![found(257)])), Refusal::Invalid(_)));
    assert!(matches!(
        world.refused(person("user:ben"), tag_as_email(long(257), true)),
        Refusal::Invalid(_)
    ));
    world.ok(person("user:ben"), tag_as_email(long(256), true));
    world.ok(node("edge-1"), report(vec![found(256)]));
}

#[test]
fn slow_large_classification_report_is_split_into_events_of_one_epoch() {
    let mut world = World::new();
    let long = |n: usize| ColumnRef {
        schema: "s".repeat(63),
        relation: format!("t{:062}", n / 1_590),
        column: format!("c{:062}", n % 1_590),
    };
    let columns: Vec<_> = (0..100_000)
        .map(|n| ColumnClassification { column: long(n), ..detected("x", Some("pii.name")) })
        .collect();
    let epoch = world.state.epoch.0;
    let before = world.log.len();
    world.ok(node("edge-1"), report(columns.clone()));
    let made = &world.log[before..];
    assert!(made.len() > 1, "one event could not hold them");
    assert!(made.iter().all(|event| event.stored_json().len() < EVENT_BYTES_MAX / 2));
    assert_eq!(world.state.epoch.0, epoch + 1, "E5: edges get them as one");
    let known = |world: &World| world.state.classifications[&"shop".parse().expect("id")].clone();
    assert_eq!(*known(&world).detected, columns);
    assert!(world.ok(node("edge-1"), report(columns)).is_empty(), "no news");
    world.ok(node("edge-1"), report(vec![detected("email", None)]));
    assert_eq!(
        *known(&world).detected,
        [detected("email", None)],
        "a new report replaces all of it"
    );
}

/// The lake ingests events in order, so one rejected event would block all later ones.
#[test]
fn oversized_event_is_refused() {
    let world = World::new();
    let mut huge = database("shop");
    huge.dbname = "x".repeat(EVENT_BYTES_MAX);
    let command = Command::Databases(databases::DatabaseCommand::SetDatabase { database: huge });
    let submission = Submission { actor: person("user:admin"), at: world.now, command };
    let events = decide(&world.state, &submission, &|_| Ok(())).expect("decided");
    let refused = chain_events(&world.state, &submission, events).expect_err("too large");
    assert!(matches!(refused, ChainError::TooLarge { bytes } if bytes > EVENT_BYTES_MAX));
}

#[test]
fn edge_cannot_classify_another_environments_database_or_report_overrides() {
    let mut world = World::new();
    let staging = Command::Databases(databases::DatabaseCommand::SetEnvironment {
        environment: environment("staging"),
    });
    world.ok(person("user:admin"), staging);
    world.enroll("edge-2", NodeKind::Edge, Some("staging"), EventHash([1; 32])).expect("enrolled");
    for actor in [node("edge-2"), person("user:admin")] {
        assert!(matches!(world.refused(actor, report(vec![])), Refusal::Forbidden { .. }));
    }
    let mut forged = detected("ssn", None);
    forged.source = ClassificationSource::Override;
    assert!(matches!(world.refused(node("edge-1"), report(vec![forged])), Refusal::Invalid(_)));
}

#[test]
fn join_token_is_single_use_expires_and_is_bound_to_a_node_kind() {
    let mut world = World::new();
    let hash = EventHash([1; 32]);
    let prod = || Some("prod".parse().expect("id"));
    let enroll = |name: &str, kind, environment| enroll_command(name, kind, environment, hash);
    let none = world.refused(node("e"), enroll("e", NodeKind::Edge, prod()));
    assert!(matches!(none, Refusal::JoinToken(_)));
    let issue = world.join_token(NodeKind::Edge, prod(), hash, None);
    assert!(matches!(world.refused(person("user:ben"), issue.clone()), Refusal::Forbidden { .. }));
    world.ok(person("user:admin"), issue.clone());
    let lake = world.refused(node("e"), enroll("e", NodeKind::Lake, None));
    assert!(matches!(lake, Refusal::JoinToken(_)));
    world.ok(node("e"), enroll("e", NodeKind::Edge, prod()));
    let twice = world.refused(node("f"), enroll("f", NodeKind::Edge, prod()));
    assert!(matches!(twice, Refusal::JoinToken(_)));
    world.ok(person("user:admin"), issue);
    world.advance_ms(60_000);
    let late = world.refused(node("f"), enroll("f", NodeKind::Edge, prod()));
    assert!(matches!(late, Refusal::JoinToken("has expired")));
}

#[test]
fn enrolment_with_invalid_host_names_is_refused() {
    let mut world = World::new();
    let hash = EventHash([1; 32]);
    let issue = world.join_token(NodeKind::Lake, None, hash, None);
    world.ok(person("user:admin"), issue);
    for names in [vec![], vec!["*.example".to_owned()], vec!["x".repeat(254)]] {
        let mut enroll = enroll_command("l", NodeKind::Lake, None, hash);
        if let Command::Fleet(fleet::FleetCommand::Enroll { host_names, .. }) = &mut enroll {
            *host_names = names;
        }
        assert!(matches!(world.refused(node("l"), enroll), Refusal::Invalid(_)));
    }
    world.ok(node("l"), enroll_command("l", NodeKind::Lake, None, hash));
}

#[test]
fn removed_edge_cannot_report_classifications() {
    let mut world = World::new();
    world.ok(node("edge-1"), report(vec![]));
    let remove = Command::Fleet(fleet::FleetCommand::RemoveNode {
        completed_drain: None,
        name: "edge-1".parse().expect("id"),
    });
    world.ok(person("user:admin"), remove.clone());
    assert!(matches!(world.refused(person("user:admin"), remove), Refusal::NotFound { .. }));
    assert!(matches!(world.refused(node("edge-1"), report(vec![])), Refusal::Forbidden { .. }));
}

#[test]
fn a_database_needs_its_environment_and_only_its_edges_receive_it() {
    let mut world = World::new();
    let mut elsewhere = database("crm");
    elsewhere.environment = "mars".parse().expect("id");
    let set = |database| Command::Databases(databases::DatabaseCommand::SetDatabase { database });
    let refusal = world.refused(person("user:admin"), set(elsewhere));
    assert!(matches!(refusal, Refusal::NotFound { kind: "environment", .. }));
    world.ok(
        person("user:admin"),
        Command::Databases(databases::DatabaseCommand::SetEnvironment {
            environment: environment("staging"),
        }),
    );
    let mut no_port = database("crm");
    no_port.port = 0;
    assert!(matches!(world.refused(person("user:admin"), set(no_port)), Refusal::Invalid(_)));
    // Another environment's edges do not hear of it.
    let staging = "staging".parse().expect("id");
    assert!(world.state.edge_config(Some(&staging)).databases.is_empty());
    let prod = "prod".parse().expect("id");
    assert_eq!(world.state.edge_config(Some(&prod)).databases.len(), 1);
    let lake = world.state.edge_config(None);
    assert!(lake.databases.is_empty() && lake.policies.is_empty() && lake.environment.is_none());
    assert_eq!(
        lake.principals.len(),
        world.state.principals.size() + 1,
        "with that of the detections"
    );
    assert!(lake.owners.is_empty(), "its owner is no group");
    let mut owned = database("shop");
    owned.owner = "dba".into();
    world.ok(person("user:admin"), set(owned));
    let owners = [("dba".parse().expect("id"), ["prod/shop".parse().expect("id")].into())];
    assert_eq!(world.state.edge_config(None).owners, owners.into());
    assert!(world.state.edge_config(Some(&prod)).owners.is_empty());
    let remove = Command::Databases(databases::DatabaseCommand::RemoveDatabase {
        name: "shop".parse().expect("id"),
    });
    world.ok(person("user:admin"), remove);
    assert!(world.state.edge_config(Some(&prod)).databases.is_empty());
}
