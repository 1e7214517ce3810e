//! Tests of alerts, reviews, deployments and management's responses.

use serde_json::json;
use writ_audit::SessionProfile;
use writ_evidence::responses::Response;
use writ_evidence::{Evidence, ExportOptions};

use crate::attacks::{assert_detected, run_script};
use crate::lake::{Lake, hours_after, intent, session};
use crate::pack::{Pack, export_options};
use crate::words::with_file;

pub(crate) fn response(test: &str, item: &str, text: &str) -> Response {
    Response { test: test.to_owned(), item: item.to_owned(), response: text.to_owned() }
}

/// Exports a quarter with the activity of `during`, and checks that both verifiers accept it.
fn export_quarter(during: impl FnOnce(&mut Lake)) -> Evidence {
    let mut lake = Lake::starting_on("2026-01-10");
    let first = lake.sign_checkpoint();
    lake.advance_to("2026-04-02");
    during(&mut lake);
    lake.advance_to("2026-07-01T08:00");
    let last = lake.sign_checkpoint();
    let (pack, evidence) = Pack::export(&lake, &first, &last, &export_options(false), [].into());
    assert_eq!(pack.verify().findings, []);
    let (code, text) = run_script(&pack, &[]);
    assert_eq!(code, 0, "{text}");
    evidence
}

/// Returns the items that a test found, and the size of its population.
fn found(evidence: &Evidence, test: &str) -> String {
    let findings = &evidence.result(test).expect(test).findings;
    let items: Vec<&str> = findings.items.iter().map(String::as_str).collect();
    format!("[{}] of {}", items.join(", "), findings.cases)
}

#[test]
fn alerts_must_be_closed_on_time_by_somebody_who_is_not_involved() {
    let evidence = export_quarter(|lake| {
        let about = |number, who| json!({"number": number, "finding": {"involved": [who]}});
        (1..=4).for_each(|number| {
            lake.add_event("alert_raised", "system", about(number, "user:dana"))
        });
        lake.add_event("alert_repeated", "system", about(2, "user:ada"));
        (1..=2).for_each(|number| {
            lake.add_event("alert_closed", "user:ada", json!({ "number": number }))
        });
        lake.advance_to("2026-04-10");
        lake.add_event("alert_closed", "user:ada", json!({"number": 3}));
        lake.advance_to("2026-06-27T09:00");
        lake.add_event("detections_ran", "system", json!({"rules": {"a": {"runs": 5}}}));
        lake.advance_to("2026-06-28T09:00");
        lake.add_event("detections_ran", "system", json!({"rules": {"a": {"failures": 5}}}));
        lake.advance_to("2026-06-30T09:00");
        lake.add_event("detections_ran", "system", json!({"rules": {"a": {"runs": 5}}}));
        lake.add_event("alert_raised", "system", about(5, "user:dana"));
    });
    assert_eq!(found(&evidence, "alerts-closed"), "[3, 4] of 4");
    assert_eq!(found(&evidence, "alerts-independent"), "[2] of 3");
    assert_eq!(found(&evidence, "detections-ran"), "[2026-06-28, 2026-06-29] of 4");
}

#[test]
fn a_removal_completes_a_review_only_when_the_membership_has_ended() {
    let evidence = export_quarter(|lake| {
        let groups = ["kept", "removed", "pending", "restored", "undecided"];
        let memberships = groups.map(|group| json!({"id": "user:dana", "group": group}));
        let due_at = hours_after("2026-04-16", 0).micros();
        lake.add_event(
            "review_items_added",
            "system",
            json!({"review": 1, "due_at": due_at, "memberships": memberships}),
        );
        for group in &groups[..4] {
            let decision =
                json!({"review": 1, "id": "user:dana", "group": group, "keep": *group == "kept"});
            lake.add_event(
                "membership_reviewed",
                if *group == "kept" { "user:dana" } else { "user:ada" },
                decision,
            );
        }
        for groups in
            [&["kept", "pending", "undecided"][..], &["kept", "pending", "restored", "undecided"]]
        {
            lake.add_event(
                "principal_groups_set",
                "system",
                json!({"id": "user:dana", "groups": groups}),
            );
        }
    });
    let late = "[1 user:dana pending, 1 user:dana restored, 1 user:dana undecided] of 5";
    assert_eq!(found(&evidence, "review-completed"), late);
    assert_eq!(found(&evidence, "review-independent"), "[1 user:dana kept] of 4");
    assert!(
        !found(&evidence, "reviewed").contains("dana")
            && found(&evidence, "reviewed").contains("ada")
    );
}

