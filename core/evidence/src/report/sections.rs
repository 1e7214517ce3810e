//! The numbered sections of the report.

use writ_model::crypto::Sha256;

use super::formatting::{escape_invisible, format_thousands, truncate_and_escape};
use super::{
    ContentBlock, ReportTable, Section, TableCell, TableRow, TextSpan, TextStyle, plain_text,
    styled_span, styled_test_result,
};
use crate::checks::TestKind;
use crate::evidence::{Evidence, TestResult};
use crate::framework::{Control, ControlCatalog};

/// The standalone verifier, whose hash the report states.
const VERIFIER_SCRIPT: &[u8] = include_bytes!("../../../../deploy/verify-evidence.py");
const VERIFY_COMMANDS: &str = "writ evidence verify DIR --key checkpoint.pub\npython3 verify-evidence.py DIR --key checkpoint.pub\nduckdb -init queries/load.sql";
/// Maximum number of items listed per test. `results.json` has all of them.
const ITEMS_SHOWN_MAX: usize = 20;

fn muted_paragraph(text: impl Into<String>) -> ContentBlock {
    ContentBlock::Paragraph(vec![styled_span(TextStyle::Soft, text)])
}

fn table_row(cells: Vec<TableCell>) -> TableRow {
    TableRow { id: None, cells }
}

/// Builds the numbered sections of the report, in order.
pub(super) fn build_sections(evidence: &Evidence, controls: &ControlCatalog) -> Vec<Section> {
    vec![
        section_with_introduction(
            "Exceptions and gaps noted",
            "Each entry needs a response from management. The time is that of the event, or else \
             the deadline that was missed or the end of the period.",
            exception_blocks(evidence),
        ),
        section_with_introduction(
            "Tests of controls",
            "Each test covers its whole population; no sampling was used. \
             A test with no occurrences is not a pass.",
            vec![build_test_results_table(evidence, TestKind::Exception)],
        ),
        section_with_introduction(
            "Completeness of the audit log",
            "A gap or an inconclusive result here limits the reliance that can be placed on \
             every other test.",
            vec![build_test_results_table(evidence, TestKind::Completeness)],
        ),
        section_with_introduction(
            "Items for manual review",
            "A reviewer must decide whether these activities were appropriate. \
             Repeated activity is listed once, at its first occurrence.",
            manual_review_blocks(evidence),
        ),
        controls_section(evidence, controls),
        not_covered_section(evidence, controls),
        thresholds_section(evidence),
        verification_section(evidence),
    ]
}

/// Builds a section that has `introduction` in muted type before its content.
fn section_with_introduction(
    title: &str,
    introduction: &str,
    content: Vec<ContentBlock>,
) -> Section {
    let mut blocks = vec![muted_paragraph(introduction)];
    blocks.extend(content);
    Section { title: title.to_owned(), blocks }
}

/// Lists the exceptions and gaps, and then management's responses to them.
fn exception_blocks(evidence: &Evidence) -> Vec<ContentBlock> {
    let kinds = [TestKind::Exception, TestKind::Completeness];
    let mut blocks = vec![build_findings_table(evidence, &kinds)];
    if let Some(responses) = build_responses_table(evidence) {
        let heading = vec![styled_span(TextStyle::Strong, "Management's responses")];
        blocks.extend([ContentBlock::Paragraph(heading), responses]);
    }
    blocks
}

/// Lists the tests that need a reviewer's judgment, and then the items that they found.
fn manual_review_blocks(evidence: &Evidence) -> Vec<ContentBlock> {
    let mut blocks = vec![
        build_test_results_table(evidence, TestKind::Review),
        ContentBlock::Paragraph(vec![styled_span(TextStyle::Strong, "Items to review")]),
        build_findings_table(evidence, &[TestKind::Review]),
    ];
    blocks.extend(unknown_leavers_note(evidence));
    blocks
}

