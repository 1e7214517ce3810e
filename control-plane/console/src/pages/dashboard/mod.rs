//! The dashboard: one view of the activity in all environments. Every number links to its records.

mod attention;

use axum::Extension;
use axum::extract::Query;
use maud::{Html, html};
use serde::Deserialize;
use writ_model::text::format_thousands;

use crate::browser_login::render_unconfirmed_key;
use crate::error::{PageError, PageResult};
use crate::lake::{LakeRow, LakeSession};
use crate::pages::audit::filter::{AuditFilter, SENSITIVE_READ_CONDITION};
use crate::pages::audit::{STATUSES, render_environment_filter};
use crate::user::{ControlPlaneClient, CurrentUser};
use crate::view::chart::{self, ChartColumn};
use crate::view::text::Untrusted;
use crate::view::time::{self, DAY, HOUR, MINUTE, SECOND};
use crate::view::{self, DECISIONS, Page, Tone, badge, count_link, live_region, pluralize};

/// The name, label and length of each period.
const PERIODS: [(&str, &str, i64); 5] = [
    ("1h", "Last hour", HOUR),
    ("24h", "Last 24 hours", DAY),
    ("7d", "Last 7 days", 7 * DAY),
    ("30d", "Last 30 days", 30 * DAY),
    ("90d", "Last 90 days", 90 * DAY),
];
/// The intervals that one column of the chart can stand for.
const INTERVALS: [i64; 11] = [
    5 * SECOND,
    15 * SECOND,
    30 * SECOND,
    MINUTE,
    2 * MINUTE,
    5 * MINUTE,
    15 * MINUTE,
    30 * MINUTE,
    4 * HOUR,
    DAY,
    2 * DAY,
];
const CHART_COLUMNS_MIN: i64 = 24;
const CHART_COLUMNS_MAX: i64 = 62;
/// The number of sensitive columns that are listed.
const SENSITIVE_COLUMNS_MAX: usize = 6;
const ACTOR_KINDS: [(&str, &str); 3] =
    [("user", "People"), ("service", "Services"), ("agent", "AI agents")];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct DashboardQuery {
    period: Option<String>,
    environment: String,
}

/// The statements of the period, counted by decision and kind of principal, and over time.
struct StatementCounts {
    groups: Vec<LakeRow>,
    /// The length of a column's interval, in microseconds.
    interval: i64,
    columns: Vec<ChartColumn>,
}

impl StatementCounts {
    /// Counts the audit log's statements that match `filter`, in total and for each column of the
    /// dashboard's bar chart. Each column covers one interval of time. All times are in
    /// microseconds.
    async fn load(lake: &mut LakeSession, filter: &AuditFilter, now: i64) -> PageResult<Self> {
        let from_where = filter.statements_from_where_sql()?;
        let totals_query = format!(
            "SELECT decision, actor_kind, count(*) AS n, min(time) AS first \
             FROM {from_where} GROUP BY 1, 2"
        );
        let groups = lake.query_rows(totals_query).await?;

        // The chart starts at the first statement and not at the period's start. Otherwise all
        // traffic of a new installation would fall into one column.
        let first_statement_time = groups.iter().filter_map(|row| row.time("first")).min();
        let start = first_statement_time.unwrap_or(now).min(now);

        // `INTERVALS` is in ascending order. Choose the shortest one that does not give too many
        // columns.
        let interval = INTERVALS
            .into_iter()
            .find(|interval| now / interval - start / interval < CHART_COLUMNS_MAX)
            .unwrap_or(2 * DAY);

        // A bucket is the number of an interval, counted from the Unix epoch.
        let interval_seconds = interval / SECOND;
        let buckets_query = format!(
            "SELECT floor(extract(epoch FROM time) / {interval_seconds})::bigint AS bucket, \
             decision, count(*) AS n FROM {from_where} GROUP BY 1, 2"
        );
        let bucket_rows = lake.query_rows(buckets_query).await?;

        // A short history is padded with empty columns at its start.
        let last_bucket = now / interval;
        let first_bucket = (start / interval).min(last_bucket + 1 - CHART_COLUMNS_MIN);
        let mut columns = Vec::new();
        for bucket in first_bucket..=last_bucket {
            let segments = Self::segments_of_bucket(&bucket_rows, bucket);
            columns.push(ChartColumn { start: bucket * interval, segments });
        }
        Ok(Self { groups, interval, columns })
    }

