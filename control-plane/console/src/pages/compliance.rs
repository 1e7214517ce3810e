//! The controls of a compliance framework, with the test results of a freshly exported evidence pack.

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Query;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Form};
use maud::{Markup, html};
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
    fn pack_options(&self, now: i64) -> PageResult<(Framework, PackOptions)> {
        let chosen_framework = FRAMEWORKS
            .into_iter()
            .find(|(name, _)| self.framework.is_empty() || *name == self.framework);
        let (name, framework) = chosen_framework.ok_or_else(|| {
            PageError::invalid("the framework must be soc2, fedramp or nist-800-53")
        })?;

        let from = if self.from.is_empty() {
            Moment::from_micros(now - DEFAULT_PERIOD).start_of_day()
        } else {
            Moment::from_micros(parse_time(&self.from)?).start_of_day()
        };

        // The form names the last day of the period, which may not be over.
        let mut to = None;
        if !self.to.is_empty() {
            let last_day = Moment::from_micros(parse_time(&self.to)?).start_of_day();
            let end = last_day.plus_micros(time::DAY);
            if end.micros() <= now {
                to = Some(end);
            }
        }

        if from.micros() >= to.map_or(now, Moment::micros) {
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

pub(crate) async fn show_compliance(
    Extension(user): CurrentUser,
    Query(query): Query<ComplianceQuery>,
) -> PageResult {
    let (framework, options) = query.pack_options(user.now())?;
    // An export with other options is dropped here, so that starting the next one stops it.
    let reusable_export = current_export(&user).await?.filter(|export| export.options == options);
    let export = match reusable_export {
        Some(export) => export,
        None => EvidenceExport::start(&user, options.clone()).await?,
    };

    // If the export takes longer than this wait, the page shows its progress and reloads.
    let mut outcome_receiver = export.outcome.clone();
    let _ = tokio::time::timeout(EXPORT_WAIT, outcome_receiver.wait_for(Option::is_some)).await;
    let outcome = outcome_receiver.borrow().clone();

    let again = html! { form method="post" action=(page_url(&options, options.framework)) { (user.csrf_field()) button { "Run again" } } };
    let results = match &outcome {
        None => {
            html! { .card.empty { p { strong { "Testing the controls…" } } progress aria-label="Testing the controls" {} p.muted { "Writ reads and verifies every audit record of the period." } } }
        }
        Some(Err(problem)) => html! {
            .card.stack {
                p.notice.bad role="alert" { strong { "The tests could not run. " } (Message(problem)) }
                p.hint { "For a long period, run " code { "writ evidence export" } " on a machine of your own." }
                (again)
            }
        },
        Some(Ok(pack)) => {
            html! { (render_conclusion(&user.csrf_field(), &export, pack, &again)) (render_controls(framework, pack)) }
        }
    };

    let tabs = FRAMEWORKS.map(|(name, tab_framework)| {
        let title = tab_framework.controls().title.clone();
        (title, page_url(&options, name), tab_framework == framework)
    });
    let content = html! {
        (view::heading("Compliance", "Your controls, tested against the audit log. This is evidence for an audit, not an auditor's opinion."))
        (view::tabs("Frameworks", &tabs))
        form.filters action="/compliance" {
            input type="hidden" name="framework" value=(options.framework);
            (input("First day (UTC)", "date", "from", &options.from.short()))
            (input("Last day (UTC, optional)", "date", "to", &format_period_last_day(&options)))
            (input("Dormant after (days)", "number", "dormant_days", &options.dormant_days.to_string()))
            (input("Disable leavers within (hours)", "number", "leaver_hours", &options.leaver_hours.to_string()))
            (input("Access review every (days)", "number", "review_days", &options.review_days.to_string()))
            (input("Close alerts within (days)", "number", "alert_days", &options.alert_days.to_string()))
            button { "Apply" }
        }
        (live_region("results", &results))
    };
    let refresh_seconds = if outcome.is_none() { Some(1) } else { None };
    Ok(Page::new("Compliance", content).with_refresh(refresh_seconds))
}

pub(crate) async fn restart_export(
    Extension(user): CurrentUser,
    Query(query): Query<ComplianceQuery>,
) -> PageResult<Response> {
    let (_, options) = query.pack_options(user.now())?;
    user.session.export.lock().take();
    Ok(redirect(&user.console, &page_url(&options, options.framework)))
}

fn render_conclusion(
    csrf_field: &Markup,
    export: &EvidenceExport,
    pack: &EvidencePack,
    again: &Markup,
) -> Markup {
    let (verdict, reason) =
        pack.summary.conclusion.split_once(". ").unwrap_or((&pack.summary.conclusion, ""));

    html! {
        section.card {
            .toolbar {
                div { h2 { (verdict) } p { (reason) } }
                .buttons {
                    (again)
                    form method="post" action="/compliance/pack" data-download {
                        (csrf_field)
                        input type="hidden" name="export" value=(export.id);
                        button.primary { "Export evidence pack" }
                    }
                }
            }
            @for doubt in &pack.results.mismatches { p.notice.bad { strong { "Do not rely on these results. " } (Message(doubt)) } }
            @if !pack.results.incomplete.is_empty() {
                .notice.warning { strong { "Completeness" } ul { @for gap in &pack.results.incomplete { li { (Message(gap)) } } } }
            }
            p.hint {
                "Tested " (time::render_time(export.started_at.micros())) " on " (pluralize(pack.summary.records, "audit record"))
                ", for the period from " (export.options.from.short()) " to " (export.end.short()) " UTC."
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

fn render_controls(framework: Framework, pack: &EvidencePack) -> Markup {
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

fn render_control(control: &Control, pack: &EvidencePack) -> Markup {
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

fn render_test_result_row(id: &str, outcome: Option<&TestOutcome>) -> Markup {
    let check = CHECKS.iter().find(|check| check.id == id);
    let title = check.map_or(id, |check| check.title);
    let Some(test) = outcome else {
        let advice =
            "This test needs a termination list. Run `writ evidence export` with `--leavers`.";
        return html! { tr { td.wide { (title) small { (Message(advice)) } } td {} td { (badge(Tone::Neutral, "Not tested")) } } };
    };

    let tone = match test.status {
        TestStatus::NoExceptions => Tone::Good,
        TestStatus::ExceptionsNoted => Tone::Bad,
        TestStatus::Inconclusive => Tone::Warning,
        TestStatus::ManualReview if !test.items.is_empty() => Tone::Warning,
        TestStatus::ManualReview | TestStatus::NotTested => Tone::Neutral,
    };

    let more = test.items.len().saturating_sub(test.details.len());
    html! {
        tr {
            td.wide {
                (title)
                @if !test.items.is_empty() {
                    @if let Some(finding) = check.and_then(|it| it.description().finding) { small { (finding) ":" } }
                    ul.items {
                        @for it in &test.details { li { (PrincipalName(&it.user)) ": " (Excerpt(&it.object, 120)) ", " (time::render_time(it.time.micros())) } }
                        @if more > 0 { li { "The evidence pack lists " (format_thousands(more as u64)) " more." } }
                    }
                }
            }
            td.number { (format_thousands(test.cases)) }
            td { (badge(tone, &test.status.describe(test.kind, test.items.len()))) }
        }
    }
}

/// Sends the pack whose results the page showed.
pub(crate) async fn download_pack(
    Extension(user): CurrentUser,
    Form(form): Form<ComplianceQuery>,
) -> PageResult<Response> {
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
    let chunks = futures::stream::try_unfold((pack, 0), async |(pack, offset)| {
        let read = move || {
            let mut chunk = vec![0; CHUNK_BYTES];
            let length = pack.archive.read_at(&mut chunk, offset)?;
            chunk.truncate(length);
            if length == 0 {
                return Ok(None);
            }
            let next_offset = offset + length as u64;
            Ok::<_, std::io::Error>(Some((chunk, (pack, next_offset))))
        };
        tokio::task::spawn_blocking(read).await?
    });
    Ok((headers, Body::from_stream(chunks)).into_response())
}
