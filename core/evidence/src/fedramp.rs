//! FedRAMP output: `keySecurityIndicators` for the provider's Security Decision Record, and daily values. The assessor's
//! fields and the implementation status are left unset.

use std::io::{self, Write};

use serde_json::{Value, json};

use crate::evidence::{Evidence, TestResult};
use crate::framework::Control;
use crate::report::test_result_text;

pub(crate) const DIRECTORY: &str = "fedramp/";
const INDICATORS_FILE: &str = "fedramp/key-security-indicators.json";
const DAILY_VALUES_FILE: &str = "fedramp/daily-values.jsonl";
pub(crate) const FILE_NAMES: [&str; 2] = [DAILY_VALUES_FILE, INDICATORS_FILE];

/// Writes the document `name`.
pub(crate) fn write_document(
    evidence: &Evidence,
    name: &str,
    out: &mut dyn Write,
) -> io::Result<()> {
    let controls = &evidence.options.framework.controls().covered;
    if name == DAILY_VALUES_FILE {
        return write_daily_results(evidence, controls, out);
    }
    let indicators: Vec<Value> =
        controls.iter().map(|control| indicator_json(evidence, control)).collect();
    serde_json::to_writer_pretty(&mut *out, &json!({ "keySecurityIndicators": indicators }))?;
    out.write_all(b"\n")
}

/// Writes one line per day, indicator and test.
fn write_daily_results(
    evidence: &Evidence,
    controls: &[Control],
    out: &mut dyn Write,
) -> io::Result<()> {
    for value in &evidence.days {
        for control in controls.iter().filter(|c| c.tests.iter().any(|test| test == value.test)) {
            let day = value.day.short();
            let kind = evidence.result(value.test).map(|outcome| outcome.kind);
            let id = &control.id;
            let test = value.test;
            let line = json!({"day": day, "ksiId": id, "test": test, "kind": kind, "looked_at": value.cases, "found": value.found});
            writeln!(out, "{line}")?;
        }
    }
    Ok(())
}

fn format_test_result(outcome: &TestResult) -> String {
    format!("{}: population {}; {}", outcome.id, outcome.findings.cases, test_result_text(outcome))
}

/// Returns the entry for one FedRAMP key security indicator (KSI).
fn indicator_json(evidence: &Evidence, control: &Control) -> Value {
    let implementation = format!(
        "{} Writ authorizes and records every statement that passes through it, \
         and records every approval, account change and policy change.",
        control.question
    );
    let limit = match control.limit.as_str() {
        "" => "applies only to databases accessed through Writ",
        stated_limit => stated_limit,
    };

    // Only the tests that ran in this export are described.
    let mut tests = Vec::new();
    for id in &control.tests {
        let Some(TestResult { title, population, .. }) = evidence.result(id) else { continue };
        tests.push(format!(
            "{id}: {title}. Run over every row of {population}, for the period and for each day."
        ));
    }

    let files = [
        evidence_entry(evidence, "Daily values of each test", DAILY_VALUES_FILE),
        evidence_entry(evidence, "Test results with all exceptions", "results.json"),
        evidence_entry(
            evidence,
            "Every file with its hash, and the signed checkpoints",
            "manifest.json",
        ),
    ];

    json!({
        "ksiId": control.id,
        "ksiImplementation": [implementation, format!("Limitation: {limit}.")],
        "ksiValidation": validation_lines(evidence, control),
        "ksiAssessment": [],
        "ksiTests": tests,
        "ksiEvidence": files,
    })
}

/// Lists the pack's integrity errors, the results of a control's tests, and its tests that did not
/// run. Each line starts with the period.
fn validation_lines(evidence: &Evidence, control: &Control) -> Vec<String> {
    let settings = &evidence.options.settings;
    let period = format!("{} to {}", settings.period_start.short(), settings.period_end.short());

    let mut lines = Vec::new();
    for error in &evidence.integrity_errors {
        lines.push(format!("{period}: Do not rely on this pack: {error}"));
    }

    let mut untested = Vec::new();
    for id in &control.tests {
        match evidence.result(id) {
            Some(result) => lines.push(format!("{period}: {}", format_test_result(result))),
            None => untested.push(format!("{period}: {id}: not tested in this export")),
        }
    }

    lines.extend(untested);
    lines
}

/// Returns an evidence entry. It has a location only if the pack has a publication URL.
fn evidence_entry(evidence: &Evidence, what: &str, file: &str) -> Value {
    let updated = evidence.options.exported_at.start_of_day().short();
    let mut proof = json!({
        "evidenceType": "Audit Record",
        "evidenceDescription": what,
        "evidenceText": format!("`{file}` in the pack"),
        "lastUpdated": updated,
    });
    if let (Some(proof), Some(at)) = (proof.as_object_mut(), &evidence.options.published_at) {
        let address = format!("{}/{file}", at.trim_end_matches('/'));
        proof.insert("evidenceLocation".to_owned(), address.into());
    }
    proof
}
