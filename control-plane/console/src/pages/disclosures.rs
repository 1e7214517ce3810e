//! The two searches in the disclosure index. Both are POST requests, so a value is never part of an address.

use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use writ_audit::questions::period_condition;
use writ_lake_client::disclosures::{
    DisclosingStatement, SearchRange, StatementList, describe_coverage, describe_possible,
};
use writ_model::text::format_thousands;
use writ_proto::v1;

use crate::error::{PageError, PageResult};
use crate::pages::audit::sql_excerpt;
use crate::user::{CurrentUser, SignedInUser};
use crate::view::text::{self, Untrusted};
use crate::view::{self, Page, Tone, badge, input, pluralize, time};

/// The most statements in each list.
const LISTED_STATEMENTS_MAX: usize = 100;
/// The path and the label of each question.
const QUESTIONS: [(&str, &str); 2] = [
    ("/disclosures", "Who saw this person's data?"),
    ("/disclosures/exposure", "What did this account see?"),
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SearchForm {
    /// One value on each line.
    values: String,
    principal: String,
    since: String,
    reason: String,
}

fn render_page(form: &SearchForm, user: &SignedInUser, path: &str, results: &Html) -> Page {
    let tabs = QUESTIONS.map(|(tab, label)| (label.to_owned(), tab.to_owned(), tab == path));
    let content = html! {
        (view::heading("Disclosures", "Whose data was seen unmasked, and by whom."))
        (view::tabs("Questions", &tabs))
        form.filters method="post" action=(path) role="search" {
            (user.csrf_field())
            @if path == QUESTIONS[0].0 {
                .field.wide {
                    label for="values" { "E-mail address, national ID or card number; one on each line" }
                    textarea #values name="values" rows="2" required autocomplete="off" spellcheck="false" { (form.values) }
                }
            } @else { (input("Person, agent or service", "text", "principal", &form.principal)) }
            (input("Since (UTC)", "date", "since", &form.since))
            (input("Reason or ticket", "text", "reason", &form.reason))
            button.primary { "Search" }
        }
        (results)
    };
    Page::new("Disclosures", content)
}

fn render_introduction() -> Html {
    html! { p.hint { "Only auditors can search. Each search is logged with your name and your reason, but without the values." } }
}

pub(crate) async fn show_value_form(Extension(user): CurrentUser) -> Page {
    render_page(&SearchForm::default(), &user, QUESTIONS[0].0, &render_introduction())
}

pub(crate) async fn show_principal_form(Extension(user): CurrentUser) -> Page {
    render_page(&SearchForm::default(), &user, QUESTIONS[1].0, &render_introduction())
}

pub(crate) async fn search_values(
    Extension(user): CurrentUser,
    Form(form): Form<SearchForm>,
) -> Page {
    let results = render_disclosed(&form, &user).await;
    render_outcome(&form, &user, QUESTIONS[0].0, results)
}

pub(crate) async fn search_principal(
    Extension(user): CurrentUser,
    Form(form): Form<SearchForm>,
) -> Page {
    let results = render_exposure(&form, &user).await;
    render_outcome(&form, &user, QUESTIONS[1].0, results)
}

/// Shows a refusal under the form, so that its fields are kept.
fn render_outcome(
    form: &SearchForm,
    user: &SignedInUser,
    path: &str,
    results: PageResult<Html>,
) -> Page {
    match results {
        Ok(results) => render_page(form, user, path, &results),
        Err(error) => {
            Page { status: error.status, ..render_page(form, user, path, &error.render_notice()) }
        }
    }
}

/// Has the control plane record a search.
async fn start_search(
    form: &SearchForm,
    user: &SignedInUser,
    request: v1::DisclosureSearchRequest,
) -> PageResult<(v1::DisclosureSearchReply, SearchRange)> {
    let period = period_condition(Some(form.since.as_str()).filter(|it| !it.is_empty()), None);
    let period = period.map_err(|error| PageError::invalid(error.to_string()))?;
    let request = v1::DisclosureSearchRequest { reason: form.reason.clone(), ..request };
    let reply =
        user.console.monitoring_client(user).start_disclosure_search(request).await?.into_inner();
    Ok((reply, SearchRange { period, limit: LISTED_STATEMENTS_MAX }))
}

/// Searches the audit log for the SQL statements whose results contained one of the sensitive
/// values in the form. Renders those that certainly did, and those that may have.
async fn render_disclosed(form: &SearchForm, user: &SignedInUser) -> PageResult<Html> {
    // The lake (the audit log's server) indexes returned values by their digests. The control plane
    // computes the digests for each environment, and records the search itself.
    let lines = form.values.lines().map(str::trim);
    let values = lines.filter(|line| !line.is_empty()).map(str::to_owned).collect();
    let request = v1::DisclosureSearchRequest { values, ..Default::default() };
    let (reply, range) = start_search(form, user, request).await?;
    let digests =
        reply.environments.into_iter().map(|entry| (entry.environment, entry.digests)).collect();

    // The lake is searched by digest. The empty list of tags means that every tag counts.
    let mut lake = user.lake_session().await?;
    let report = lake
        .with_reader(|reader| {
            Box::pin(async move { reader.find_disclosed(&digests, &[], &range).await })
        })
        .await?;

    Ok(html! {
        (view::render_record_scope_notice(lake.readable_record_scope()))
        section.card #certain {
            h2 { "Certain: " (pluralize(report.certain.total, "statement")) }
            @if report.certain.total == 0 {
                p.muted { "No indexed result had one of these values." }
            }
            (render_statements("Certain disclosures", &report.certain))
        }
        section.card #possible {
            h2 { "Possible: " (pluralize(report.possible.total, "statement")) }
            p.muted {
                "Writ could not tell which values these statements returned. "
                "Each may have returned any row."
            }
            (render_statements("Possible disclosures", &report.possible))
        }
        (render_caveats(&report.caveats, reply.settings))
    })
}