    /// Returns the label, the colour and the number of statements of each decision in `bucket`.
    fn segments_of_bucket(rows: &[LakeRow], bucket: i64) -> Vec<(&'static str, Tone, u64)> {
        let bucket_text = bucket.to_string();
        let mut segments = Vec::new();
        for (decision, label, tone) in DECISIONS {
            let row = rows
                .iter()
                .find(|row| row.text("bucket") == bucket_text && row.text("decision") == decision);
            let count = row.map_or(0, |row| row.number("n"));
            segments.push((label, tone, count));
        }
        segments
    }

    /// Returns the number of statements with this decision and kind. An empty value matches all.
    fn count(&self, decision: &str, kind: &str) -> u64 {
        let matches =
            |row: &LakeRow, column, value: &str| value.is_empty() || row.text(column) == value;
        let rows = self
            .groups
            .iter()
            .filter(|row| matches(row, "decision", decision) && matches(row, "actor_kind", kind));
        rows.map(|row| row.number("n")).sum()
    }
}

/// Shows the activity of the chosen period, in one environment or in all of them.
pub(crate) async fn show_dashboard(
    Extension(user): CurrentUser,
    Query(query): Query<DashboardQuery>,
) -> PageResult {
    let period = query.period.as_deref().unwrap_or("24h");
    let Some(&(_, _, period_length)) = PERIODS.iter().find(|(name, ..)| *name == period) else {
        return Err(PageError::invalid("the period must be 1h, 24h, 7d, 30d or 90d"));
    };

    // The lake (the audit log's server) logs each distinct query, and this page reloads itself. The
    // period's start is rounded down, so that most reloads repeat the same queries.
    let now = user.now();
    let step = if period_length > HOUR { HOUR } else { MINUTE };
    let from = (now - period_length) / step * step;
    let filter = AuditFilter {
        from: time::format_iso(from),
        environment: query.environment,
        ..AuditFilter::default()
    };

    let mut lake = user.lake_session().await?;
    let attention = attention::render(&user, &mut lake, &filter).await?;
    let counts = StatementCounts::load(&mut lake, &filter, now).await?;
    let sensitive_data = render_sensitive_data(&mut lake, &filter).await?;
    let completeness = render_completeness(user.control_plane_client(), &mut lake, &filter).await?;
    let approvals = render_approvals(&mut lake, &filter).await?;

    let panels = html! {
        (attention)
        (view::render_record_scope_notice(lake.readable_record_scope()))
        (render_totals(&counts, &filter))
        (render_timeline(&counts, &filter))
        .columns.even {
            (sensitive_data)
            .stack {
                (render_counts_by_actor_kind(&counts, &filter))
                (completeness)
            }
        }
        (approvals)
        p.hint { "From " (time::render_time(from)) " to " (time::render_time(now)) }
    };

    let period_choices = PERIODS.map(|(name, label, _)| (name, label));
    let environment_filter = render_environment_filter(&user, &filter.environment).await?;
    let content = html! {
        .toolbar {
            (view::heading("Dashboard", "Activity in all databases behind Writ."))
            form.filters action="/dashboard" data-submit-on-change {
                (view::select("Period", "period", period, period_choices))
                (environment_filter)
                button { "Apply" }
            }
        }
        (render_unconfirmed_key(&user.session, &user.unconfirmed_keys))
        (live_region("panels", &panels))
    };

    // The page is updated more often while a column of the chart covers less than a minute.
    let refresh_seconds = if counts.interval < MINUTE { 10 } else { 60 };
    Ok(Page::new("Dashboard", content).with_refresh(Some(refresh_seconds)))
}

fn render_stat_tile(url: &str, label: &str, tone: Option<Tone>, value: &str) -> Html {
    html! {
        a.figure href=(url) {
            span.label { @if let Some(tone) = tone { span class={ "dot " (tone.css_class()) } {} } (label) } " "
            strong { (value) }
        }
    }
}

