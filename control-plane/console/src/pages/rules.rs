//! The Rules page: what each rule says and how often it decides, the templates, and the holds that only cause fatigue.

use std::collections::{BTreeMap, BTreeSet};

use axum::Extension;
use axum::extract::Query;
use maud::{Html, html};
use serde::Deserialize;
use writ_engines::TemplateSyntax;
use writ_model::digest::DigestBuilder;
use writ_model::text::format_thousands;
use writ_proto::v1::{self, ApprovalStatus};

use crate::database_ref::engine_of;
use crate::error::PageResult;
use crate::lake::{LakeRow, LakeSession, sql_timestamp};
use crate::user::CurrentUser;
use crate::view::text::{Message, Untrusted, code_block, sql_block};
use crate::view::{self, Page, Tone, badge, pluralize, query_url, time};

/// The lowest row limit that a suggested template gets.
const SUGGESTED_ROWS_MIN: u64 = 100;
/// The number of bytes of a digest in the name of a suggested template.
const NAME_DIGEST_BYTES: usize = 3;
const PERIOD_DAYS: i64 = 30;

/// The most recent requests that the page draws from.
const REQUESTS_MAX: usize = 5_000;

/// The number of approvals, without a denial, from which a rule or a statement counts as routine.
const ROUTINE_APPROVALS_MIN: usize = 3;

/// A median time to decide below which approvers can hardly have read the requests.
const PLAUSIBLE_REVIEW_TIME_MIN: i64 = 15 * time::SECOND;

const SUGGESTIONS_MAX: usize = 5;

/// Each effect of a rule, with its label.
const EFFECTS: [(&str, &str); 3] =
    [("hold", "Holds"), ("forbid", "Forbids"), ("permit", "Permits")];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct RulesQuery {
    search: String,
    effect: String,
}

impl RulesQuery {
    fn matches(&self, rule: &v1::Rule) -> bool {
        let text =
            format!("{} {} {} {}", rule.id, rule.file, rule.description, rule.text).to_lowercase();
        let has_effect = self.effect.is_empty() || self.effect == rule.effect;
        has_effect && self.search.to_lowercase().split_whitespace().all(|word| text.contains(word))
    }
}

/// The use of one rule.
#[derive(Default)]
struct RuleUsage {
    hits: u64,
    denied: usize,
    approved: usize,
    waiting: usize,
    /// The time from each decided request to its decision, in microseconds.
    waits_us: Vec<i64>,
}

impl RuleUsage {
    fn add_request(&mut self, request: &LakeRow) {
        let granted_at = request.time("granted_at");
        let is_denied = request.text("status") == "denied";
        self.approved += usize::from(granted_at.is_some());
        self.waiting += usize::from(request.text("status") == "pending");
        self.denied += usize::from(is_denied);
        let denied_at = if is_denied { request.time("last_event_at") } else { None };
        let decided_at = granted_at.or(denied_at);
        self.waits_us.extend(
            decided_at.zip(request.time("time")).map(|(decided, requested)| decided - requested),
        );
    }

    fn median_wait(&self) -> Option<i64> {
        let mut waits = self.waits_us.clone();
        waits.sort_unstable();
        waits.get(waits.len() / 2).copied()
    }

    fn is_always_approved(&self) -> bool {
        self.approved >= ROUTINE_APPROVALS_MIN && self.denied == 0
    }
}

