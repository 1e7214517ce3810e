//! Tests of alerts, of the settings of detections and of the disclosure index, and of searches in it.

use writ_control_core::monitoring::MonitoringCommand;
use writ_control_core::monitoring::alerts::AlertSource;
use writ_control_core::monitoring::disclosures::DisclosureSearch;
use writ_control_core::monitoring::rules::RuleProgress;
use writ_control_core::{ActorName, Command, Refusal, identity};
use writ_model::detection::{Finding, Severity};
use writ_model::disclosure::DisclosureSettings;

use crate::invitations::{id, set_groups};
use crate::world::*;

const AUDITOR: &str = "user:carol";

fn world_with_auditor() -> World {
    let mut world = World::new();
    world.ok(person("user:admin"), set_groups(AUDITOR, &["auditors"]));
    world
}

fn finding(key: &str, involved: &[&str]) -> Finding {
    let involved = involved.iter().map(|it| id(it)).collect();
    Finding { key: vec![key.to_owned()], involved, count: 1, ..Finding::default() }
}

fn report(findings: Vec<Finding>, next_record: u64) -> Command {
    let rule = "night".to_owned();
    let title = "Work at night".to_owned();
    let source = AlertSource { rule, title, severity: Severity::High };
    let progress = Some(RuleProgress { next_record, ..RuleProgress::default() });
    Command::Monitoring(MonitoringCommand::ReportFindings { source, findings, progress })
}

fn close(number: u64, reason: &str) -> Command {
    Command::Monitoring(MonitoringCommand::CloseAlert { number, reason: reason.to_owned() })
}

fn search(value_count: usize) -> Command {
    let search = DisclosureSearch::Disclosed { value_count };
    Command::Monitoring(MonitoringCommand::RecordSearch { search, reason: String::new() })
}

fn set_index(tags: &[&str], services: &[&str]) -> Command {
    let settings = DisclosureSettings {
        tags: tags.iter().map(|it| it.parse().expect("tag")).collect(),
        services: services.iter().map(|it| id(it)).collect(),
    };
    Command::Monitoring(MonitoringCommand::SetDisclosureIndex { settings })
}

#[test]
fn a_finding_repeats_the_open_alert_with_its_key() {
    let mut world = world_with_auditor();
    let mut run = |keys: &[&str], next_record| {
        let findings = keys.iter().map(|it| finding(it, &[])).collect();
        kinds(&world.ok(ActorName::System, report(findings, next_record)))
    };
    assert_eq!(run(&["a"], 10), ["alert_raised", "detections_ran"]);
    assert_eq!(run(&["a", "b"], 20), ["alert_repeated", "alert_raised", "detections_ran"]);
    assert!(run(&["a", "b"], 20).is_empty(), "the same run is reported twice");
    assert_eq!(world.state.alert(1).expect("raised").finding.count, 2);

    world.ok(person(AUDITOR), close(1, "planned"));
    let events = world.ok(ActorName::System, report(vec![finding("a", &[])], 30));
    assert_eq!(kinds(&events), ["alert_raised", "detections_ran"]);
    assert_eq!(world.state.alert(1).expect("kept").finding.count, 2);
}

#[test]
fn findings_above_the_limit_of_open_alerts_share_one() {
    let mut world = World::new();
    let findings = (0..500).map(|it| finding(&it.to_string(), &[])).collect();
    world.ok(ActorName::System, report(findings, 10));
    let counts: Vec<u64> =
        world.state.log.monitoring.alerts.values().map(|it| it.finding.count).collect();
    assert_eq!((counts.len(), counts.iter().sum::<u64>()), (101, 500));
}

#[test]
fn only_the_system_reports_findings() {
    let mut world = World::new();
    for actor in [person("user:admin"), node("edge-1")] {
        world.refused(actor, report(vec![finding("a", &[])], 10));
    }
}

#[test]
fn an_alert_is_closed_once_with_a_reason_by_a_reader_whom_it_is_not_about() {
    let mut world = world_with_auditor();
    for who in ["service:batch", "agent:copilot", "user:dana"] {
        world.ok(person("user:admin"), set_groups(who, &["auditors"]));
    }
    world.ok(ActorName::System, report(vec![finding("a", &["user:dana"])], 10));
    // A repeat can involve somebody else.
    world.ok(ActorName::System, report(vec![finding("a", &["user:admin"])], 20));
    for who in ["user:dana", "user:admin", "user:ben", "service:batch", "agent:copilot"] {
        let refusal = world.refused(person(who), close(1, "fine"));
        assert!(matches!(refusal, Refusal::NotPermitted(..) | Refusal::Forbidden { .. }), "{who}");
    }
    assert!(matches!(world.refused(person(AUDITOR), close(1, " ")), Refusal::Invalid(_)));
    assert_eq!(kinds(&world.ok(person(AUDITOR), close(1, "fine"))), ["alert_closed"]);
    assert!(matches!(world.refused(person(AUDITOR), close(1, "again")), Refusal::Conflict(_)));
}

#[test]
fn only_auditors_search_and_their_searches_are_limited() {
    let mut world = world_with_auditor();
    for who in ["user:admin", "user:ben", "user:dana"] {
        assert!(matches!(world.refused(person(who), search(1)), Refusal::Forbidden { .. }));
    }
    for count in [0, 11] {
        assert!(matches!(world.refused(person(AUDITOR), search(count)), Refusal::Invalid(_)));
    }
    for _ in 0..100 {
        assert_eq!(kinds(&world.ok(person(AUDITOR), search(10))), ["disclosures_searched"]);
    }
    assert!(matches!(world.refused(person(AUDITOR), search(1)), Refusal::Conflict(_)));
    world.advance_ms(60 * 60 * 1_000);
    world.ok(person(AUDITOR), search(1));
}

#[test]
fn the_index_refuses_names_that_would_select_nothing() {
    let mut world = World::new();
    for (tag, service) in
        [("pii.emial", "service:batch"), ("pii.email", "service:btach"), ("pii.email", "user:dana")]
    {
        world.refused(person("user:admin"), set_index(&[tag], &[service]));
    }
    let events = world.ok(person("user:admin"), set_index(&["pii.email"], &["service:batch"]));
    assert_eq!(kinds(&events), ["disclosure_index_set"]);
}

#[test]
fn the_name_under_which_rules_run_is_reserved() {
    let principal = principal(writ_model::detection::DETECTION_PRINCIPAL, &[], None);
    let add = identity::IdentityCommand::AddPrincipal { principal }.into();
    assert!(matches!(World::new().refused(person("user:admin"), add), Refusal::Conflict(_)));
}
