//! Renders the report as a workbook: page 1, the tests, their findings and the first rows of each population.

use std::io;

use serde_json::Value;

use super::summary::INTRODUCTION;
use super::xlsx::{Sheet, SheetCell, file};
use super::{Report, result_text, words};
use crate::checks::TestKind;
use crate::evidence::{Evidence, TestResult};
use crate::tables::{SHAPES, TableShape};

/// Maximum number of rows per sheet, which keeps the workbook small enough to send.
const ROWS_MAX: usize = 5_000;
const NARROW: u8 = 14;
const MEDIUM: u8 = 24;
const WIDE: u8 = 60;

fn text(text: impl Into<String>) -> SheetCell {
    SheetCell::Text(text.into())
}

fn number(number: u64) -> SheetCell {
    SheetCell::Number(number.into())
}

/// Adds a row that says how many rows were omitted.
fn more(sheet: &mut Sheet, left: usize, file: &str) {
    if left > 0 {
        sheet.row([text(format!("{left} more rows are in {file}"))]);
    }
}

pub(super) fn workbook(report: &Report, evidence: &Evidence) -> io::Result<Vec<u8>> {
    let mut sheets = vec![first(report), tests(evidence), found(evidence), not_shown(evidence)];
    for shape in SHAPES {
        sheets.push(table(evidence, shape)?);
    }
    file(&report.title, evidence.setup.made_at, &sheets)
}

fn first(report: &Report) -> Sheet {
    let mut sheet = Sheet::new("report", vec![NARROW, 2 * WIDE]);
    for title in report.alarm.iter().chain([&report.title]) {
        sheet.row([SheetCell::Title(title.clone())]);
        sheet.row([]);
    }
    sheet.row([text(""), text(INTRODUCTION)]);
    let conclusion = ("Conclusion", report.conclusion.clone());
    for (label, line) in report.identification.iter().chain([&conclusion]).chain(&report.results) {
        sheet.row([text(*label), text(words(line))]);
    }
    sheet
}

fn tests(evidence: &Evidence) -> Sheet {
    let columns = [
        ("Test ID", MEDIUM),
        ("Test", WIDE),
        ("Test performed", WIDE),
        ("Population", MEDIUM),
        ("Rows tested", NARROW),
        ("Items found", NARROW),
        ("Result", MEDIUM),
    ];
    let mut sheet = Sheet::head("tests", &columns);
    for outcome in &evidence.results {
        let TestResult { id, title, description, found, .. } = outcome;
        let names = [*id, title, description.procedure, description.population].map(text);
        let (cases, items) = (number(found.cases), number(found.items.len() as u64));
        sheet.row(names.into_iter().chain([cases, items, text(result_text(outcome))]));
    }
    sheet
}

fn found(evidence: &Evidence) -> Sheet {
    let columns = [
        ("Test", WIDE),
        ("Type", NARROW),
        ("User", MEDIUM),
        ("Time (UTC)", MEDIUM),
        ("Object", WIDE),
    ];
    let mut sheet = Sheet::head("findings", &columns);
    let mut left = 0;
    for TestResult { title, kind, details, .. } in &evidence.results {
        let kind = match kind {
            TestKind::Completeness => "Gap",
            TestKind::Exception => "Exception",
            TestKind::Review => "Review item",
        };
        for detail in details.iter().take(ROWS_MAX) {
            let (user, time) = (text(&detail.user), SheetCell::Time(detail.time));
            sheet.row([text(*title), text(kind), user, time, text(&detail.object)]);
        }
        left += details.len().saturating_sub(ROWS_MAX);
    }
    more(&mut sheet, left, "results.json");
    sheet
}

fn not_shown(evidence: &Evidence) -> Sheet {
    let columns = [("Item", WIDE), ("Reason", WIDE), ("Source of evidence", WIDE)];
    let mut sheet = Sheet::head("not covered", &columns);
    for test in &evidence.not_shown {
        sheet.row([test.title, test.why, test.elsewhere].map(text));
    }
    for control in &evidence.setup.framework.controls().not_shown {
        sheet.row([&control.id, &control.why, &control.elsewhere].map(text));
    }
    sheet
}

fn table(evidence: &Evidence, TableShape { name, columns }: &TableShape) -> io::Result<Sheet> {
    let head: Vec<(&str, u8)> = columns.iter().map(|(name, _)| (*name, MEDIUM)).collect();
    let mut sheet = Sheet::head(name, &head);
    let (rows, mut begin) = (evidence.tables.rows(name)?, Vec::new());
    rows.write(ROWS_MAX, &mut begin)?;
    for line in begin.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let row: Value = serde_json::from_slice(line)?;
        sheet.row(columns.iter().map(|(column, kind)| cell(row.get(column), kind)));
    }
    more(
        &mut sheet,
        rows.count().saturating_sub(ROWS_MAX),
        &format!("populations/{name}.jsonl.gz"),
    );
    Ok(sheet)
}

fn cell(value: Option<&Value>, kind: &str) -> SheetCell {
    match value {
        Some(Value::Bool(is)) => SheetCell::Flag(*is),
        Some(Value::Number(number)) => SheetCell::Number(number.clone()),
        Some(Value::String(value)) => match value.parse() {
            Ok(at) if kind == "TIMESTAMP" => SheetCell::Time(at),
            _ => text(value),
        },
        Some(Value::Null | Value::Array(_) | Value::Object(_)) | None => SheetCell::Empty,
    }
}
