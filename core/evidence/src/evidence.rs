//! The content of a pack: populations, test results and integrity errors, and the files generated from them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use serde::{Deserialize, Serialize};
use writ_audit::MerkleHash;

use crate::checkpoints::{CheckpointRange, IntegrityError};
use crate::checks::{
    self, CHECKS, LEAVER_TESTS, TestDefinition, TestDescription, TestFindings, TestKind,
};
use crate::derivations::DERIVATION_SQL_FILES;
use crate::details::{self, ItemDetail};
use crate::fold::{DailyResult, FoldOutput, RecordCounts};
use crate::framework::Framework;
use crate::moment::Moment;
use crate::options::ExportOptions;
use crate::pack::ManifestEntry;
use crate::redaction::RedactedKind;
use crate::responses::{self, Response};
use crate::tables::{PopulationTables, ServerDay, TABLE_SCHEMAS, duckdb_load_sql};
use crate::{fedramp, oscal, report};

/// The file with machine-readable results.
pub const RESULTS_FILE: &str = "results.json";
const LOAD_SQL_FILE: &str = "queries/load.sql";

/// The tests that rely on the databases' own connection counters.
const COUNTER_TESTS: [&str; 2] = ["nobody-went-around", "server-count-usable"];
/// Maximum number of names in one description of a gap.
const GAP_NAMES_MAX: usize = 3;

/// The verdict of one test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TestStatus {
    /// The population was not empty, the evidence was sufficient, and nothing was found. This is the only passing status.
    NoExceptions,
    /// At least one row deviates from the expectation.
    ExceptionsNoted,
    /// Nothing was found, but the evidence is insufficient to pass.
    Inconclusive,
    /// The population was empty.
    NotTested,
    /// The test lists items for a reviewer and neither passes nor fails.
    ManualReview,
}

/// A test and its result.
#[derive(Debug, Serialize)]
pub struct TestResult {
    /// The test's stable identifier.
    pub id: &'static str,
    /// The kind of test.
    pub kind: TestKind,
    /// The expectation tested, or the subject of a review list.
    pub title: &'static str,
    /// What went wrong in each item found, or the subject of a review list.
    pub finding: &'static str,
    /// The population and the procedure in words.
    #[serde(skip)]
    pub description: TestDescription,
    /// The table that the test reads.
    pub population: &'static str,
    /// The verdict.
    pub status: TestStatus,
    /// The population size and the items found.
    #[serde(flatten)]
    pub findings: TestFindings,
    /// The user, time and object of each item, in the order of the items.
    pub details: Vec<ItemDetail>,
}

impl TestResult {
    /// Runs the compliance test `check` on `tables`, and returns its result.
    ///
    /// A test examines a number of `cases`, and reports the `items` that are exceptions.
    /// `responses` are management's comments on such items. `is_conclusive` is false if the
    /// evidence is too weak for the test to pass.
    fn new(
        check: &TestDefinition,
        tables: &PopulationTables,
        responses: &[Response],
        is_conclusive: bool,
    ) -> Self {
        let findings = check.run(tables);

        // A review only lists items for a person to judge, so it neither passes nor fails.
        let is_review = check.kind == TestKind::Review;
        let status = if is_review && findings.cases > 0 {
            TestStatus::ManualReview
        } else if !findings.items.is_empty() {
            TestStatus::ExceptionsNoted
        } else if !is_conclusive {
            TestStatus::Inconclusive
        } else if findings.cases == 0 {
            TestStatus::NotTested
        } else {
            TestStatus::NoExceptions
        };

        // Attach management's response to each item. The items of a review take no responses.
        let mut details = Vec::new();
        for (item, mut detail) in details::collect_item_details(tables, check, &findings.items) {
            if !is_review
                && let Some(index) = responses::find(responses, check.id, &item)
                && let Some(answer) = responses.get(index)
            {
                detail.response = Some(answer.response.clone());
            }
            details.push(detail);
        }

        let TestDefinition { id, kind, title, population, .. } = *check;
        Self {
            id,
            kind,
            title,
            finding: check.description().finding.unwrap_or(title),
            description: check.description(),
            population,
            status,
            findings,
            details,
        }
    }
}

/// Joins the first few names with commas.
fn join_first_few(names: &BTreeSet<String>) -> String {
    let first: Vec<&str> = names.iter().take(GAP_NAMES_MAX).map(String::as_str).collect();
    first.join(", ") + if names.len() > GAP_NAMES_MAX { ", …" } else { "" }
}

