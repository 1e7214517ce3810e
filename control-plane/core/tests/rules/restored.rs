//! Tests that restoring the log from an older copy revives nothing that has since ended (C4, C6).

use writ_control_core::policy::PolicySetCommand;
use writ_control_core::{
    ApprovalStatus, Command, EventHash, HeldConfigVersion, NodeKind, Refusal, databases, fleet,
};
use writ_model::config::{ClassificationSource, ColumnClassification, EdgeConfig, PolicyFile};
use writ_model::{ColumnRef, Epoch, EventSeq, Timestamp};

use crate::world::*;

const TOKEN: EventHash = EventHash([9; 32]);

/// Returns a world with an outstanding grant, request, invitation and join token.
fn world_with_grants() -> World {
    let mut world = World::with_two_administrators();
    let granted = world.request("apr-1", request("user:dana", &[]));
    world.ok(person("user:ben"), vote(&granted, true));
    let mut other = request("user:dana", &[]);
    other.idempotency_key = "st-2".into();
    world.request("apr-2", other);
    world.run_approved(person(ADA), BOB, world.invitation("user:dana", 1));
    let prod = Some("prod".parse().expect("id"));
    let token = world.join_token(NodeKind::Edge, prod, TOKEN, None);
    world.run_approved(person("user:ada"), BOB, token);
    world
}

fn pass_epoch(epoch: Epoch, event: Option<u64>, known: Option<EdgeConfig>) -> Command {
    pass_epoch_signed_at(Timestamp(i64::MAX), epoch, event, known)
}

fn pass_epoch_signed_at(
    signed_at: Timestamp,
    epoch: Epoch,
    event: Option<u64>,
    known: Option<EdgeConfig>,
) -> Command {
    let node_version = HeldConfigVersion { epoch, event: event.map(EventSeq), signed_at };
    Command::Fleet(fleet::FleetCommand::PassEpoch {
        node_version,
        node_config: known.map(Box::new),
    })
}

fn policy_files(text: &str) -> Vec<PolicyFile> {
    vec![PolicyFile { name: "a".into(), text: text.into() }]
}

fn policies(text: &str) -> Command {
    Command::Policy(PolicySetCommand::ApplyPolicies { files: policy_files(text) })
}

fn edge_config(world: &World) -> EdgeConfig {
    world.state.edge_config(Some(&"prod".parse().expect("id")))
}

#[test]
fn restore_voids_earlier_approvals_invitations_and_join_tokens() {
    let prod = || Some("prod".parse().expect("id"));
    let enroll = || enroll_command("edge-2", NodeKind::Edge, prod(), TOKEN);
    let apr = "apr-1".parse().expect("id");
    let mut control = world_with_grants();
    control.ok(node("edge-1"), use_grant(&apr));
    control.redeem("user:dana", 1).expect("control");
    control.ok(node("edge-2"), enroll());

    let copied = Command::Fleet(fleet::FleetCommand::GoOnFromCopy);
    let node_version = world_with_grants().state.epoch;
    let node_version = HeldConfigVersion {
        epoch: Epoch(node_version.0 + 1),
        event: None,
        signed_at: Timestamp(0),
    };
    let ahead = |is_declared| {
        fleet::FleetCommand::NoteNodeAhead {
            node: "edge-1".parse().expect("id"),
            node_version,
            is_declared,
        }
        .into()
    };
    assert!(matches!(
        world_with_grants().refused(node("edge-1"), ahead(true)),
        Refusal::Forbidden { .. }
    ));
    assert!(matches!(
        world_with_grants().refused(person("user:ada"), copied.clone()),
        Refusal::Forbidden { .. }
    ));
    let system = writ_control_core::ActorName::System;
    for command in [copied, ahead(true), ahead(false)] {
        let mut world = world_with_grants();
        world.ok(system.clone(), command);
        let statuses: Vec<_> = world.state.approvals.values().map(|it| it.status).collect();
        assert_eq!(
            statuses,
            [
                ApprovalStatus::Cancelled,
                ApprovalStatus::Cancelled,
                ApprovalStatus::Used,
                ApprovalStatus::Used
            ]
        );
        world.refused(node("edge-1"), use_grant(&apr));
        assert!(matches!(world.redeem("user:dana", 1), Err(Refusal::Invitation(_))));
        assert!(matches!(world.refused(node("edge-2"), enroll()), Refusal::JoinToken(_)));
        // What is given from now on is good, whoever else comes back.
        world.run_approved(person(ADA), BOB, world.invitation("user:dana", 2));
        let further = pass_epoch(Epoch(world.state.epoch.0 + 7), Some(900), None);
        world.ok(node("edge-1"), further);
        world.redeem("user:dana", 2).expect("given after the copy");
    }
}