/// Shows the rules in force with their recent use, the templates, and suggestions for new ones.
pub(crate) async fn show_rules(
    Extension(user): CurrentUser,
    Query(query): Query<RulesQuery>,
) -> PageResult {
    let mut rules = user.control_plane_client().list_rules(v1::Empty {}).await?.into_inner().rules;

    let since = sql_timestamp(user.now() - PERIOD_DAYS * time::DAY);
    let mut lake = user.lake_session().await?;
    let (hits, requests) = load_hits_and_requests(&mut lake, &since).await?;
    let usage = usage_by_rule(&rules, &hits, &requests);

    // Suggesting templates needs the requests' SQL. The lake (the audit log's server) hides other
    // people's SQL from approvers, so the requests are read from the control plane.
    let request = v1::ListApprovalsRequest { all: true, recent: 0 };
    let approvals =
        user.control_plane_client().list_approvals(request).await?.into_inner().approvals;
    let databases = user.environments().await?.databases;

    let reads_all_records = lake.readable_record_scope().is_none();
    let since_iso = time::format_iso(user.now() - PERIOD_DAYS * time::DAY);
    rules.retain(|rule| query.matches(rule));
    let rule_count = rules.len() as u64;
    let table = render_rule_table(rules, &usage, &since_iso, reads_all_records);

    let description = format!(
        "The policy in force, and how often each rule decided in the last {PERIOD_DAYS} days."
    );
    let content = html! {
        (view::heading("Rules", &description))
        p { a.button href="/rules/access" { "Declare what a service or a group sees and owns" } }
        (view::render_record_scope_notice(lake.readable_record_scope()))
        @for (runs, template) in suggest_templates(&approvals, &databases) {
            (render_suggestion(runs, &template))
        }
        (render_templates(&approvals))
        section.card {
            h2 { (pluralize(rule_count, "rule")) }
            form.filters role="search" data-submit-on-change {
                (view::input("Name, group, action or text", "search", "search", &query.search))
                (view::select("Effect", "effect", &query.effect, [("", "All")].into_iter().chain(EFFECTS)))
                button { "Search" }
            }
            (table)
            @if requests.len() == REQUESTS_MAX {
                p.hint {
                    "Approval figures cover the newest "
                    (format_thousands(REQUESTS_MAX as u64)) " requests."
                }
            }
        }
    };
    Ok(Page::new("Rules", content))
}

/// Returns the number of statements for each list of deciding rules, and the newest approval
/// requests. Both start at the SQL timestamp `since`.
async fn load_hits_and_requests(
    lake: &mut LakeSession,
    since: &str,
) -> PageResult<(Vec<LakeRow>, Vec<LakeRow>)> {
    let hits_query = format!(
        "SELECT rules, count(*) AS n FROM statements WHERE time >= {since} AND effect <> 'dry_run' GROUP BY rules"
    );
    let requests_query = format!(
        "SELECT rules, time, status, granted_at, last_event_at, session_id FROM approvals \
         WHERE time >= {since} ORDER BY time DESC LIMIT {REQUESTS_MAX}"
    );
    let hits = lake.query_rows(hits_query).await?;
    let requests = lake.query_rows(requests_query).await?;
    Ok((hits, requests))
}

/// Renders the table of `rules`, with their use since the time `since`.
fn render_rule_table(
    mut rules: Vec<v1::Rule>,
    usage: &BTreeMap<&str, RuleUsage>,
    since: &str,
    reads_all_records: bool,
) -> Html {
    // Hold rules come first, then the other rules that are counted, each with the most hits first.
    let unused = RuleUsage::default();
    let usage_of = |rule: &v1::Rule| usage.get(rule.id.as_str()).unwrap_or(&unused);
    rules.sort_by_key(|rule| {
        (rule.effect != "hold", !rule.is_recorded, std::cmp::Reverse(usage_of(rule).hits))
    });

    let titles = ["Rule", "Effect", "#Hits", "#Approved", "#Median wait", "Finding"];
    let rows = html! {
        @for rule in &rules { (render_rule_row(rule, usage_of(rule), since, reads_all_records)) }
    };
    view::table("Rules", &titles, &rows)
}

/// Adds up how often each policy rule was used, by rule ID. Both inputs are rows from the audit
/// log, whose column `rules` lists the deciding rules with commas. Each row of `hits` counts `n`
/// statements, and each row of `requests` is one approval request.
fn usage_by_rule<'r>(
    rules: &[v1::Rule],
    hits: &'r [LakeRow],
    requests: &'r [LakeRow],
) -> BTreeMap<&'r str, RuleUsage> {
    let mut usage: BTreeMap<&str, RuleUsage> = BTreeMap::new();
    for row in hits {
        for rule in row.text("rules").split(',') {
            usage.entry(rule).or_default().hits += row.number("n");
        }
    }

    // A request for a statement lists all rules that decided it, but only a hold rule asks for an
    // approval, so only those count. A request without a statement, such as one for access, has the
    // session `all` and counts for all its rules.
    let hold_rules: BTreeSet<&str> =
        rules.iter().filter(|rule| rule.effect == "hold").map(|rule| rule.id.as_str()).collect();
    for request in requests {
        let is_for_access = request.text("session_id") == "all";
        for rule in request.text("rules").split(',') {
            if is_for_access || hold_rules.contains(rule) {
                let rule_usage = usage.entry(rule).or_default();
                rule_usage.add_request(request);
                // A request for access has no statement that would count as a hit.
                if is_for_access {
                    rule_usage.hits += 1;
                }
            }
        }
    }
    usage
}