/// Finds and renders the sensitive data that the form's principal has seen unmasked.
async fn render_exposure(form: &SearchForm, user: &SignedInUser) -> PageResult<Html> {
    // A name without a prefix, such as `agent:`, is the name of a user.
    let principal = match form.principal.trim() {
        "" => return Err(PageError::invalid("Enter a name, such as `dana` or `agent:copilot`.")),
        name if name.contains(':') => name.to_owned(),
        name => format!("user:{name}"),
    };

    // The control plane records the search before the lake runs it.
    let request =
        v1::DisclosureSearchRequest { principal: principal.clone(), ..Default::default() };
    let (reply, range) = start_search(form, user, request).await?;

    let mut lake = user.lake_session().await?;
    let report = lake
        .with_reader(|reader| {
            Box::pin(async move { reader.find_exposure(&principal, &range).await })
        })
        .await?;

    let titles = ["Data", "Environment", "#People", "#Statements", "Possibly all rows"];
    let rows = html! {
        @for exposure in &report.tags {
            tr {
                td { (view::chips([&exposure.tag])) }
                td { (Untrusted(&exposure.environment)) }
                td.number { (format_thousands(exposure.distinct_values)) }
                td.number { (format_thousands(exposure.statements)) }
                td {
                    @if exposure.possible_statements == 0 {
                        "No"
                    } @else {
                        (badge(Tone::Warning, "Yes"))
                        " in " (pluralize(exposure.possible_statements, "statement"))
                    }
                }
            }
        }
    };

    Ok(html! {
        (view::render_record_scope_notice(lake.readable_record_scope()))
        section.card #exposure {
            h2 { "People whose data was seen" }
            @if report.tags.is_empty() {
                p.muted {
                    "The index has no value that this account, or an agent acting for it, "
                    "saw unmasked."
                }
            } @else {
                (view::table("Exposure by tag", &titles, &rows))
                p.hint {
                    "People are counted as different values. "
                    "Agents that acted for the account are included."
                }
            }
        }
        @if !report.tags.is_empty() {
            section.card {
                h2 { (pluralize(report.statements.total, "statement")) }
                (render_statements("Statements", &report.statements))
            }
        }
        (render_caveats(&report.caveats, reply.settings))
    })
}

fn render_caveats(caveats: &[String], settings: Option<v1::DisclosureSettings>) -> Html {
    let v1::DisclosureSettings { tags, services } = settings.unwrap_or_default();
    html! {
        @for caveat in caveats { p.notice.warning { (caveat) } }
        p.hint { (Untrusted(&describe_coverage(&tags, &services))) }
    }
}

fn render_statements(name: &str, list: &StatementList) -> Html {
    let rows = html! { @for it in &list.statements { (render_statement(it)) } };
    html! {
        @if !list.statements.is_empty() { (view::table(name, &["Time", "Who", "Statement", "Access", "#Values"], &rows)) }
        @if list.total > list.statements.len() as u64 {
            p.hint { (text::Message(&format!("These are the newest {}. `writ audit` lists up to 10,000 with `--limit`.", list.statements.len()))) }
        }
    }
}

fn render_statement(it: &DisclosingStatement) -> Html {
    html! {
        tr {
            td { (time::render_time(it.time_micros)) }
            td.name { (text::render_actor(&it.principal, &it.on_behalf_of)) }
            td.wide {
                @if let Some(index) = it.lake_index { a href={ "/audit/statements/" (index) } { (sql_excerpt(&it.sql)) } }
                small { (Untrusted(&it.environment)) "/" (Untrusted(&it.database)) ": " (Untrusted(&it.columns.join(", "))) }
                @for why in &it.why { small { "Why: " (text::Excerpt(why, 200)) } }
            }
            td { (view::chips(&it.access)) }
            td.number {
                @if it.value_count > 0 { (format_thousands(it.value_count)) " " }
                @for reason in &it.possible { (badge(Tone::Warning, describe_possible(reason))) " " }
            }
        }
    }
}
