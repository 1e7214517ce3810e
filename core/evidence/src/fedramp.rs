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

fn indicator_json(evidence: &Evidence, control: &Control) -> Value {
    let settings = &evidence.options.settings;
    let period = format!("{} to {}", settings.period_start.short(), settings.period_end.short());
    let outcomes: Vec<&TestResult> =
        control.tests.iter().filter_map(|id| evidence.result(id)).collect();

    let missing = control.tests.iter().filter(|id| evidence.result(id).is_none());
    let missing = missing.map(|id| format!("{id}: not tested in this export"));
    let doubts =
        evidence.integrity_errors.iter().map(|doubt| format!("Do not rely on this pack: {doubt}"));
    let validation =
        doubts.chain(outcomes.iter().map(|outcome| format_test_result(outcome))).chain(missing);
    let validation: Vec<String> = validation.map(|what| format!("{period}: {what}")).collect();

    let limit = if control.limit.is_empty() {
        "applies only to databases accessed through Writ"
    } else {
        &control.limit
    };
    let tests = outcomes.iter().map(|outcome| {
        let TestResult { id, title, population, .. } = outcome;
        format!(
            "{id}: {title}. Run over every row of {population}, for the period and for each day."
        )
    });

    json!({
        "ksiId": control.id,
        "ksiImplementation": [
            format!("{} Writ authorizes and records every statement that passes through it, and records every approval, account change and policy change.", control.question),
            format!("Limitation: {limit}."),
        ],
        "ksiValidation": validation,
        "ksiAssessment": [],
        "ksiTests": tests.collect::<Vec<String>>(),
        "ksiEvidence": [
            evidence_entry(evidence, "Daily values of each test", DAILY_VALUES_FILE),
            evidence_entry(evidence, "Test results with all exceptions", "results.json"),
            evidence_entry(evidence, "Every file with its hash, and the signed checkpoints", "manifest.json"),
        ],
    })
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