/// Renders the file of a suggested template, for a statement that was approved `runs` times.
fn render_suggestion(runs: usize, template: &str) -> Html {
    html! {
        section.card.suggestion {
            h2 {
                "This statement was approved " (pluralize(runs as u64, "time")) " and never denied"
            }
            p.muted {
                "Save this template, check its name, limits and groups, and run "
                code { "writ templates propose FILE" } ". Once approved, it runs without a hold."
            }
            (code_block(template))
        }
    }
}

/// Renders a rule with its use since the time `since`. `is_complete` is false if the user may read
/// only some records, so that a rule may have hits elsewhere.
fn render_rule_row(rule: &v1::Rule, usage: &RuleUsage, since: &str, is_complete: bool) -> Html {
    let effect =
        EFFECTS.iter().find(|(name, _)| *name == rule.effect).map_or("", |(_, label)| label);
    let hits_url = query_url("/audit", &[("rule", &rule.id), ("from", since)]);
    let decided = usage.approved + usage.denied;
    let median_wait = usage.median_wait();

    html! {
        tr {
            td.rule {
                details {
                    summary {
                        code { (Untrusted(&rule.id)) }
                        @if !rule.description.is_empty() { small { (Message(&rule.description)) } }
                    }
                    (code_block(&rule.text))
                    p.hint { "In " (Untrusted(&rule.file)) }
                }
            }
            td { (effect) }
            td.number { @if rule.is_recorded { (view::count_link(usage.hits, &hits_url)) } }
            td.number {
                @if decided > 0 {
                    (usage.approved * 100 / decided) "% of " (format_thousands(decided as u64))
                }
            }
            td.number { @if let Some(wait) = median_wait { (time::format_duration(wait)) } }
            td { (render_rule_finding(rule, usage, is_complete)) }
        }
    }
}

/// Renders the first finding that applies to a rule's use. `is_complete` is false if the user may
/// read only some records.
fn render_rule_finding(rule: &v1::Rule, usage: &RuleUsage, is_complete: bool) -> Html {
    let decided = usage.approved + usage.denied;
    let is_decided_hastily =
        usage.median_wait().is_none_or(|wait| wait < PLAUSIBLE_REVIEW_TIME_MIN);
    html! {
        @if !rule.is_recorded {
            span.muted title="Audit records do not name this kind of rule." { "Not counted" }
        } @else if usage.waiting > 0 {
            (badge(Tone::Warning, &format!("{} waiting", usage.waiting)))
        } @else if usage.is_always_approved() && is_decided_hastily {
            (badge(Tone::Warning, "Always approved within seconds"))
        } @else if usage.is_always_approved() {
            (badge(Tone::Info, "Always approved"))
        } @else if usage.hits == 0 && decided == 0 {
            @let label = if is_complete { "Never matched" } else { "No match in your records" };
            (badge(Tone::Neutral, label))
        }
    }
}

/// Renders the approved templates that have not ended.
fn render_templates(approvals: &[v1::Approval]) -> Html {
    // A template is in force for as long as its approval request is granted.
    let mut templates = Vec::new();
    for approval in approvals {
        if approval.status() == ApprovalStatus::Granted
            && let Some(request) = &approval.request
            && let Some(template) = &request.template
        {
            templates.push((approval, request, template));
        }
    }

    let titles = ["Template", "Database", "May use it", "Limits", "Ends"];
    let rows = html! {
        @for (approval, request, template) in &templates {
            tr {
                td.rule {
                    details {
                        summary {
                            code { (Untrusted(&template.name)) }
                            small { (Untrusted(&template.description)) }
                        }
                        (sql_block(&request.statement_text))
                        p.hint { a href={ "/approvals/" (approval.id) } { "Approval request" } }
                    }
                }
                td { (Untrusted(&request.database)) small { (Untrusted(&request.environment)) } }
                td.name { (view::chips(template.groups.iter().chain(&template.principals))) }
                td {
                    (pluralize(template.rows_max, "row"))
                    small { (pluralize(template.runs_per_hour.into(), "run")) " per hour" }
                }
                td { (time::render_time(approval.expires_at_micros)) }
            }
        }
    };

    html! {
        section.card {
            h2 { (pluralize(templates.len() as u64, "template")) }
            @if templates.is_empty() {
                p.muted {
                    "A template is a statement that was approved once, and then runs without "
                    "a hold. Propose one with " code { "writ templates propose" } "."
                }
            } @else {
                (view::table("Templates", &titles, &rows))
            }
        }
    }
}