fn link_span(text: &str, to: String) -> TextSpan {
    TextSpan { style: TextStyle::Plain, text: text.to_owned(), link: Some(to) }
}

fn omitted_items_note(total: usize) -> Option<String> {
    let more = total.saturating_sub(ITEMS_SHOWN_MAX);
    (more > 0).then(|| format!("{} more in results.json", format_thousands(more as u64)))
}

/// Lists the user, time and object of each item that tests of these kinds found.
fn build_findings_table(evidence: &Evidence, kinds: &[TestKind]) -> ContentBlock {
    let mut rows = Vec::new();
    for test in kinds.iter().flat_map(|kind| evidence.results_of_kind(*kind)) {
        let details = test.details.iter().take(ITEMS_SHOWN_MAX);
        let details = details.map(|item| {
            [truncate_and_escape(&item.user), item.time.short(), truncate_and_escape(&item.object)]
        });
        let more =
            omitted_items_note(test.details.len()).map(|more| [String::new(), String::new(), more]);
        for cells in details.chain(more) {
            let cells = [test.finding.to_owned()].into_iter().chain(cells);
            rows.push(table_row(cells.map(|text| plain_text(text).into()).collect()));
        }
    }
    if rows.is_empty() {
        return ContentBlock::Paragraph(plain_text("No items."));
    }
    let header = &["Finding", "User", "Time (UTC)", "Object"];
    ContentBlock::Table(ReportTable { header, width_percents: &[25, 18, 20, 37], rows })
}

/// Lists management's responses, each with the items that it answers.
fn build_responses_table(evidence: &Evidence) -> Option<ContentBlock> {
    let mut rows = Vec::new();
    for (response, test, details) in evidence.answered_items() {
        let items = match details.as_slice() {
            [] => continue,
            [one] => format!("{}, {}", truncate_and_escape(&one.user), one.time.short()),
            all => format!("{} entries", format_thousands(all.len() as u64)),
        };
        let finding = TableCell { text: plain_text(test?.finding), notes: vec![plain_text(items)] };
        rows.push(table_row(vec![
            finding,
            plain_text(escape_invisible(&response.response)).into(),
        ]));
    }
    let header = &["Response to", "Response"];
    (!rows.is_empty()).then_some(ContentBlock::Table(ReportTable {
        header,
        width_percents: &[25, 75],
        rows,
    }))
}

/// Builds a table with the procedure, population and result of each test of one kind.
fn build_test_results_table(evidence: &Evidence, kind: TestKind) -> ContentBlock {
    let mut rows = Vec::new();
    for test in evidence.results_of_kind(kind) {
        let TestResult { id, title, description, findings, .. } = test;
        let test_cell = TableCell {
            text: vec![styled_span(TextStyle::Strong, *title)],
            notes: vec![plain_text(description.procedure), plain_text(format!("Test ID: {id}"))],
        };
        let population_cell = TableCell {
            text: plain_text(format_thousands(findings.cases)),
            notes: vec![plain_text(description.population)],
        };

        let sql_link = vec![link_span("SQL", format!("queries/{id}.sql"))];
        let result_cell = TableCell { text: vec![styled_test_result(test)], notes: vec![sql_link] };

        // The row has an ID so that the table of controls can link to it.
        let cells = vec![test_cell, population_cell, result_cell];
        rows.push(TableRow { id: Some(test.id), cells });
    }

    let header = &["Test performed", "Population", "Result"];
    ContentBlock::Table(ReportTable { header, width_percents: &[56, 22, 22], rows })
}

fn unknown_leavers_note(evidence: &Evidence) -> Option<ContentBlock> {
    let all = &evidence.unknown_leavers;
    let names = all.iter().take(ITEMS_SHOWN_MAX).map(|name| truncate_and_escape(name));
    let names = names.chain(omitted_items_note(all.len())).collect::<Vec<_>>().join(", ");
    let text = format!("People on the termination list who have no account in Writ: {names}");
    (!all.is_empty()).then(|| ContentBlock::Paragraph(plain_text(text)))
}

