//! What FedRAMP asks of a provider about each of its indicators: `keySecurityIndicators` for the provider's Security Decision Record, and each day's values.
//! What is the assessor's stays empty, and whether an indicator is implemented the provider says.

use std::io::{self, Write};

use serde_json::{Value, json};

use crate::checks::Kind;
use crate::evidence::{Evidence, Outcome};
use crate::framework::Control;

pub(crate) const DIRECTORY: &str = "fedramp/";
const INDICATORS: &str = "fedramp/key-security-indicators.json";
const DAYS: &str = "fedramp/daily-values.jsonl";
pub(crate) const NAMES: [&str; 2] = [DAYS, INDICATORS];

/// Writes one of them.
pub(crate) fn write(evidence: &Evidence, name: &str, out: &mut dyn Write) -> io::Result<()> {
    let controls = &evidence.setup.framework.controls().shown;
    if name == DAYS {
        return days(evidence, controls, out);
    }
    let indicators: Vec<Value> =
        controls.iter().map(|control| indicator(evidence, control)).collect();
    serde_json::to_writer_pretty(&mut *out, &json!({ "keySecurityIndicators": indicators }))?;
    out.write_all(b"\n")
}

/// A line for each day, indicator and test.
fn days(evidence: &Evidence, controls: &[Control], out: &mut dyn Write) -> io::Result<()> {
    for value in &evidence.days {
        for control in controls.iter().filter(|c| c.tests.iter().any(|test| test == value.test)) {
            let day = value.day.short();
            let kind = evidence.result(value.test).map(|outcome| outcome.kind);
            let (id, test) = (&control.id, value.test);
            let line = json!({"day": day, "ksiId": id, "test": test, "kind": kind, "looked_at": value.cases, "found": value.found});
            writeln!(out, "{line}")?;
        }
    }
    Ok(())
}

fn result(outcome: &Outcome) -> String {
    let Outcome { id, kind, found, .. } = outcome;
    let what = match kind {
        Kind::Exception => "exceptions",
        Kind::Completeness => "gaps",
        Kind::Review => "for a person to judge",
    };
    let none = if found.cases == 0 { "; no case, so no pass" } else { "" };
    format!("{id}: {} looked at, {} {what}{none}", found.cases, found.items.len())
}

fn indicator(evidence: &Evidence, control: &Control) -> Value {
    let settings = &evidence.setup.settings;
    let period = format!("{} to {}", settings.period_start.short(), settings.period_end.short());
    let outcomes: Vec<&Outcome> =
        control.tests.iter().filter_map(|id| evidence.result(id)).collect();
    let missing = control.tests.iter().filter(|id| evidence.result(id).is_none());
    let missing = missing.map(|id| format!("{id}: not shown by this export"));
    let doubts = evidence.doubts.iter().map(|doubt| format!("Do not rely on it: {doubt}"));
    let validation = doubts.chain(outcomes.iter().map(|outcome| result(outcome))).chain(missing);
    let validation: Vec<String> = validation.map(|what| format!("{period}: {what}")).collect();
    let limit =
        if control.limit.is_empty() { "databases behind Writ alone" } else { &control.limit };
    let tests = outcomes.iter().map(|outcome| {
        let Outcome { id, question, population, .. } = outcome;
        format!(
            "{id}: {question} Run over every row of {population}, for the period and for each day."
        )
    });
    json!({
        "ksiId": control.id,
        "ksiImplementation": [
            format!("{} Of each connection that goes through Writ it decides and records every statement, and it records each approval and change of accounts and rules.", control.question),
            format!("Limit: {limit}."),
        ],
        "ksiValidation": validation,
        "ksiAssessment": [],
        "ksiTests": tests.collect::<Vec<String>>(),
        "ksiEvidence": [
            proof(evidence, "Each test's values for each day", DAYS),
            proof(evidence, "All results with what they found", "results.json"),
            proof(evidence, "Every file with its hash, and the signed checkpoints", "manifest.json"),
        ],
    })
}

/// A piece of evidence. It is named by address alone, so without one its place in the pack is told in words.
fn proof(evidence: &Evidence, what: &str, file: &str) -> Value {
    let updated = evidence.setup.made_at.day().short();
    let mut proof = json!({
        "evidenceType": "Audit Record",
        "evidenceDescription": what,
        "evidenceText": format!("`{file}` in the pack"),
        "lastUpdated": updated,
    });
    if let (Some(proof), Some(at)) = (proof.as_object_mut(), &evidence.setup.published_at) {
        let address = format!("{}/{file}", at.trim_end_matches('/'));
        proof.insert("evidenceLocation".to_owned(), address.into());
    }
    proof
}
