//! Tests of approval steps, `@dry_run`, and the rules for temporary access.

use writ_model::approval::access::RequestedAccess;
use writ_model::{ApprovalStep, DurationMs, HoldTerms, StatementKind, Timestamp, Verdict};
use writ_policy::{Policies, PolicyFile};

use crate::common::*;

fn hold_rule(id: &str, annotations: &str) -> String {
    format!(
        r#"@id("{id}") {annotations} forbid (principal, action == Action::"WithoutApproval", resource);"#
    )
}

fn hold_terms(rules: &[&str], kind: StatementKind) -> HoldTerms {
    let rules: String =
        rules.iter().zip(["a", "b"]).map(|(annotations, id)| hold_rule(id, annotations)).collect();
    let facts = facts(&[kind], &[], &[relation("public", "orders", &["id"])]);
    match decide(&with_pack(&rules), &dana(), "dev", &facts).verdict {
        Verdict::Hold(terms) => terms,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_owner_approves_before_other_groups() {
    let steps = |rules: &[&str]| {
        let groups =
            |step: ApprovalStep| step.approvers.iter().map(ToString::to_string).collect::<String>();
        hold_terms(rules, StatementKind::Insert).steps().into_iter().map(groups).collect::<Vec<_>>()
    };
    assert_eq!(steps(&[r#"@approvers("owner")"#]), ["team-shop"]);
    assert_eq!(steps(&[r#"@approvers("owner") @then_approvers("dba")"#]), ["team-shop", "dba"]);
    assert_eq!(steps(&[r#"@approvers("dba")"#, r#"@approvers("owner")"#]), ["team-shop", "dba"]);
}

#[test]
fn every_rule_adds_its_ticket_and_every_rule_with_approvers_must_allow_slack() {
    let [plain, slack, change, incident] =
        ["", "@approve_in_slack", r#"@ticket("CHG[0-9]+")"#, r#"@ticket("INC[0-9]+")"#]
            .map(|it| format!(r#"@approvers("dba") {it}"#));
    let terms = |rules: &[&str]| hold_terms(rules, StatementKind::Insert);
    let mut patterns = terms(&[&change, &incident]).ticket_patterns;
    patterns.sort();
    assert_eq!(patterns, ["CHG[0-9]+", "INC[0-9]+"]);
    let pairs: [[&str; 2]; 5] = [
        [&slack, &slack],
        [&slack, "@confirm"],
        ["@confirm", &slack],
        [&slack, &plain],
        [&plain, &slack],
    ];
    assert_eq!(pairs.map(|it| terms(&it).approve_in_slack), [true, true, true, false, false]);
}

#[test]
fn updates_and_deletes_get_a_dry_run_unless_a_rule_turns_it_off() {
    let [plain, on, off] =
        ["", "@dry_run", r#"@dry_run("off")"#].map(|it| format!(r#"@approvers("dba") {it}"#));
    assert!(hold_terms(&[&plain], StatementKind::Delete).dry_run);
    assert!(!hold_terms(&[&plain], StatementKind::Insert).dry_run);
    assert!(hold_terms(&[&on], StatementKind::Insert).dry_run);
    assert!(!hold_terms(&[&on, &off], StatementKind::Delete).dry_run);
}

#[test]
fn misused_annotations_do_not_compile() {
    let request = r#"permit (principal, action == Action::"RequestAccess", resource);"#;
    for (text, message) in [
        (hold_rule("a", r#"@approvers("dba") @dry_run("no")"#), "@dry_run"),
        (hold_rule("a", r#"@then_approvers("dba")"#), "@approvers"),
        (hold_rule("a", r#"@approvers("dba") @max_duration("1h")"#), "@max_duration"),
        (format!(r#"@id("a") @max_duration("1h") {request}"#), "@approvers"),
        (format!(r#"@id("a") @approvers("owner") @max_duration("1h") {request}"#), "no owner"),
    ] {
        let error = Policies::compile(&[PolicyFile { name: "site.cedar".into(), text }])
            .expect_err(message)
            .to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn temporary_access_requests_need_a_matching_access_rule_not_a_blanket_permit() {
    let policies = with_pack(r#"@id("everything") permit (principal, action, resource);"#);
    let may = |id, groups: &[&str], group: &str, hours: u64, emergency| {
        let access = RequestedAccess {
            group: group.parse().expect("a group"),
            duration: DurationMs::from_seconds(hours * 3_600),
            emergency,
        };
        policies.decide_access_request(&principal(id, groups), &access, Timestamp(0), &[]).is_ok()
    };
    assert!(may("user:dana", &["developers"], "pii-readers", 4, false));
    assert!(!may("user:dana", &["developers"], "pii-readers", 5, false));
    assert!(!may("user:dana", &["developers"], "admins", 1, false));
    assert!(!may("user:dana", &["developers"], "pii-readers", 1, true));
    assert!(may("user:dana", &["on-call"], "pii-readers", 1, true));
    assert!(!may("agent:copilot", &["developers"], "pii-readers", 1, false));
}
