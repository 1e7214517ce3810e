//! The controls of a compliance framework, with the test results of a freshly exported evidence pack.

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Query;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use writ_evidence::checks::{CHECKS, TestKind};
use writ_evidence::evidence::TestStatus;
use writ_evidence::framework::Control;
use writ_evidence::options::{
    ALERT_DAYS_DEFAULT, DORMANT_DAYS_DEFAULT, LEAVER_HOURS_DEFAULT, REVIEW_DAYS_DEFAULT,
};
use writ_evidence::{Framework, Moment};
use writ_model::text::format_thousands;

use crate::error::{PageError, PageResult};
use crate::evidence_export::{EvidenceExport, EvidencePack, PackOptions, TestOutcome};
use crate::login::redirect;
use crate::pages::audit::filter::parse_time;
use crate::pages::audit::require_full_audit_access;
use crate::user::{CurrentUser, SignedInUser};
use crate::view::text::{Excerpt, Message, PrincipalName};
use crate::view::{self, Page, Tone, badge, input, live_region, pluralize, query_url, time};

const FRAMEWORKS: [(&str, Framework); 3] = [
    ("soc2", Framework::Soc2),
    ("fedramp", Framework::Fedramp),
    ("nist-800-53", Framework::Nist80053),
];
const DEFAULT_PERIOD: i64 = 30 * time::DAY;
/// The longest that a request waits for an export. The page then updates itself.
const EXPORT_WAIT: Duration = Duration::from_millis(500);
/// The size of one piece of a download, in bytes.
const CHUNK_BYTES: usize = 256 * 1024;

/// The page's parameters, and the fields of its forms.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ComplianceQuery {
    framework: String,
    from: String,
    to: String,
    dormant_days: Option<u32>,
    leaver_hours: Option<u32>,
    review_days: Option<u32>,
    alert_days: Option<u32>,
    /// The id of the export whose results the page showed.
    export: String,
}

impl ComplianceQuery {
    /// Validates the form's values, and returns the framework and the options of its export. `now`
    /// is in microseconds since the Unix epoch.
    fn pack_options(&self, now: i64) -> PageResult<(Framework, PackOptions)> {
        // An empty name selects the first framework.
        let chosen_framework = FRAMEWORKS
            .into_iter()
            .find(|(name, _)| self.framework.is_empty() || *name == self.framework);
        let Some((name, framework)) = chosen_framework else {
            return Err(PageError::invalid("the framework must be soc2, fedramp or nist-800-53"));
        };

        let first_day_micros =
            if self.from.is_empty() { now - DEFAULT_PERIOD } else { parse_time(&self.from)? };
        let from = Moment::from_micros(first_day_micros).start_of_day();

        // The form names the last day of the period. If that day is not over, the end stays open.
        let mut to = None;
        if !self.to.is_empty() {
            let last_day = Moment::from_micros(parse_time(&self.to)?).start_of_day();
            let end_of_last_day = last_day.plus_micros(time::DAY);
            if end_of_last_day.micros() <= now {
                to = Some(end_of_last_day);
            }
        }

        let end_micros = to.map_or(now, Moment::micros);
        if from.micros() >= end_micros {
            return Err(PageError::invalid(
                "The first day must not be in the future or after the last day.",
            ));
        }

        let options = PackOptions {
            framework: name,
            from,
            to,
            dormant_days: self.dormant_days.unwrap_or(DORMANT_DAYS_DEFAULT),
            leaver_hours: self.leaver_hours.unwrap_or(LEAVER_HOURS_DEFAULT),
            review_days: self.review_days.unwrap_or(REVIEW_DAYS_DEFAULT),
            alert_days: self.alert_days.unwrap_or(ALERT_DAYS_DEFAULT),
        };
        Ok((framework, options))
    }
}

fn format_period_last_day(options: &PackOptions) -> String {
    options.to.map(|end| end.plus_micros(-time::DAY).short()).unwrap_or_default()
}

fn page_url(options: &PackOptions, framework: &str) -> String {
    let [dormant, leaver, review, alert] =
        [options.dormant_days, options.leaver_hours, options.review_days, options.alert_days]
            .map(|it| it.to_string());
    query_url(
        "/compliance",
        &[
            ("framework", framework),
            ("from", &options.from.short()),
            ("to", &format_period_last_day(options)),
            ("dormant_days", &dormant),
            ("leaver_hours", &leaver),
            ("review_days", &review),
            ("alert_days", &alert),
        ],
    )
}