#[test]
fn config_of_a_node_with_lost_events_is_adopted_despite_an_older_epoch() {
    let mut world = restored_world();
    let known = EdgeConfig { policies: Vec::new(), ..edge_config(&world) };
    for n in 0..5 {
        world.ok(person("user:admin"), policies(&n.to_string()));
    }
    let old = known.epoch;
    let now = world.state.epoch;
    assert!(old < now);
    assert!(
        world.ok(node("edge-1"), pass_epoch(old, None, Some(known.clone()))).is_empty(),
        "control"
    );
    let passed = world.ok(node("edge-1"), pass_epoch(old, Some(20), Some(known.clone())));
    assert_eq!(kinds(&passed), ["epoch_passed", "policies_applied"]);
    assert!(world.state.epoch > now, "E5: nodes take it as news");
    // Others that know as much change nothing that was done since.
    world.ok(person("user:admin"), policies("since"));
    for event in [20, 19] {
        let again = pass_epoch(old, Some(event), Some(known.clone()));
        assert!(world.ok(node("edge-1"), again).is_empty());
    }
    world.ok(node("edge-1"), pass_epoch(old, Some(21), Some(known.clone())));
    // A node that was offline for days does not bring back its outdated configuration.
    world.advance_ms(25 * 3_600_000);
    assert!(world.ok(node("edge-1"), pass_epoch(old, Some(99), Some(known))).is_empty());
}

#[test]
fn restore_recovers_edge_removals_and_sensitive_tags_from_a_node() {
    let mut copy = restored_world();
    copy.enroll("edge-2", NodeKind::Edge, Some("prod"), EventHash([8; 32])).expect("enrolled");
    let column = |name: &str, tag: Option<&str>, source| ColumnClassification {
        column: ColumnRef {
            schema: "public".into(),
            relation: "customers".into(),
            column: name.into(),
        },
        tag: tag.map(|tag| tag.parse().expect("tag")),
        other_tags: [].into(),
        filled_from: [].into(),
        definition: None,
        pseudonym_length: None,
        keys: Default::default(),
        confidence_percent: 90,
        reason: "name".into(),
        source,
    };
    let detected = |name, tag| column(name, tag, ClassificationSource::Detected);
    let report = |columns| {
        let database = "shop".parse().expect("id");
        Command::Databases(databases::DatabaseCommand::ReportClassification { database, columns })
    };
    let seen = vec![detected("email", None), detected("notes", None), detected("tier", None)];
    copy.ok(node("edge-1"), report(seen));
    let mut later = copy.clone();
    let edge = "edge-2".parse().expect("id");
    later.ok(
        person("user:admin"),
        Command::Fleet(fleet::FleetCommand::RemoveNode { completed_drain: None, name: edge }),
    );
    later.ok(
        person("user:ben"),
        Command::Databases(databases::DatabaseCommand::OverrideClassification {
            database: "shop".parse().expect("id"),
            column: detected("notes", None).column,
            tag: Some("pii.custom".parse().expect("tag")),
            reason: "people write anything there".into(),
            allow_unknown: true,
            allow_unknown_tag: false,
        }),
    );
    let seen = vec![detected("email", Some("pii.email")), detected("notes", None)];
    later.ok(node("edge-1"), report(seen));
    let known = edge_config(&later);
    let tags = |world: &World| {
        let known =
            world.state.classifications[&"shop".parse().expect("id")].effective_classifications();
        let tag = |c: ColumnClassification| c.tag.map(|tag| tag.to_string()).unwrap_or_default();
        known.into_iter().map(tag).collect::<Vec<_>>()
    };
    assert_eq!(tags(&copy), ["", "", ""], "control: not in the copy");
    copy.ok(node("edge-1"), pass_epoch(known.epoch, Some(later.state.last.0), Some(known.clone())));
    assert_eq!(tags(&copy), ["pii.email", "pii.custom", ""]);
    assert!(!copy.state.nodes.contains_key(&"edge-2".parse().expect("id")));
    assert!(copy.state.nodes.contains_key(&"edge-1".parse().expect("id")));
}

#[test]
fn a_node_cannot_undo_a_policy_change_that_followed_the_restore() {
    let mut world = restored_world();
    let known = EdgeConfig { policies: policy_files("loose"), ..edge_config(&world) };
    let report = pass_epoch_signed_at(world.now, Epoch(known.epoch.0 + 9), Some(90), Some(known));
    world.advance_ms(60_000);
    let mut control = world.clone();
    control.ok(node("edge-1"), report.clone());
    assert_eq!(*control.state.policies, policy_files("loose"), "control: the newest are recovered");
    world.ok(person("user:admin"), policies("strict"));
    assert_eq!(kinds(&world.ok(node("edge-1"), report)), ["epoch_passed"]);
    assert_eq!(*world.state.policies, policy_files("strict"));
}