fn render_totals(counts: &StatementCounts, filter: &AuditFilter) -> Html {
    html! {
        .figures.cards {
            (render_stat_tile(&filter.url("/audit"), "Statements", None, &format_thousands(counts.count("", ""))))
            @for (decision, label, tone) in DECISIONS {
                @let url = filter.statements_url(|it| decision.clone_into(&mut it.decision));
                (render_stat_tile(&url, label, Some(tone), &format_thousands(counts.count(decision, ""))))
            }
        }
    }
}

/// Renders the statements over time as a chart, and as a table with the same numbers.
fn render_timeline(counts: &StatementCounts, filter: &AuditFilter) -> Html {
    let interval = time::format_duration(counts.interval);
    let chart_description =
        format!("Statements per {interval}, by decision. The table below has the numbers.");

    // The table lists the newest interval first, and omits the empty ones.
    let headings = ["From", "#Allowed", "#Masked", "#Held", "#Denied"];
    let rows = html! {
        @for column in counts.columns.iter().rev() {
            @if column.total() > 0 { (render_timeline_row(column, counts.interval, filter)) }
        }
    };

    html! {
        section.card {
            h2 { "Statements by decision " span.muted { "per " (interval) } }
            @if counts.groups.is_empty() {
                (view::empty_state(
                    "No statements in this period",
                    "Statements appear a few seconds after a client sends them through an edge. \
                     For sample traffic, start Writ with `writ dev --demo`.",
                ))
            } @else {
                (chart::draw_stacked_columns(&chart_description, &counts.columns))
                details #timeline {
                    summary { "Show as a table" }
                    (view::table("Statements over time", &headings, &rows))
                }
            }
        }
    }
}

/// Renders one column of the chart as a table row, in which each number links to its statements.
fn render_timeline_row(column: &ChartColumn, interval: i64, filter: &AuditFilter) -> Html {
    // The first column may start before the period does.
    let from = time::format_iso(column.start).max(filter.from.clone());
    let to = time::format_iso(column.start + interval);
    let column_filter = AuditFilter { from, to, ..filter.clone() };
    let statements_url = |decision: &str| {
        AuditFilter { decision: decision.to_owned(), ..column_filter.clone() }.url("/audit")
    };

    html! {
        tr {
            td { (time::render_time(column.start)) }
            @for ((decision, ..), (.., count)) in DECISIONS.into_iter().zip(&column.segments) {
                td.number { (count_link(*count, &statements_url(decision))) }
            }
        }
    }
}

fn render_counts_by_actor_kind(counts: &StatementCounts, filter: &AuditFilter) -> Html {
    let largest =
        ACTOR_KINDS.map(|(kind, _)| counts.count("", kind)).into_iter().max().unwrap_or(0);
    let rows = html! {
        @for (kind, label) in ACTOR_KINDS {
            @let of_kind = AuditFilter { kind: kind.to_owned(), ..filter.clone() };
            tr {
                th scope="row" { (label) }
                td.fill { (chart::draw_bar(&DECISIONS.map(|(decision, _, tone)| (tone, counts.count(decision, kind))), largest)) }
                td.number { (count_link(counts.count("", kind), &of_kind.url("/audit"))) }
                td.number { (count_link(counts.count("deny", kind), &of_kind.statements_url(|it| "deny".clone_into(&mut it.decision)))) }
            }
        }
    };
    html! { section.card { h2 { "People, services and agents" } (view::table("Statements by kind of principal", &["Sent by", "Decisions", "#Statements", "#Denied"], &rows)) } }
}

/// The select list that counts the statements with masked and with unmasked reads.
pub(super) const READ_COUNTS_SQL: &str = "count(DISTINCT CASE WHEN masked THEN statement_id END) AS masked_reads, \
    count(DISTINCT CASE WHEN NOT masked THEN statement_id END) AS unmasked_reads";