/// Returns the session's export. The user's rights are checked again, because they may have changed.
async fn current_export(user: &SignedInUser) -> PageResult<Option<Arc<EvidenceExport>>> {
    require_full_audit_access(&user.lake_session().await?)?;
    Ok(user.session.export.lock().clone())
}

/// Shows the results of the automated tests for a compliance framework, such as SOC 2. They come
/// from an export of the audit log, which runs in the background. The browser session keeps its
/// latest export, and reuses it if the options are the same.
pub(crate) async fn show_compliance(
    Extension(user): CurrentUser,
    Query(query): Query<ComplianceQuery>,
) -> PageResult {
    const REFRESH_SECONDS: u32 = 1;

    // An export stops when its last reference is dropped. `filter` drops this function's reference
    // to an unsuitable one, so that it stops when the new export replaces it in the session.
    let (framework, options) = query.pack_options(user.now())?;
    let reusable_export = current_export(&user).await?.filter(|export| export.options == options);
    let export = match reusable_export {
        Some(export) => export,
        None => EvidenceExport::start(&user, options.clone()).await?,
    };

    // The outcome is `None` while the export runs. After a short wait, the page shows the progress
    // instead, and reloads itself.
    let mut outcome_receiver = export.outcome.clone();
    let _ = tokio::time::timeout(EXPORT_WAIT, outcome_receiver.wait_for(Option::is_some)).await;
    let outcome = outcome_receiver.borrow().clone();
    let refresh_seconds = if outcome.is_none() { Some(REFRESH_SECONDS) } else { None };

    let request = writ_proto::v1::ListAlertsRequest::default();
    let alerts =
        user.console.monitoring_client(&user).list_alerts(request).await?.into_inner().alerts;
    let is_bypassed = alerts.iter().any(|alert| alert.rule == "bypassed-writ");

    let rerun_form = html! {
        form method="post" action=(page_url(&options, options.framework)) {
            (user.csrf_field())
            button { "Run again" }
        }
    };
    let results = match &outcome {
        None => render_progress(),
        Some(Err(problem)) => render_export_failure(problem, &rerun_form),
        Some(Ok(pack)) => html! {
            (render_conclusion(&user.csrf_field(), &export, pack, &rerun_form))
            (render_controls(framework, pack))
        },
    };

    let tabs = FRAMEWORKS.map(|(name, tab_framework)| {
        let title = tab_framework.controls().title.clone();
        let is_current = tab_framework == framework;
        (title, page_url(&options, name), is_current)
    });
    let subtitle = "Your controls, tested against the audit log. \
                    This is evidence for an audit, not an auditor's opinion.";
    let content = html! {
        (view::heading("Compliance", subtitle))
        (view::tabs("Frameworks", &tabs))
        (render_options_form(&options))
        @if is_bypassed {
            p.notice.bad {
                a href="/alerts?rule=bypassed-writ" { "An open alert" }
                " reports a connection that bypassed Writ. The tests below compare whole days, and may not show it yet."
            }
        }
        (live_region("results", &results))
    };
    Ok(Page::new("Compliance", content).with_refresh(refresh_seconds))
}

/// Renders the form that changes the period and the thresholds of the tests.
fn render_options_form(options: &PackOptions) -> Html {
    let number_input =
        |label: &str, name: &str, value: u32| input(label, "number", name, &value.to_string());
    html! {
        form.filters action="/compliance" {
            input type="hidden" name="framework" value=(options.framework);
            (input("First day (UTC)", "date", "from", &options.from.short()))
            (input("Last day (UTC, optional)", "date", "to", &format_period_last_day(options)))
            (number_input("Dormant after (days)", "dormant_days", options.dormant_days))
            (number_input("Disable leavers within (hours)", "leaver_hours", options.leaver_hours))
            (number_input("Access review every (days)", "review_days", options.review_days))
            (number_input("Close alerts within (days)", "alert_days", options.alert_days))
            button { "Apply" }
        }
    }
}

/// Renders the placeholder for the results of an export that is still running.
fn render_progress() -> Html {
    html! {
        .card.empty {
            p { strong { "Testing the controls…" } }
            progress aria-label="Testing the controls" {}
            p.muted { "Writ reads and verifies every audit record of the period." }
        }
    }
}