#[test]
fn the_newest_policies_are_recovered_whichever_node_reports_first() {
    let copy = restored_world();
    let report =
        |later: u64, known| pass_epoch(Epoch(copy.state.epoch.0 + later), Some(90 + later), known);
    let edge = |text| Some(EdgeConfig { policies: policy_files(text), ..edge_config(&copy) });
    // An outdated edge, a lake, and an edge that withholds its configuration.
    for first in
        [report(1, edge("loose")), report(3, Some(copy.state.edge_config(None))), report(3, None)]
    {
        let mut world = copy.clone();
        world.ok(node("edge-1"), first);
        world.ok(node("edge-1"), report(2, edge("strict")));
        world.ok(node("edge-1"), report(1, edge("loose")));
        assert_eq!(*world.state.policies, policy_files("strict"));
    }
}

fn restored_world() -> World {
    let mut world = World::new();
    world.ok(writ_control_core::ActorName::System, fleet::FleetCommand::GoOnFromCopy.into());
    world
}

#[test]
fn a_configuration_is_adopted_only_for_a_day_after_a_declared_restore() {
    let mut late = restored_world();
    late.advance_ms(25 * 3_600_000);
    for (mut world, is_adopted) in [(World::new(), false), (restored_world(), true), (late, false)]
    {
        let known = EdgeConfig { policies: policy_files("forged"), ..edge_config(&world) };
        let events = world.ok(node("edge-1"), pass_epoch(Epoch(9_000), Some(9_000), Some(known)));
        assert_eq!(
            (*world.state.policies == policy_files("forged"), !events.is_empty()),
            (is_adopted, is_adopted)
        );
    }
}

#[test]
fn a_report_of_the_lake_does_not_hide_an_undeclared_restore() {
    use fleet::FleetCommand::{NoteNodeAhead, ReportLogDiverged};
    use writ_control_core::{ActorName, restore};
    let mut world = World::new();
    let name = || "edge-1".parse().expect("name");
    let held =
        HeldConfigVersion { epoch: Epoch(99), event: Some(EventSeq(99)), signed_at: world.now };
    for is_declared in [false, true] {
        world.ok(
            ActorName::System,
            NoteNodeAhead { node: name(), node_version: held, is_declared }.into(),
        );
        world.ok(
            ActorName::System,
            ReportLogDiverged { source: name(), reason: "other events".into() }.into(),
        );
        assert_eq!(restore::awaits_restore_declaration(&world.state), !is_declared);
    }
}

#[test]
fn restore_recovers_the_reset_of_a_manual_tag_while_two_administrators_are_needed() {
    use databases::DatabaseCommand::{
        OverrideClassification, ReportClassification, ResetClassification,
    };
    let column =
        ColumnRef { schema: "public".into(), relation: "customers".into(), column: "notes".into() };
    let detected = ColumnClassification {
        column: column.clone(),
        tag: Some("pii.email".parse().expect("tag")),
        other_tags: [].into(),
        filled_from: [].into(),
        definition: None,
        pseudonym_length: None,
        keys: Default::default(),
        confidence_percent: 90,
        reason: "values".into(),
        source: ClassificationSource::Detected,
    };
    let report =
        ReportClassification { database: "shop".parse().expect("id"), columns: vec![detected] };
    let tag_by_hand = OverrideClassification {
        database: "shop".parse().expect("id"),
        column: column.clone(),
        tag: Some("pii.phone".parse().expect("tag")),
        reason: "a mistake".into(),
        allow_unknown: false,
        allow_unknown_tag: false,
    };

    let mut copy = World::with_two_administrators();
    copy.ok(node("edge-1"), report.into());
    copy.run_approved(person(ADA), BOB, tag_by_hand.into());
    copy.ok(writ_control_core::ActorName::System, fleet::FleetCommand::GoOnFromCopy.into());

    let mut later = copy.clone();
    let reset = ResetClassification { database: "shop".parse().expect("id"), column };
    later.run_approved(person(ADA), BOB, reset.into());
    let known = edge_config(&later);

    copy.ok(node("edge-1"), pass_epoch(known.epoch, Some(later.state.last.0), Some(known.clone())));
    assert_eq!(edge_config(&copy).classifications, known.classifications);
}