/// Suggests templates for the statements that keep being approved by hand. A template is a
/// statement with parameters that is approved once for all later runs.
///
/// Returns the number of approved runs and the template's YAML file for each suggestion.
fn suggest_templates(
    approvals: &[v1::Approval],
    databases: &[v1::Database],
) -> Vec<(usize, String)> {
    // Group the requests by database and by `syntax.key`, which ignores a statement's values. One
    // template could cover each group.
    let mut runs_by_key = BTreeMap::<_, Vec<&v1::ApprovalRequest>>::new();
    let mut excluded_keys = BTreeSet::new();
    for approval in approvals {
        let Some(request) = &approval.request else { continue };
        // A long statement is cut off in the list of approvals, so no template can be derived from
        // it.
        if request.statement_text.ends_with('…') {
            continue;
        }
        let Some(syntax) = template_syntax(request, databases) else { continue };
        let Some(statement_key) = syntax.key(&request.statement_text) else { continue };
        let key = (&request.environment, &request.database, statement_key);

        let is_template = request.template.is_some();
        match approval.status() {
            ApprovalStatus::Used if !is_template => {
                runs_by_key.entry(key).or_default().push(request);
            }
            // A statement that was denied even once is not routine.
            ApprovalStatus::Denied => {
                excluded_keys.insert(key);
            }
            // A template for the statement is already proposed or in force.
            ApprovalStatus::Pending | ApprovalStatus::Granted if is_template => {
                excluded_keys.insert(key);
            }
            _ => {}
        }
    }

    let mut suggestions = Vec::new();
    for (key, requests) in &runs_by_key {
        let is_routine = requests.len() >= ROUTINE_APPROVALS_MIN && !excluded_keys.contains(key);
        if is_routine && let Some(file) = generate_template_file(requests, databases) {
            suggestions.push((requests.len(), file));
        }
    }

    // Only the statements with the most runs are suggested.
    suggestions.sort_by_key(|(runs, _)| std::cmp::Reverse(*runs));
    suggestions.truncate(SUGGESTIONS_MAX);
    suggestions
}

/// Returns the syntax of templates in a request's database, or `None` if that is gone or can have none.
fn template_syntax(
    request: &v1::ApprovalRequest,
    databases: &[v1::Database],
) -> Option<&'static dyn TemplateSyntax> {
    let database = databases
        .iter()
        .find(|it| it.environment == request.environment && it.name == request.database)?;
    writ_engines::support_for(engine_of(database).ok()?).template_syntax()
}

/// Returns the YAML file of a template that covers all of `requests`, or `None` if there is none.
fn generate_template_file(
    requests: &[&v1::ApprovalRequest],
    databases: &[v1::Database],
) -> Option<String> {
    let first = requests.first()?;
    let syntax = template_syntax(first, databases)?;
    let texts: Vec<&str> = requests.iter().map(|request| request.statement_text.as_str()).collect();
    let (template_sql, parameter_names) = syntax.suggest(&texts)?;

    // A template replaces the one with its name, so each suggestion needs a name of its own.
    let digest = DigestBuilder::new("writ template name v1")
        .field(&first.database)
        .field(&template_sql)
        .finish();
    let kind = first.kinds.first()?;
    let name = format!("{kind}_{}", hex::encode(&digest[..NAME_DIGEST_BYTES]));

    // The row limit is twice the largest count so far. A measured count overrides an estimate.
    let row_counts = requests.iter().filter_map(|request| {
        let estimate = request.rows_estimate.map(|rows| rows as u64);
        request.measured_rows().or(estimate)
    });
    let most_rows = row_counts.max().unwrap_or(0);
    let rows_max = most_rows.saturating_mul(2).max(SUGGESTED_ROWS_MIN);
    let limits =
        format!("max_rows: {rows_max}\nruns_per_hour: 10\nexpires_in: 30d\ngroups: [developers]");

    // YAML accepts a JSON string as a quoted value. Each line of the SQL block must be indented.
    let database = serde_json::json!(format!("{}/{}", first.environment, first.database));
    let sql = template_sql.trim().replace(['\n', '\r'], "\n  ");
    let parameters = parameter_names.join(", ");
    Some(format!(
        "name: {name}\ndatabase: {database}\nsql: |\n  {sql}\nparameters: [{parameters}]\n{limits}"
    ))
}