fn render_export_failure(problem: &str, rerun_form: &Html) -> Html {
    html! {
        .card.stack {
            p.notice.bad role="alert" { strong { "The tests could not run. " } (Message(problem)) }
            p.hint {
                "For a long period, run " code { "writ evidence export" }
                " on a machine of your own."
            }
            (rerun_form)
        }
    }
}

pub(crate) async fn restart_export(
    Extension(user): CurrentUser,
    Query(query): Query<ComplianceQuery>,
) -> PageResult<Response> {
    let (_, options) = query.pack_options(user.now())?;
    user.session.export.lock().take();
    Ok(redirect(&user.console, &page_url(&options, options.framework)))
}

/// Renders the overall result of `pack`, the doubts about its records, and the download button.
fn render_conclusion(
    csrf_field: &Html,
    export: &EvidenceExport,
    pack: &EvidencePack,
    rerun_form: &Html,
) -> Html {
    // The first sentence of the conclusion is its verdict.
    let conclusion = pack.summary.conclusion.as_str();
    let (verdict, reason) = conclusion.split_once(". ").unwrap_or((conclusion, ""));

    html! {
        section.card {
            .toolbar {
                div {
                    h2 { (verdict) }
                    p { (reason) }
                }
                .buttons {
                    (rerun_form)
                    form method="post" action="/compliance/pack" data-download {
                        (csrf_field)
                        input type="hidden" name="export" value=(export.id);
                        button.primary { "Export evidence pack" }
                    }
                }
            }

            // A mismatch means that the records differ from the signed checkpoints.
            @for mismatch in &pack.results.mismatches {
                p.notice.bad { strong { "Do not rely on these results. " } (Message(mismatch)) }
            }
            @if !pack.results.incomplete.is_empty() {
                .notice.warning {
                    strong { "Completeness" }
                    ul {
                        @for gap in &pack.results.incomplete { li { (Message(gap)) } }
                    }
                }
            }

            p.hint {
                "Tested " (time::render_time(export.started_at.micros()))
                " on " (pluralize(pack.summary.records, "audit record"))
                ", for the period from " (export.options.from.short())
                " to " (export.end.short()) " UTC."
            }
        }
    }
}

/// Returns the state of a control from the results of its tests. `None` is a test that did not run.
///
/// A control is green only if every test that can pass or fail had data and passed.
pub fn control_status_from_tests(tests: &[Option<&TestOutcome>]) -> (Tone, &'static str) {
    let any = |status| tests.iter().flatten().any(|test| test.status == status);
    let lacks_data = tests.iter().any(|test| {
        test.is_none_or(|it| it.status == TestStatus::NotTested && it.kind != TestKind::Review)
    });
    let needs_review = tests
        .iter()
        .flatten()
        .any(|test| test.status == TestStatus::ManualReview && !test.items.is_empty());
    match () {
        () if any(TestStatus::ExceptionsNoted) => (Tone::Bad, "Exceptions noted"),
        () if any(TestStatus::Inconclusive) => (Tone::Warning, "Inconclusive"),
        () if needs_review => (Tone::Warning, "Needs review"),
        () if !any(TestStatus::NoExceptions) => (Tone::Neutral, "Not tested"),
        () if lacks_data => (Tone::Neutral, "Partly tested"),
        () => (Tone::Good, "No exceptions noted"),
    }
}

fn render_controls(framework: Framework, pack: &EvidencePack) -> Html {
    let catalog = framework.controls();
    let elsewhere = html! {
        @for it in &catalog.not_shown { tr { th scope="row" { (it.id) } td.wide { (it.reason) } td.wide { (it.other_system) } } }
    };
    html! {
        section.card.list aria-label="Controls" { @for it in &catalog.covered { (render_control(it, pack)) } }
        details.card {
            summary { (pluralize(catalog.not_shown.len() as u64, "control")) " need evidence from other systems" }
            (view::table("Controls outside Writ", &["Control", "Subject", "Evidence"], &elsewhere))
        }
    }
}

