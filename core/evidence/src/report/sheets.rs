//! Renders the report as a workbook: page 1, the tests, their findings and the first rows of each population.

use std::io;

use serde_json::Value;

use super::summary::INTRODUCTION;
use super::xlsx::{Sheet, SheetCell, build_xlsx};
use super::{Report, strip_styling, test_result_text};
use crate::checks::TestKind;
use crate::evidence::{Evidence, TestResult};
use crate::tables::{TABLE_SCHEMAS, TableShape};

/// Maximum number of rows per sheet, which keeps the workbook small enough to send.
const ROWS_MAX: usize = 5_000;
const NARROW: u8 = 14;
const MEDIUM: u8 = 24;
const WIDE: u8 = 60;

fn text_cell(text: impl Into<String>) -> SheetCell {
    SheetCell::Text(text.into())
}

fn number_cell(number: u64) -> SheetCell {
    SheetCell::Number(number as f64)
}

/// Adds a row that says how many rows were omitted.
fn add_omitted_count_row(sheet: &mut Sheet, left: usize, file: &str) {
    if left > 0 {
        sheet.add_row([text_cell(format!("{left} more rows are in {file}"))]);
    }
}

pub(super) fn build_workbook(report: &Report, evidence: &Evidence) -> io::Result<Vec<u8>> {
    let mut sheets = vec![
        summary_sheet(report),
        tests_sheet(evidence),
        findings_sheet(evidence),
        not_covered_sheet(evidence),
    ];
    for shape in TABLE_SCHEMAS {
        sheets.push(population_sheet(evidence, shape)?);
    }
    build_xlsx(&report.title, evidence.options.exported_at, &sheets).map_err(io::Error::other)
}

fn summary_sheet(report: &Report) -> Sheet {
    let mut sheet = Sheet::new("report", vec![NARROW, 2 * WIDE]);
    for title in report.integrity_warning.iter().chain([&report.title]) {
        sheet.add_row([SheetCell::Title(title.clone())]);
        sheet.add_row([]);
    }
    sheet.add_row([text_cell(""), text_cell(INTRODUCTION)]);
    let conclusion = ("Conclusion", report.conclusion.clone());
    for (label, line) in report.identification.iter().chain([&conclusion]).chain(&report.results) {
        sheet.add_row([text_cell(*label), text_cell(strip_styling(line))]);
    }
    sheet
}

/// Builds the sheet that has one row for each test.
fn tests_sheet(evidence: &Evidence) -> Sheet {
    let columns = [
        ("Test ID", MEDIUM),
        ("Test", WIDE),
        ("Test performed", WIDE),
        ("Population", MEDIUM),
        ("Rows tested", NARROW),
        ("Items found", NARROW),
        ("Result", MEDIUM),
    ];
    let mut sheet = Sheet::with_header("tests", &columns);

    for test in &evidence.results {
        sheet.add_row([
            text_cell(test.id),
            text_cell(test.title),
            text_cell(test.description.procedure),
            text_cell(test.description.population),
            number_cell(test.findings.cases),
            number_cell(test.findings.items.len() as u64),
            text_cell(test_result_text(test)),
        ]);
    }

    sheet
}

/// Builds the sheet that has one row for each item found, up to `ROWS_MAX` rows for each test.
fn findings_sheet(evidence: &Evidence) -> Sheet {
    let columns = [
        ("Finding", WIDE),
        ("Type", NARROW),
        ("User", MEDIUM),
        ("Time (UTC)", MEDIUM),
        ("Object", WIDE),
        ("Test ID", MEDIUM),
        ("Item", MEDIUM),
        ("Response", WIDE),
    ];
    let mut sheet = Sheet::with_header("findings", &columns);

    let mut omitted_count = 0;
    for TestResult { id, finding, kind, findings, details, .. } in &evidence.results {
        let item_type = match kind {
            TestKind::Completeness => "Gap",
            TestKind::Exception => "Exception",
            TestKind::Review => "Review item",
        };

        // The details are in the same order as the items.
        for (item, detail) in findings.items.iter().zip(details).take(ROWS_MAX) {
            let response_cell = match &detail.response {
                Some(response) => text_cell(response),
                None => SheetCell::Empty,
            };
            sheet.add_row([
                text_cell(*finding),
                text_cell(item_type),
                text_cell(&detail.user),
                SheetCell::Time(detail.time),
                text_cell(&detail.object),
                text_cell(*id),
                text_cell(item),
                response_cell,
            ]);
        }
        omitted_count += details.len().saturating_sub(ROWS_MAX);
    }

    add_omitted_count_row(&mut sheet, omitted_count, "results.json");
    sheet
}

fn not_covered_sheet(evidence: &Evidence) -> Sheet {
    let columns = [("Item", WIDE), ("Reason", WIDE), ("Source of evidence", WIDE)];
    let mut sheet = Sheet::with_header("not covered", &columns);
    for test in &evidence.skipped_tests {
        sheet.add_row([test.title, test.reason, test.other_system].map(text_cell));
    }
    for control in &evidence.options.framework.controls().not_shown {
        sheet.add_row([&control.id, &control.reason, &control.other_system].map(text_cell));
    }
    sheet
}

fn population_sheet(
    evidence: &Evidence,
    TableShape { name, columns }: &TableShape,
) -> io::Result<Sheet> {
    let head: Vec<(&str, u8)> = columns.iter().map(|(name, _)| (*name, MEDIUM)).collect();
    let mut sheet = Sheet::with_header(name, &head);
    let rows = evidence.tables.rows(name)?;
    let mut begin = Vec::new();
    rows.write(ROWS_MAX, &mut begin)?;
    for line in begin.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let row: Value = serde_json::from_slice(line)?;
        sheet.add_row(columns.iter().map(|(column, kind)| json_to_cell(row.get(column), kind)));
    }
    add_omitted_count_row(
        &mut sheet,
        rows.count().saturating_sub(ROWS_MAX),
        &format!("populations/{name}.jsonl.gz"),
    );
    Ok(sheet)
}

fn json_to_cell(value: Option<&Value>, kind: &str) -> SheetCell {
    match value {
        Some(Value::Bool(is)) => SheetCell::Flag(*is),
        Some(Value::Number(number)) => number.as_f64().map_or(SheetCell::Empty, SheetCell::Number),
        Some(Value::String(value)) => match value.parse() {
            Ok(at) if kind == "TIMESTAMP" => SheetCell::Time(at),
            _ => text_cell(value),
        },
        Some(Value::Null | Value::Array(_) | Value::Object(_)) | None => SheetCell::Empty,
    }
}
