//! Tests of the rules behind the console: request summaries, `@step_up` and notification channels.

use writ_control_core::approvals::{ApprovalCommand, LOGIN_AGE_MAX, summary};
use writ_control_core::notifications::{Channel, ChannelFilter, ChannelKind, NotificationCommand};
use writ_control_core::{ActorName, ApprovalRequest, Command, Refusal, TouchedColumn};
use writ_model::approval::impact::{DryRunResult, Impact, RowChanges, RowCounts};
use writ_model::{DurationMs, EventSeq, Timestamp};

use crate::world::*;

fn write_request(kinds: &[&str], tables: &[&str]) -> ApprovalRequest {
    let column = |table: &&str| TouchedColumn {
        schema: "public".into(),
        relation: (*table).into(),
        column: "id".into(),
        tag: String::new(),
        written: true,
    };
    ApprovalRequest {
        kinds: kinds.iter().map(|kind| (*kind).into()).collect(),
        columns: tables.iter().map(column).collect(),
        table_rows: Some(4_001),
        ..request("user:dana", &[])
    }
}

#[test]
fn a_summary_gives_a_row_count_only_if_it_covers_the_whole_effect() {
    let cases: [(&[&str], &[&str], &str); 5] = [
        (&["delete"], &["a"], "DELETE about 12 of 4,001 rows in a"),
        (&["delete", "drop"], &["a", "b"], "run DELETE and DROP involving a and b"),
        (&["delete"], &["a", "b", "c", "d"], "run DELETE on a, b, c and 1 more"),
        (&["create"], &[], "run CREATE in database shop"),
        (&["drop"], &["a, in test\n\u{202e}"], r#"run DROP on "a, in test\n\u{202e}""#),
    ];
    for (kinds, tables, action) in cases {
        let limit = if kinds.contains(&"delete") { ", with no row limit" } else { "" };
        assert_eq!(
            summary::describe_request(&write_request(kinds, tables)),
            format!("dana wants to {action}, in prod{limit}")
        );
    }
    let cascading =
        ApprovalRequest { objects: vec!["public.b".into()], ..write_request(&["delete"], &["a"]) };
    assert_eq!(
        summary::describe_effect(&cascading),
        "delete about 12 rows and any related rows in b"
    );
}

#[test]
fn a_summary_names_the_database_of_a_table_with_a_schema_and_omits_an_unnamed_index() {
    let mut change = write_request(&["truncate"], &["a"]);
    change.columns[0].schema = "sales".into();
    assert_eq!(
        summary::describe_request(&change),
        "dana wants to run TRUNCATE on sales.a, in prod/shop, with no row limit"
    );
    let index =
        ApprovalRequest { objects: vec![String::new()], ..write_request(&["create"], &["a"]) };
    assert_eq!(summary::describe_request(&index), "dana wants to run CREATE on a, in prod");
}

#[test]
fn an_update_is_dangerous_if_it_overwrites_most_of_a_table_or_many_rows() {
    let danger = |updated, table_rows| {
        let rows = RowChanges { updated, ..Default::default() };
        let tables = RowCounts([("public.a".to_owned(), rows)].into());
        let impact = Impact {
            dry_run: Some(DryRunResult::Measured { tables, sample: None }),
            ..Impact::default()
        };
        summary::describe_danger(&ApprovalRequest {
            impact: Some(Box::new(impact)),
            table_rows: Some(table_rows),
            ..write_request(&["update"], &["a"])
        })
    };
    assert_eq!(danger(26, 50).as_deref(), Some("It overwrites 26 rows."));
    assert_eq!(danger(1_000, 9_000).as_deref(), Some("It overwrites 1,000 rows."));
    assert_eq!([danger(25, 50), danger(1, 1), danger(999, 9_000)], [None, None, None]);
}

#[test]
fn step_up_needs_a_recent_login_that_is_later_than_the_request() {
    let mut world = World::new();
    let expires = DurationMs(3_600_000);
    let id = world
        .request("apr-1", ApprovalRequest { step_up: true, expires, ..request("user:dana", &[]) });
    let requested = world.state.approvals[&id].requested_at;
    let vote_after = |login| {
        let mut vote = vote(&id, true);
        if let Command::Approvals(ApprovalCommand::Vote { authenticated_at, .. }) = &mut vote {
            *authenticated_at = login;
        }
        vote
    };
    for login in [None, Some(Timestamp(requested.0 - 1_000_000))] {
        assert!(matches!(
            world.refused(person("user:ben"), vote_after(login)),
            Refusal::NotAnApprover(..)
        ));
    }
    world.advance_ms(LOGIN_AGE_MAX.0 + 1_000);
    assert!(matches!(
        world.refused(person("user:ben"), vote_after(Some(requested))),
        Refusal::NotAnApprover(..)
    ));
    let events = world.ok(person("user:ben"), vote_after(Some(requested.plus(LOGIN_AGE_MAX))));
    assert_eq!(kinds(&events), ["approval_voted", "approval_granted"]);
}

#[test]
fn channel_cursor_is_advanced_only_by_the_system_and_survives_replacement() {
    let mut world = World::new();
    let name: writ_model::ChannelName = "ops".parse().expect("a name");
    let add = |destination: &str, replace| {
        let channel = Channel {
            name: name.clone(),
            kind: ChannelKind::Slack,
            destination: destination.into(),
            sealed_target: String::new(),
            allow_private: false,
            filter: ChannelFilter::default(),
        };
        Command::from(NotificationCommand::AddChannel { channel, replace })
    };
    let advance = |to| {
        NotificationCommand::AdvanceChannel { name: name.clone(), delivered: EventSeq(to) }.into()
    };
    let cursor = |world: &World| world.state.channel(&name).expect("a channel").delivered.0;
    world.ok(person("user:admin"), add("a", false));
    let added = cursor(&world);
    assert!(matches!(world.refused(person("user:admin"), add("b", false)), Refusal::Conflict(_)));
    assert!(matches!(
        world.refused(person("user:admin"), advance(added + 1)),
        Refusal::Forbidden { .. }
    ));
    world.ok(person("user:admin"), add("b", true));
    world.ok(ActorName::System, advance(added - 1));
    assert_eq!(cursor(&world), added);
    world.ok(ActorName::System, advance(added + 1));
    assert_eq!(cursor(&world), added + 1);
}