/// Lists the results of a control's tests.
fn control_results_cell(evidence: &Evidence, control: &Control) -> TableCell {
    let test = |id: &String| match evidence.result(id) {
        Some(outcome) => {
            vec![
                link_span(outcome.title, format!("#{id}")),
                styled_span(TextStyle::Plain, ": "),
                styled_test_result(outcome),
            ]
        }
        None => {
            let title =
                evidence.skipped_tests.iter().find(|test| test.id == id).map(|test| test.title);
            plain_text(format!("{}: Not tested", title.unwrap_or_default()))
        }
    };
    TableCell { text: Vec::new(), notes: control.tests.iter().map(test).collect() }
}

/// Builds the section that maps the framework's controls to the results of their tests.
fn controls_section(evidence: &Evidence, controls: &ControlCatalog) -> Section {
    let table = ReportTable {
        header: &["Control", "Objective for database access", "Tests"],
        width_percents: &[16, 32, 52],
        rows: controls.covered.iter().map(|control| control_row(evidence, control)).collect(),
    };

    let about = "The results support an assessment of each control but do not replace it. They apply only to databases accessed through Writ.";
    Section {
        title: format!("Mapping to {}", controls.title),
        blocks: vec![muted_paragraph(about), ContentBlock::Table(table)],
    }
}

/// Builds the row with a control's name, its objective and the results of its tests.
fn control_row(evidence: &Evidence, control: &Control) -> TableRow {
    let Control { id, title, question, limit, objectives, unaddressed, .. } = control;

    // The title is empty if it may not be reproduced.
    let name_notes = if title.is_empty() { Vec::new() } else { vec![plain_text(title)] };

    let mut objective_notes = Vec::new();
    if !limit.is_empty() {
        objective_notes.push(plain_text(format!("Limitation: {limit}")));
    }
    if !objectives.is_empty() {
        let addressed = objectives.len() as u64;
        let total = addressed + u64::from(*unaddressed);
        let ids = objectives.join(", ");
        objective_notes.push(plain_text(format!("Objectives: {addressed} of {total} ({ids})")));
    }

    table_row(vec![
        TableCell { text: vec![styled_span(TextStyle::Strong, id)], notes: name_notes },
        TableCell { text: plain_text(question), notes: objective_notes },
        control_results_cell(evidence, control),
    ])
}

/// Builds the section that lists the skipped tests and the controls that are out of scope.
fn not_covered_section(evidence: &Evidence, controls: &ControlCatalog) -> Section {
    let mut rows = Vec::new();
    for test in &evidence.skipped_tests {
        rows.push(plain_row(&[test.title, test.reason, test.other_system]));
    }

    // A control with a stated reason has its own row. The others share the last row.
    let mut unexplained_ids = Vec::new();
    for control in &controls.not_shown {
        if control.reason.is_empty() {
            unexplained_ids.push(control.id.as_str());
        } else {
            rows.push(plain_row(&[&control.id, &control.reason, &control.other_system]));
        }
    }
    if !unexplained_ids.is_empty() {
        let ids = unexplained_ids.join(", ");
        rows.push(plain_row(&[ids.as_str(), "Not related to database access", "Other systems"]));
    }

    let table = ReportTable {
        header: &["Item", "Reason", "Source of evidence"],
        width_percents: &[34, 33, 33],
        rows,
    };
    Section {
        title: "Not covered by this report".to_owned(),
        blocks: vec![ContentBlock::Table(table)],
    }
}

/// Builds a row that has one cell of plain text for each of `texts`.
fn plain_row(texts: &[&str]) -> TableRow {
    table_row(texts.iter().map(|text| plain_text(*text).into()).collect())
}