/// A test that could not be run.
#[derive(Debug, Serialize)]
pub struct SkippedTest {
    /// The test's stable identifier.
    pub id: &'static str,
    /// The expectation that was not tested.
    pub title: &'static str,
    /// The reason that the pack has no evidence.
    pub reason: &'static str,
    /// The system that holds the evidence.
    pub other_system: &'static str,
}

impl SkippedTest {
    fn new(check: &TestDefinition) -> Self {
        Self {
            id: check.id,
            title: check.title,
            reason: "No termination list was provided",
            other_system: "HR system; export again with --leavers FILE",
        }
    }
}

/// Connection totals over the days that could be reconciled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionTotals {
    /// Connections that the databases counted.
    pub counted_by_server: u64,
    /// Connections that Writ opened.
    pub opened_by_edges: u64,
    /// Connections attributed to Writ that started during a counter reading and may have been direct.
    pub unreconciled: u64,
}

/// Everything that a pack reports.
#[derive(Debug)]
pub struct Evidence {
    /// The export options.
    pub options: ExportOptions,
    /// The signed checkpoints that enclose the period.
    pub checkpoints: CheckpointRange,
    /// The populations.
    pub tables: PopulationTables,
    /// The results of the tests that ran.
    pub results: Vec<TestResult>,
    /// Daily results, computed for FedRAMP only.
    pub days: Vec<DailyResult>,
    /// The tests that could not be run.
    pub skipped_tests: Vec<SkippedTest>,
    /// Mismatches between the records and the checkpoints. The pack is reliable only if this is empty.
    pub integrity_errors: Vec<IntegrityError>,
    /// Record counts by level of redaction.
    pub counts: RecordCounts,
    /// The number of redacted records of each kind.
    pub redacted_counts: BTreeMap<RedactedKind, usize>,
    /// People on the termination list who have no account.
    pub unknown_leavers: Vec<String>,
    pub(crate) first_record: Option<Moment>,
    /// The first range of missing control plane events.
    pub(crate) events_missing: Option<(u64, u64)>,
    /// Databases whose connection counter was not read after the period ended.
    uncounted_databases: BTreeSet<String>,
    /// Databases that have no connection counter.
    without_accounts: BTreeSet<String>,
    pub(crate) roots: BTreeMap<u64, MerkleHash>,
}

/// The content of `results.json`.
#[derive(Serialize)]
struct ResultsFile<'e> {
    mismatches: Vec<String>,
    incomplete: Vec<String>,
    not_proven: Vec<String>,
    tests: &'e [TestResult],
    not_shown: &'e [SkippedTest],
    leavers_without_account: &'e [String],
}

impl Evidence {
    /// Builds the evidence for an audit period. `folded` has the tables and Merkle roots that were
    /// computed from the audit records. This checks them against the signed `checkpoints`, and runs
    /// the compliance tests on the tables.
    pub(crate) fn new(
        options: ExportOptions,
        checkpoints: CheckpointRange,
        folded: FoldOutput,
    ) -> Self {
        let FoldOutput {
            tables,
            days,
            streams,
            roots,
            size,
            counts,
            redacted_counts,
            unknown_leavers,
            first_record,
            events_missing,
            uncounted_databases,
            without_accounts,
        } = folded;

        let integrity_errors =
            checkpoints.integrity_errors(&roots, size, &streams, &options.settings);

        // Connections that bypass Writ are found by comparing each database's own count of
        // connections (its "census") with Writ's count. That is reliable only if every database has
        // a counter that was read, and the counts are exact on every day.
        let is_exact =
            |day: &ServerDay| checks::has_comparable_session_counts(day) && day.uncertain == 0;
        let is_reconciled =
            uncounted_databases.is_empty() && tables.server_sessions.iter().all(is_exact);

        let mut results = Vec::new();
        let mut skipped_tests = Vec::new();
        for check in CHECKS.iter() {
            // The tests about people who have left need a list of them, which is optional.
            let lacks_termination_list =
                options.leavers.is_none() && LEAVER_TESTS.contains(&check.id);
            if lacks_termination_list {
                skipped_tests.push(SkippedTest::new(check));
            } else if checks::sessions::applies_to_framework(check, options.framework) {
                // No test can pass on records that differ from the checkpoints. A test of the
                // connection counters also needs reconciled counts.
                let has_evidence = is_reconciled || !COUNTER_TESTS.contains(&check.id);
                let is_conclusive = has_evidence && integrity_errors.is_empty();
                results.push(TestResult::new(check, &tables, &options.responses, is_conclusive));
            }
        }

        Self {
            options,
            checkpoints,
            tables,
            results,
            days,
            skipped_tests,
            integrity_errors,
            counts,
            redacted_counts,
            unknown_leavers,
            first_record,
            events_missing,
            uncounted_databases,
            without_accounts,
            roots,
        }
    }