fn render_control(control: &Control, pack: &EvidencePack) -> Html {
    let tests: Vec<_> =
        control.tests.iter().map(|id| pack.results.tests.iter().find(|it| it.id == *id)).collect();
    let (tone, state) = control_status_from_tests(&tests);
    let rows = html! { @for (id, outcome) in control.tests.iter().zip(tests) { (render_test_result_row(id, outcome)) } };
    html! {
        details.control {
            summary { strong { (control.id) } span { (control.question) } (badge(tone, state)) }
            (view::table(&format!("Tests of {}", control.id), &["Test", "#Population", "Result"], &rows))
            @if !control.limit.is_empty() { p.hint { "Limit: " (control.limit) "." } }
        }
    }
}

/// Renders the table row of the test `id`. `outcome` is `None` if the pack has no result for it.
fn render_test_result_row(id: &str, outcome: Option<&TestOutcome>) -> Html {
    let check = CHECKS.iter().find(|check| check.id == id);
    let title = check.map_or(id, |check| check.title);
    let Some(test) = outcome else {
        let advice =
            "This test needs a termination list. Run `writ evidence export` with `--leavers`.";
        return html! {
            tr {
                td.wide { (title) small { (Message(advice)) } }
                td {}
                td { (badge(Tone::Neutral, "Not tested")) }
            }
        };
    };

    let has_findings = !test.items.is_empty();
    let tone = match test.status {
        TestStatus::NoExceptions => Tone::Good,
        TestStatus::ExceptionsNoted => Tone::Bad,
        TestStatus::Inconclusive => Tone::Warning,
        // A manual review needs attention only if there is something to review.
        TestStatus::ManualReview if has_findings => Tone::Warning,
        TestStatus::ManualReview | TestStatus::NotTested => Tone::Neutral,
    };
    let status_label = test.status.describe(test.kind, test.items.len());

    html! {
        tr {
            td.wide {
                (title)
                @if has_findings {
                    @if let Some(finding) = check.and_then(|check| check.description().finding) {
                        small { (finding) ":" }
                    }
                    (render_findings(test))
                }
            }
            td.number { (format_thousands(test.cases)) }
            td { (badge(tone, &status_label)) }
        }
    }
}

/// Renders the first items that `test` has found, and the number of further ones.
fn render_findings(test: &TestOutcome) -> Html {
    const OBJECT_CHARS_MAX: usize = 120;

    let omitted = test.items.len().saturating_sub(test.details.len());
    html! {
        ul.items {
            @for item in &test.details {
                li {
                    (PrincipalName(&item.user)) ": " (Excerpt(&item.object, OBJECT_CHARS_MAX))
                    ", " (time::render_time(item.time.micros()))
                }
            }
            @if omitted > 0 {
                li { "The evidence pack lists " (format_thousands(omitted as u64)) " more." }
            }
        }
    }
}

/// Sends the pack whose results the page showed.
pub(crate) async fn download_pack(
    Extension(user): CurrentUser,
    Form(form): Form<ComplianceQuery>,
) -> PageResult<Response> {
    // The session's export may have expired, or have been replaced since the page was shown.
    let export = current_export(&user).await?.filter(|export| export.id == form.export);
    let outcome = export.and_then(|export| export.outcome.borrow().clone());
    let Some(Ok(pack)) = outcome else {
        return Err(PageError::not_found(
            "These results are no longer kept. Open the Compliance page to run the tests again.",
        ));
    };

    let headers = [
        (header::CONTENT_TYPE, "application/x-tar".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{}.tar\"", pack.name)),
    ];
    let reader = ArchiveReader { pack, offset: 0 };
    let chunks = futures::stream::try_unfold(reader, ArchiveReader::next_chunk);
    Ok((headers, Body::from_stream(chunks)).into_response())
}

/// The position of one download in the archive of a pack.
struct ArchiveReader {
    pack: Arc<EvidencePack>,
    offset: u64,
}

impl ArchiveReader {
    /// Returns the next chunk and the reader for the rest, or `None` at the end of the archive.
    async fn next_chunk(self) -> std::io::Result<Option<(Vec<u8>, Self)>> {
        tokio::task::spawn_blocking(move || self.read_chunk()).await?
    }

    /// Does the blocking work of [`Self::next_chunk`].
    fn read_chunk(mut self) -> std::io::Result<Option<(Vec<u8>, Self)>> {
        let mut chunk = vec![0; CHUNK_BYTES];
        let length = self.pack.archive.read_at(&mut chunk, self.offset)?;
        if length == 0 {
            return Ok(None);
        }

        chunk.truncate(length);
        self.offset += length as u64;
        Ok(Some((chunk, self)))
    }
}