/// Builds the section that lists the thresholds that the preparer chose for the tests.
fn thresholds_section(evidence: &Evidence) -> Section {
    let settings = &evidence.options.settings;
    let thresholds = [
        (
            "Maximum inactivity before an account is dormant",
            format!("{} days", settings.dormant_days),
        ),
        ("Deadline for disabling a terminated user", format!("{} hours", settings.leaver_hours)),
        ("Access review interval", format!("{} days", settings.review_days)),
        ("Deadline for closing an alert", format!("{} days", settings.alert_days)),
        (
            "Failed logins per user name and hour that are listed for review",
            settings.refused_burst.to_string(),
        ),
        ("Rows per statement that count as bulk retrieval", settings.bulk_rows.to_string()),
        (
            "Statements that started before this time must have an outcome",
            settings.outcome_before.short(),
        ),
    ];

    let mut rows = Vec::new();
    for (label, value) in thresholds {
        rows.push(plain_row(&[label, value.as_str()]));
    }
    let table = ReportTable { header: &[], width_percents: &[70, 30], rows };

    let advice = "The preparer chose these thresholds. Compare them with the written policy.";
    Section {
        title: "Thresholds".to_owned(),
        blocks: vec![ContentBlock::Table(table), muted_paragraph(advice)],
    }
}

/// Builds the section that tells an auditor how to verify the report.
fn verification_section(evidence: &Evidence) -> Section {
    let checkpoint = &evidence.checkpoints.last.content;
    let signing_key = &evidence.checkpoints.last.key;
    let number = checkpoint.number;
    let record_count = format_thousands(checkpoint.tree_size);

    // The first paragraph identifies the signed checkpoint, and says what it proves.
    let checkpoint_paragraph = vec![
        plain_span(&format!("The records are verified against checkpoint {number} of audit log ")),
        code_span(&checkpoint.lake),
        plain_span(&format!(": {record_count} records, Merkle root ")),
        code_span(&checkpoint.root.to_string()),
        plain_span(", signed with key "),
        code_span(&signing_key.0),
        plain_span(&describe_verification_scope(evidence)),
    ];

    // The auditor must not rely on the pack for the verifier or for the key.
    let script_hash = hex::encode(Sha256::digest(VERIFIER_SCRIPT));
    let script_paragraph = vec![
        plain_span("Obtain "),
        code_span("verify-evidence.py"),
        plain_span(" from the Writ project, not from the preparer; its SHA-256 is "),
        code_span(&script_hash),
        plain_span(". Obtain the public key from the organization through a separate channel."),
    ];

    let exported_at = evidence.options.exported_at.short();
    let version = &evidence.options.writ_version;
    Section {
        title: "How to verify this report".to_owned(),
        blocks: vec![
            ContentBlock::Paragraph(checkpoint_paragraph),
            ContentBlock::Commands(VERIFY_COMMANDS),
            ContentBlock::Paragraph(script_paragraph),
            muted_paragraph(format!("Generated {exported_at} by {version}.")),
        ],
    }
}

/// Says what verification covers. The text begins with the period that ends the previous sentence.
fn describe_verification_scope(evidence: &Evidence) -> String {
    let complete = format_thousands(evidence.counts.complete);
    let stripped = format_thousands(evidence.counts.stripped);
    let redacted = format_thousands(evidence.counts.redacted);
    let includes = if evidence.options.with_text { "includes" } else { "does not include" };
    format!(
        ". Verified in full: {complete} records. Verified without SQL text: {stripped}. Redacted, so that only their existence is verified: {redacted}. This pack {includes} SQL text and parameter values. The report is not signed. The first command below re-creates the HTML, the PDF and the workbook from the records; the second re-creates only the HTML. The organization, system, preparer, thresholds, termination list and responses are stated by the preparer."
    )
}

fn plain_span(text: &str) -> TextSpan {
    styled_span(TextStyle::Plain, text)
}

fn code_span(text: &str) -> TextSpan {
    styled_span(TextStyle::Code, text)
}