    /// Returns the result of the test `id`, if it ran.
    #[must_use]
    pub fn result(&self, id: &str) -> Option<&TestResult> {
        self.results.iter().find(|outcome| outcome.id == id)
    }

    /// Returns the results of one kind of test.
    pub(crate) fn results_of_kind(&self, kind: TestKind) -> impl Iterator<Item = &TestResult> {
        self.results.iter().filter(move |outcome| outcome.kind == kind)
    }

    /// Returns the total number of exceptions in control tests.
    #[must_use]
    pub fn exception_count(&self) -> usize {
        self.results_of_kind(TestKind::Exception).map(|outcome| outcome.findings.items.len()).sum()
    }

    /// Returns each response, with its test and the items that it answers. The items are empty if it matches no exception or gap.
    pub fn answered_items(&self) -> Vec<(&Response, Option<&TestResult>, Vec<&ItemDetail>)> {
        let all = &self.options.responses;
        let mut rows: Vec<_> =
            all.iter().map(|it| (it, self.result(&it.test), Vec::new())).collect();
        for test in self.results.iter().filter(|test| test.kind != TestKind::Review) {
            for (item, detail) in test.findings.items.iter().zip(&test.details) {
                let row = responses::find(all, test.id, item).and_then(|at| rows.get_mut(at));
                row.into_iter().for_each(|(.., details)| details.push(detail));
            }
        }
        rows
    }

    /// Returns the connection totals, or `None` if no day could be reconciled.
    #[must_use]
    pub fn connection_totals(&self) -> Option<ConnectionTotals> {
        let comparable_days = self
            .tables
            .server_sessions
            .iter()
            .filter(|row| checks::has_comparable_session_counts(row));
        let sum = |of: fn(&ServerDay) -> Option<i64>| {
            comparable_days
                .clone()
                .filter_map(of)
                .map(|count| u64::try_from(count).unwrap_or(0))
                .sum()
        };
        comparable_days.clone().next().map(|_| ConnectionTotals {
            counted_by_server: sum(|row| row.counted_by_server),
            opened_by_edges: sum(|row| row.opened_by_edges),
            unreconciled: sum(|row| Some(row.uncertain)),
        })
    }

    /// Describes each reason that the audit log may be incomplete.
    #[must_use]
    pub fn completeness_gaps(&self) -> Vec<String> {
        let mut gaps = Vec::new();
        if let Some((first, last)) = self.events_missing {
            gaps.push(format!(
                "administrative events {first} to {last} are missing, \
                 so some accounts, gateways and approvals may be unknown"
            ));
        }

        // Without a checkpoint before the period, the log may have started during the period.
        if self.checkpoints.first.is_none()
            && let Some(first_record_at) = self.first_record
            && first_record_at > self.options.settings.period_start
        {
            gaps.push(format!("the audit log only starts at {}", first_record_at.short()));
        }

        // These tests find records that never reached the log.
        let lost = "audit records were lost";
        add_gap_with_names(&mut gaps, lost, self.items_found_by("nothing-lost"));
        let late = "a gateway has not reported since the period ended";
        add_gap_with_names(&mut gaps, late, self.items_found_by("nothing-late"));

        let unfinished_count = self.items_found_by("outcome-known").map_or(0, BTreeSet::len);
        if unfinished_count > 0 {
            gaps.push(format!("some statements have no recorded outcome ({unfinished_count})"));
        }

        self.add_bypass_gaps(&mut gaps);
        gaps
    }

    /// Adds each reason that connections bypassed Writ, or may have done so unnoticed.
    fn add_bypass_gaps(&self, gaps: &mut Vec<String>) {
        let bypassed = "connections bypassed Writ";
        add_gap_with_names(gaps, bypassed, self.items_found_by("nobody-went-around"));
        let unusable = "connection counts could not be reconciled";
        add_gap_with_names(gaps, unusable, self.items_found_by("server-count-usable"));

        let unreconciled_count = self.connection_totals().map_or(0, |totals| totals.unreconciled);
        if unreconciled_count > 0 {
            gaps.push(format!(
                "some connections started while a counter was being read \
                 and could not be reconciled ({unreconciled_count})"
            ));
        }

        let unread = "a connection counter has not been read since the period ended";
        add_gap_with_names(gaps, unread, Some(&self.uncounted_databases));
        add_gap_with_names(gaps, &describe_unlisted_accounts(), Some(&self.without_accounts));
    }

    /// Returns the items that the test `id` found, if it ran.
    fn items_found_by(&self, id: &str) -> Option<&BTreeSet<String>> {
        self.result(id).map(|test| &test.findings.items)
    }