#[test]
fn a_deployment_needs_an_approval_and_covers_only_its_own_time() {
    let evidence = export_quarter(|lake| {
        let deploy = |lake: &mut Lake, statement: &str| {
            let mut intent = intent(statement, "user:dana");
            intent.profile.rules = vec!["deployment.approved".parse().expect("a rule")];
            intent.approval = "apr-1".parse().ok();
            lake.run_statement(intent, 1);
        };
        let until = hours_after("2026-04-02", 1).micros();
        lake.add_event("approval_granted", "user:ada", json!({"id": "apr-1"}));
        for id in ["apr-1", "apr-2"] {
            lake.add_event("deployment_started", "user:dana", json!({"id": id, "until": until}));
        }
        deploy(lake, "inside");
        lake.add_event("deployment_ended", "user:dana", json!({"id": "apr-1"}));
        lake.advance_to("2026-04-02T00:05");
        deploy(lake, "afterwards");
    });
    assert_eq!(found(&evidence, "deployment-approved"), "[apr-2] of 2");
    assert_eq!(found(&evidence, "deployment-bounded"), "[afterwards] of 2");
}

#[test]
fn a_local_mcp_call_and_an_approved_change_of_ones_own_groups_are_not_exceptions() {
    let evidence = export_quarter(|lake| {
        for (id, address) in [("local", "127.0.0.1:9"), ("remote", "10.0.0.7:9")] {
            let client_address = address.to_owned();
            let application_name = "writ-mcp".to_owned();
            let profile =
                SessionProfile { client_address, application_name, ..session(id, "agent:bot") };
            lake.open_session_of(profile, false);
        }
        lake.use_change_approval("apr-1", "user:ada");
        for _ in 0..2 {
            lake.add_event(
                "principal_groups_set",
                "user:ada",
                json!({"id": "user:ada", "groups": []}),
            );
        }
    });
    assert_eq!(found(&evidence, "encrypted"), "[remote] of 1");
    assert_eq!(found(&evidence, "self-granted"), "[8] of 2");
}

#[test]
fn an_account_that_only_administers_is_not_dormant() {
    let evidence = export_quarter(|lake| {
        lake.advance_to("2026-06-01");
        lake.add_event("approval_voted", "user:ada", json!({"id": "apr-1"}));
    });
    assert_eq!(found(&evidence, "dormant"), "[agent:bot, user:dana, user:gone] of 4");
}

#[test]
fn slow_responses_appear_in_every_report_and_cannot_be_edited_there() {
    let (lake, first, last) = Lake::sample_quarter();
    let responses = vec![
        response("encrypted", "c2", "TLS is now required."),
        response("dormant", "", "Disabled in July."),
        response("bulk", "", "Not an exception."),
    ];
    let options = ExportOptions { responses, ..export_options(false) };
    let (pack, evidence) = Pack::export(&lake, &first, &last, &options, [].into());
    let answered: Vec<usize> = evidence.answered_items().iter().map(|it| it.2.len()).collect();
    assert_eq!(answered, [1, 1, 0]);
    assert!(pack.read_text("report.html").contains("Management has responded to 2 of 6."));
    assert_eq!((pack.verify().findings, run_script(&pack, &[]).0), (vec![], 0));
    for file in ["report.html", "report.pdf", "report.xlsx", "results.json"] {
        let text = pack.read_text(file);
        assert!(
            text.contains("TLS is now required.") && text.contains("Disabled in July."),
            "{file}"
        );
        assert!(!text.contains("Not an exception."), "{file}");
    }
    let edited = pack.read_text("report.html").replace("in July", "in April");
    assert_detected(
        "another response",
        &with_file(&pack, "report.html", edited.into()),
        "report.html",
        "",
    );
}
