//! The report as a workbook: its first lines, each test, all that was found, and the begin of each table.

use std::io;

use serde_json::Value;

use super::sections::badge;
use super::xlsx::{Cell, Sheet, file};
use super::{Line, Report};
use crate::evidence::{Evidence, Outcome};
use crate::tables::{SHAPES, TableShape};

/// So many rows of a table stand in its sheet: the workbook is to be opened and sent, and the tables are in the pack whole.
const ROWS_MAX: usize = 5_000;
const NARROW: u8 = 14;
const MEDIUM: u8 = 24;
const WIDE: u8 = 60;

fn text(text: impl Into<String>) -> Cell {
    Cell::Text(text.into())
}

fn number(number: u64) -> Cell {
    Cell::Number(number.into())
}

fn words(line: &Line) -> String {
    line.iter().map(|piece| piece.text.as_str()).collect()
}

/// Says how many rows are not here.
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
        sheet.row([Cell::Title(title.clone())]);
        sheet.row([]);
    }
    sheet.row([text(""), text(words(&report.lead))]);
    for (word, line) in &report.facts {
        sheet.row([text(*word), text(words(line))]);
    }
    sheet
}

fn tests(evidence: &Evidence) -> Sheet {
    let columns = [
        ("test", MEDIUM),
        ("kind", NARROW),
        ("question", WIDE),
        ("table", MEDIUM),
        ("looked_at", NARROW),
        ("found", NARROW),
        ("result", MEDIUM),
    ];
    let mut sheet = Sheet::head("tests", &columns);
    for outcome in &evidence.results {
        let Outcome { id, kind, question, population, found } = outcome;
        let kind = serde_json::to_value(kind).unwrap_or_default();
        let (cases, items) = (number(found.cases), number(found.items.len() as u64));
        let kind = text(kind.as_str().unwrap_or_default());
        let (table, result) = (text(*population), text(badge(outcome).text));
        sheet.row([text(*id), kind, text(*question), table, cases, items, result]);
    }
    sheet
}

fn found(evidence: &Evidence) -> Sheet {
    let mut sheet = Sheet::head("found", &[("test", MEDIUM), ("item", 2 * WIDE)]);
    let mut left = 0;
    for Outcome { id, found, .. } in &evidence.results {
        found.items.iter().take(ROWS_MAX).for_each(|item| sheet.row([text(*id), text(item)]));
        left += found.items.len().saturating_sub(ROWS_MAX);
    }
    more(&mut sheet, left, "results.json");
    sheet
}

fn not_shown(evidence: &Evidence) -> Sheet {
    let columns = [("what", WIDE), ("why", WIDE), ("evidence_is_in", WIDE)];
    let mut sheet = Sheet::head("not shown", &columns);
    for test in &evidence.not_shown {
        sheet.row([test.question, test.why, test.elsewhere].map(text));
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

fn cell(value: Option<&Value>, kind: &str) -> Cell {
    match value {
        Some(Value::Bool(is)) => Cell::Flag(*is),
        Some(Value::Number(number)) => Cell::Number(number.clone()),
        Some(Value::String(value)) => match value.parse() {
            Ok(at) if kind == "TIMESTAMP" => Cell::Time(at),
            _ => text(value),
        },
        Some(Value::Null | Value::Array(_) | Value::Object(_)) | None => Cell::Empty,
    }
}
