//! The numbered sections of the report.

use sha2::{Digest, Sha256};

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

pub(super) fn build_sections(evidence: &Evidence, controls: &ControlCatalog) -> Vec<Section> {
    let section = |title: &str, about: &str, tables: Vec<ContentBlock>| Section {
        title: title.to_owned(),
        blocks: [muted_paragraph(about)].into_iter().chain(tables).collect(),
    };

    let mut review = vec![
        build_test_results_table(evidence, TestKind::Review),
        ContentBlock::Paragraph(vec![styled_span(TextStyle::Strong, "Items to review")]),
        build_findings_table(evidence, &[TestKind::Review]),
    ];
    review.extend(unknown_leavers_note(evidence));

    let mut findings =
        vec![build_findings_table(evidence, &[TestKind::Exception, TestKind::Completeness])];
    if let Some(responses) = build_responses_table(evidence) {
        let heading = vec![styled_span(TextStyle::Strong, "Management's responses")];
        findings.extend([ContentBlock::Paragraph(heading), responses]);
    }

    vec![
        section(
            "Exceptions and gaps noted",
            "Each entry needs a response from management. The time is that of the event, or else the deadline that was missed or the end of the period.",
            findings,
        ),
        section(
            "Tests of controls",
            "Each test covers its whole population; no sampling was used. A test with no occurrences is not a pass.",
            vec![build_test_results_table(evidence, TestKind::Exception)],
        ),
        section(
            "Completeness of the audit log",
            "A gap or an inconclusive result here limits the reliance that can be placed on every other test.",
            vec![build_test_results_table(evidence, TestKind::Completeness)],
        ),
        section(
            "Items for manual review",
            "A reviewer must decide whether these activities were appropriate. Repeated activity is listed once, at its first occurrence.",
            review,
        ),
        controls_section(evidence, controls),
        not_covered_section(evidence, controls),
        thresholds_section(evidence),
        verification_section(evidence),
    ]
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

fn build_test_results_table(evidence: &Evidence, kind: TestKind) -> ContentBlock {
    let test = |outcome: &TestResult| {
        let TestResult { id, title, description, findings, .. } = outcome;
        let cells = vec![
            TableCell {
                text: vec![styled_span(TextStyle::Strong, *title)],
                notes: vec![
                    plain_text(description.procedure),
                    plain_text(format!("Test ID: {id}")),
                ],
            },
            TableCell {
                text: plain_text(format_thousands(findings.cases)),
                notes: vec![plain_text(description.population)],
            },
            TableCell {
                text: vec![styled_test_result(outcome)],
                notes: vec![vec![link_span("SQL", format!("queries/{id}.sql"))]],
            },
        ];
        TableRow { id: Some(outcome.id), cells }
    };

    let rows = evidence.results_of_kind(kind).map(test).collect();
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

fn controls_section(evidence: &Evidence, controls: &ControlCatalog) -> Section {
    let control = |control: &Control| {
        let Control { id, title, question, limit, objectives, unaddressed, .. } = control;
        let mut notes = Vec::new();
        if !limit.is_empty() {
            notes.push(plain_text(format!("Limitation: {limit}")));
        }
        if !objectives.is_empty() {
            let all = objectives.len() as u64 + u64::from(*unaddressed);
            let these = objectives.join(", ");
            notes.push(plain_text(format!("Objectives: {} of {all} ({these})", objectives.len())));
        }

        let title = if title.is_empty() { Vec::new() } else { vec![plain_text(title)] };
        table_row(vec![
            TableCell { text: vec![styled_span(TextStyle::Strong, id)], notes: title },
            TableCell { text: plain_text(question), notes },
            control_results_cell(evidence, control),
        ])
    };

    let header = &["Control", "Objective for database access", "Tests"];
    let rows = controls.covered.iter().map(control).collect();
    let about = "The results support an assessment of each control but do not replace it. They apply only to databases accessed through Writ.";
    Section {
        title: format!("Mapping to {}", controls.title),
        blocks: vec![
            muted_paragraph(about),
            ContentBlock::Table(ReportTable { header, width_percents: &[16, 32, 52], rows }),
        ],
    }
}

fn not_covered_section(evidence: &Evidence, controls: &ControlCatalog) -> Section {
    let line = |what: &str, why: &str, elsewhere: &str| {
        table_row([what, why, elsewhere].map(|text| plain_text(text).into()).into())
    };
    let tests = evidence.skipped_tests.iter().map(|t| line(t.title, t.reason, t.other_system));
    let mut rows: Vec<TableRow> = tests.collect();

    let (explained, unexplained): (Vec<_>, Vec<_>) =
        controls.not_shown.iter().partition(|control| !control.reason.is_empty());
    rows.extend(
        explained.iter().map(|control| line(&control.id, &control.reason, &control.other_system)),
    );
    if !unexplained.is_empty() {
        let ids: Vec<&str> = unexplained.iter().map(|control| control.id.as_str()).collect();
        let why = "Not related to database access";
        rows.push(line(&ids.join(", "), why, "Other systems"));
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

fn thresholds_section(evidence: &Evidence) -> Section {
    let settings = &evidence.options.settings;
    let limits = [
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

    let limit = |(what, limit): (&str, String)| {
        table_row(vec![plain_text(what).into(), plain_text(limit).into()])
    };
    let rows = limits.into_iter().map(limit).collect();

    let about = "The preparer chose these thresholds. Compare them with the written policy.";
    Section {
        title: "Thresholds".to_owned(),
        blocks: vec![
            ContentBlock::Table(ReportTable { header: &[], width_percents: &[70, 30], rows }),
            muted_paragraph(about),
        ],
    }
}

fn verification_section(evidence: &Evidence) -> Section {
    let seals = &evidence.checkpoints;
    let counts = evidence.counts;
    let last = &seals.last.content;
    let texts = if evidence.options.with_text { "includes" } else { "does not include" };
    let say = |text: String| styled_span(TextStyle::Plain, text);
    let code = |text: &str| styled_span(TextStyle::Code, text);
    let whole = format_thousands(counts.complete);
    let bare = format_thousands(counts.stripped);
    let partial = format_thousands(counts.redacted);

    let records = vec![
        say(format!("The records are verified against checkpoint {} of audit log ", last.number)),
        code(&last.lake),
        say(format!(": {} records, Merkle root ", format_thousands(last.tree_size))),
        code(&last.root.to_string()),
        say(", signed with key ".to_owned()),
        code(&seals.last.key.0),
        say(format!(
            ". Verified in full: {whole} records. Verified without SQL text: {bare}. Redacted, so that only their existence is verified: {partial}. This pack {texts} SQL text and parameter values. The report is not signed. The first command below re-creates the HTML, the PDF and the workbook from the records; the second re-creates only the HTML. The organization, system, preparer, thresholds, termination list and responses are stated by the preparer."
        )),
    ];

    let script = vec![
        say("Obtain ".to_owned()),
        code("verify-evidence.py"),
        say(" from the Writ project, not from the preparer; its SHA-256 is ".to_owned()),
        code(&hex::encode(Sha256::digest(VERIFIER_SCRIPT))),
        say(". Obtain the public key from the organization through a separate channel.".to_owned()),
    ];

    let made = format!(
        "Generated {} by {}.",
        evidence.options.exported_at.short(),
        evidence.options.writ_version
    );

    Section {
        title: "How to verify this report".to_owned(),
        blocks: vec![
            ContentBlock::Paragraph(records),
            ContentBlock::Commands(VERIFY_COMMANDS),
            ContentBlock::Paragraph(script),
            muted_paragraph(made),
        ],
    }
}