    /// Describes the redacted records, one entry per kind.
    #[must_use]
    pub fn describe_redactions(&self) -> Vec<String> {
        let line = |(kind, count): (&RedactedKind, &usize)| {
            let (one, many) = kind.singular_and_plural();
            format!("{count} {}", if *count == 1 { one } else { many })
        };
        self.redacted_counts.iter().map(line).collect()
    }

    /// Returns the report's conclusion as plain text.
    #[must_use]
    pub fn conclusion(&self) -> String {
        report::conclusion_text(self)
    }

    /// Returns the names of the generated files in the order of writing. Later files contain the hashes of earlier ones.
    #[must_use]
    pub fn file_names(&self) -> Vec<String> {
        let framework = self.options.framework;
        let fixed = [
            report::HTML_FILE,
            report::PDF_FILE,
            report::WORKBOOK_FILE,
            RESULTS_FILE,
            LOAD_SQL_FILE,
        ];
        let queries = CHECKS.iter().map(|check| format!("queries/{}.sql", check.id));
        let derivations = DERIVATION_SQL_FILES.iter().map(|(name, _)| (*name).to_owned());
        let tables =
            TABLE_SCHEMAS.iter().map(|table| format!("populations/{}.jsonl.gz", table.name));
        let fedramp: &[&'static str] =
            if framework == Framework::Fedramp { &fedramp::FILE_NAMES } else { &[] };
        let last = fedramp.iter().copied().chain(oscal::file_names(framework)).map(str::to_owned);
        let sql = queries.chain(derivations);
        fixed.into_iter().map(str::to_owned).chain(sql).chain(tables).chain(last).collect()
    }

    /// Writes the uncompressed content of the file `name`. `files` lists the files already written.
    pub fn write_file(
        &self,
        name: &str,
        files: &[ManifestEntry],
        out: &mut dyn Write,
    ) -> io::Result<()> {
        // Files with fixed names come first, because some of them are also in `queries/`.
        if let Some((_, sql)) = DERIVATION_SQL_FILES.iter().find(|(path, _)| *path == name) {
            return out.write_all(sql.as_bytes());
        }
        match name {
            report::HTML_FILE | report::PDF_FILE | report::WORKBOOK_FILE => {
                return report::write_report(self, name, out);
            }
            RESULTS_FILE => return self.write_results(out),
            LOAD_SQL_FILE => return out.write_all(duckdb_load_sql().as_bytes()),
            _ => {}
        }

        // There is one file for each table, and one for the SQL of each test.
        if let Some(file) = name.strip_prefix("populations/")
            && let Some(table) = file.strip_suffix(".jsonl.gz")
        {
            return self.tables.write_table(table, out);
        }
        if let Some(file) = name.strip_prefix("queries/")
            && let Some(test_id) = file.strip_suffix(".sql")
        {
            let check = CHECKS.iter().find(|check| check.id == test_id);
            let sql = check.map(checks::render_sql_file).unwrap_or_default();
            return out.write_all(sql.as_bytes());
        }

        if name.starts_with(fedramp::DIRECTORY) {
            return fedramp::write_document(self, name, out);
        }
        if name.starts_with(oscal::DIRECTORY) {
            return oscal::write_document(self, files, name, out);
        }
        Err(io::Error::other(format!("unknown pack file `{name}`")))
    }

    fn write_results(&self, out: &mut dyn Write) -> io::Result<()> {
        let results = ResultsFile {
            mismatches: self.integrity_errors.iter().map(ToString::to_string).collect(),
            incomplete: self.completeness_gaps(),
            not_proven: self.describe_redactions(),
            tests: &self.results,
            not_shown: &self.skipped_tests,
            leavers_without_account: &self.unknown_leavers,
        };
        serde_json::to_writer_pretty(&mut *out, &results)?;
        out.write_all(b"\n")
    }
}

/// Returns the note on the databases whose accounts the edge cannot list.
fn describe_unlisted_accounts() -> String {
    let engines = writ_model::engine::DatabaseEngine::ALL.map(|it| it.properties());
    let labels: Vec<&str> =
        engines.iter().filter(|it| !it.lists_accounts).map(|it| it.label).collect();
    format!("database accounts were not tested for {}", labels.join(" or "))
}

/// Adds `gap` with the first few of `names`, if there are any.
fn add_gap_with_names(gaps: &mut Vec<String>, gap: &str, names: Option<&BTreeSet<String>>) {
    if let Some(names) = names
        && !names.is_empty()
    {
        gaps.push(format!("{gap} ({})", join_first_few(names)));
    }
}