/// Renders the two cells for a row with [`READ_COUNTS_SQL`]. `None` counts as no reads.
pub(super) fn render_read_count_cells(row: Option<&LakeRow>, filter: &AuditFilter) -> Html {
    html! {
        @for how in ["masked", "unmasked"] {
            @let count = row.map_or(0, |row| row.number(&format!("{how}_reads")));
            td.number { (count_link(count, &filter.statements_url(|it| how.clone_into(&mut it.sensitive)))) }
        }
    }
}

/// Renders the numbers of masked and unmasked reads, in total and for the most read columns.
async fn render_sensitive_data(lake: &mut LakeSession, filter: &AuditFilter) -> PageResult<Html> {
    let from_where =
        format!("access WHERE {} AND {SENSITIVE_READ_CONDITION}", filter.common_conditions()?);
    let query = format!(
        "SELECT database, schema_name, relation_name, column_name, max(tag) AS tag, \
         {READ_COUNTS_SQL} FROM {from_where} GROUP BY 1, 2, 3, 4 \
         ORDER BY unmasked_reads DESC, masked_reads DESC, 1, 2, 3, 4 LIMIT {SENSITIVE_COLUMNS_MAX}"
    );
    let columns = lake.query_rows(query).await?;

    // Records keep arriving between the two queries. The totals are read second, so that they are
    // never smaller than the count of a single column.
    let totals = lake.query_row(format!("SELECT {READ_COUNTS_SQL} FROM {from_where}")).await?;
    let render_total = |masking: &str, label: &str| {
        let count = totals.as_ref().map_or(0, |row| row.number(&format!("{masking}_reads")));
        let url = AuditFilter { sensitive: masking.to_owned(), ..filter.clone() }.url("/audit");
        render_stat_tile(&url, label, None, &format_thousands(count))
    };

    let headings = ["Column", "#Masked", "#Unmasked"];
    let rows = html! { @for column in &columns { (render_sensitive_column_row(column, filter)) } };

    Ok(html! {
        section.card {
            h2 { "Statements that read sensitive data" }
            .figures {
                (render_total("masked", "Read masked"))
                (render_total("unmasked", "Read unmasked"))
            }
            @if columns.is_empty() {
                (view::empty_state(
                    "No sensitive column was read",
                    "Writ finds sensitive columns by their names and values.",
                ))
            } @else {
                (view::table("Most read sensitive columns", &headings, &rows))
            }
        }
    })
}

/// Renders the name and the read counts of the sensitive column that `row` describes.
fn render_sensitive_column_row(row: &LakeRow, filter: &AuditFilter) -> Html {
    let column_filter = AuditFilter {
        database: row.text("database").to_owned(),
        schema: row.text("schema_name").to_owned(),
        table: row.text("relation_name").to_owned(),
        column: row.text("column_name").to_owned(),
        ..filter.clone()
    };

    html! {
        tr {
            th.name scope="row" {
                code { (Untrusted(&column_filter.table)) "." (Untrusted(&column_filter.column)) }
                small { (Untrusted(&column_filter.database)) " · " (Untrusted(row.text("tag"))) }
            }
            (render_read_count_cells(Some(row), &column_filter))
        }
    }
}

/// Renders the number of approval requests with each status, and the median time to decide one.
async fn render_approvals(lake: &mut LakeSession, filter: &AuditFilter) -> PageResult<Html> {
    let from_where = filter.approvals_from_where_sql()?;
    let counts_query = format!("SELECT status, count(*) AS n FROM {from_where} GROUP BY 1");
    let counts = lake.query_rows(counts_query).await?;

    // A request is decided when it is granted, or else at its last event. The median is in
    // microseconds, and is NULL if no request was decided.
    let median_query = format!(
        "SELECT (1000000 * percentile_cont(0.5) WITHIN GROUP \
         (ORDER BY extract(epoch FROM coalesce(granted_at, last_event_at) - time)))::bigint \
         AS median FROM {from_where} AND status IN ('granted', 'used', 'denied')"
    );
    let median_row = lake.query_row(median_query).await?;
    let median_micros = median_row.and_then(|row| row.text("median").parse().ok());
    let median = match median_micros {
        Some(micros) => time::format_duration(micros),
        None => "None".to_owned(),
    };

    // Each tile links to the requests behind its number.
    let list_url = |statuses: &str| {
        AuditFilter { status: statuses.to_owned(), ..filter.clone() }.url("/audit/approvals")
    };
    let decided_url = list_url("granted,used,denied");

    let segments = STATUSES.map(|(statuses, _, tone)| (tone, count_requests(&counts, statuses)));
    let total: u64 = segments.iter().map(|(_, count)| count).sum();

    Ok(html! {
        section.card {
            h2 { "Approvals" }
            .figures {
                @for (statuses, label, tone) in STATUSES {
                    @let count = format_thousands(count_requests(&counts, statuses));
                    (render_stat_tile(&list_url(statuses), label, Some(tone), &count))
                }
                (render_stat_tile(&decided_url, "Median time to decide", None, &median))
            }
            (chart::draw_bar(&segments, total))
        }
    })
}

/// Adds up the rows of `counts` whose status is one of the comma-separated `statuses`.
fn count_requests(counts: &[LakeRow], statuses: &str) -> u64 {
    let mut total = 0;
    for row in counts {
        if statuses.split(',').any(|status| status == row.text("status")) {
            total += row.number("n");
        }
    }
    total
}

/// Renders the dashboard's card on the completeness of the audit log. It shows the gaps (reported
/// losses of records) in the period, and how many records the latest signed checkpoint covers.
async fn render_completeness(
    mut client: ControlPlaneClient,
    lake: &mut LakeSession,
    filter: &AuditFilter,
) -> PageResult<Html> {
    let reads_all_records = lake.readable_record_scope().is_none();
    if !reads_all_records {
        let notice = html! { p.muted { "Only auditors and administrators can check this." } };
        return Ok(completeness_card(&notice));
    }

    let gaps_in_period = format!("gaps WHERE kind = 'gap' AND {}", filter.period_condition()?);
    let gap_count = lake.count_rows(&gaps_in_period).await?;

    let query = "SELECT tree_size, time FROM checkpoints ORDER BY number DESC LIMIT 1";
    let checkpoint = lake.query_row(query.to_owned()).await?;
    let signed_records = checkpoint.as_ref().map_or(0, |row| row.number("tree_size"));
    let signed_at = checkpoint.as_ref().and_then(|row| row.time("time"));

    // A node that is disconnected, or whose records the lake rejects (`diverged`), may have records
    // that are missing here. Completeness is unknown while there is such a node.
    let reply = client.list_edges(writ_proto::v1::Empty {}).await?;
    let nodes = reply.into_inner().edges;
    let silent_node_count =
        nodes.iter().filter(|node| !node.connected || !node.diverged.is_empty()).count();

    let has_checkpoint = checkpoint.is_some();
    let status = render_completeness_status(gap_count, silent_node_count, has_checkpoint);

    let period = AuditFilter { from: filter.from.clone(), ..AuditFilter::default() };
    let url = period.url("/audit/completeness");
    let content = html! {
        p { (status) }
        .figures {
            (render_stat_tile(&url, "Gaps", None, &format_thousands(gap_count)))
            (render_stat_tile(&url, "Signed records", None, &format_thousands(signed_records)))
        }
        p.hint { "Last checkpoint: " (time::render_optional_time(signed_at)) }
    };
    Ok(completeness_card(&content))
}

/// Renders the badge with the most serious doubt about the audit log's completeness, if any.
fn render_completeness_status(
    gap_count: u64,
    silent_node_count: usize,
    has_checkpoint: bool,
) -> Html {
    if gap_count > 0 {
        badge(Tone::Bad, "Records were lost")
    } else if silent_node_count > 0 {
        let silent_nodes = pluralize(silent_node_count as u64, "node");
        let label = format!("Unknown: {silent_nodes} not reporting");
        html! { a href="/system" { (badge(Tone::Warning, &label)) } }
    } else if !has_checkpoint {
        badge(Tone::Neutral, "Nothing is signed yet")
    } else {
        badge(Tone::Good, "No gaps reported")
    }
}

fn completeness_card(content: &Html) -> Html {
    html! {
        section.card {
            h2 { "Audit log completeness " span.muted { "all environments" } }
            (content)
        }
    }
}
