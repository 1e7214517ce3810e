//! The dashboard: one view of the activity in all environments. Every number links to its records.

mod attention;

use axum::Extension;
use axum::extract::Query;
use maud::{Markup, html};
use serde::Deserialize;
use writ_model::text::format_thousands;

use crate::error::{PageError, PageResult};
use crate::lake::{LakeRow, LakeSession};
use crate::pages::audit::filter::{AuditFilter, SENSITIVE_READ_CONDITION};
use crate::pages::audit::{STATUSES, render_environment_filter};
use crate::user::{CurrentUser, SignedInUser};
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
    async fn load(lake: &mut LakeSession, filter: &AuditFilter, now: i64) -> PageResult<Self> {
        let source = filter.statements_from_where_sql()?;
        let query = format!(
            "SELECT decision, actor_kind, count(*) AS n, min(time) AS first FROM {source} GROUP BY 1, 2"
        );
        let groups = lake.query_rows(query).await?;

        // The chart starts at the first statement, so that a new installation has more than one column.
        let first = groups.iter().filter_map(|row| row.time("first")).min().unwrap_or(now).min(now);
        let interval = INTERVALS
            .into_iter()
            .find(|interval| now / interval - first / interval < CHART_COLUMNS_MAX)
            .unwrap_or(2 * DAY);

        let query = format!(
            "SELECT floor(extract(epoch FROM time) / {})::bigint AS bucket, decision, count(*) AS n FROM {source} GROUP BY 1, 2",
            interval / SECOND
        );
        let rows = lake.query_rows(query).await?;

        let last_bucket = now / interval;
        let first_bucket = (first / interval).min(last_bucket + 1 - CHART_COLUMNS_MIN);
        let mut columns = Vec::new();
        for bucket in first_bucket..=last_bucket {
            let bucket_name = bucket.to_string();
            let mut segments = Vec::new();
            for (decision, label, tone) in DECISIONS {
                let row = rows.iter().find(|row| {
                    row.text("bucket") == bucket_name && row.text("decision") == decision
                });
                let count = row.map_or(0, |row| row.number("n"));
                segments.push((label, tone, count));
            }
            columns.push(ChartColumn { start: bucket * interval, segments });
        }
        Ok(Self { groups, interval, columns })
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

pub(crate) async fn show_dashboard(
    Extension(user): CurrentUser,
    Query(query): Query<DashboardQuery>,
) -> PageResult {
    let period = query.period.as_deref().unwrap_or("24h");
    let Some(&(_, _, length)) = PERIODS.iter().find(|(name, ..)| *name == period) else {
        return Err(PageError::invalid("the period must be 1h, 24h, 7d, 30d or 90d"));
    };

    // The lake records each distinct query, so the start moves in steps.
    let now = user.now();
    let step = if length > HOUR { HOUR } else { MINUTE };
    let from = (now - length) / step * step;
    let filter = AuditFilter {
        from: time::format_iso(from),
        environment: query.environment,
        ..AuditFilter::default()
    };

    let mut lake = user.lake_session().await?;
    let attention = attention::render(&user, &mut lake, &filter).await?;
    let counts = StatementCounts::load(&mut lake, &filter, now).await?;

    let panels = html! {
        (attention)
        (view::render_record_scope_notice(lake.readable_record_scope()))
        (render_totals(&counts, &filter))
        (render_timeline(&counts, &filter))
        .columns.even {
            (render_sensitive_data(&mut lake, &filter).await?)
            .stack { (render_counts_by_actor_kind(&counts, &filter)) (render_completeness(&user, &mut lake, &filter).await?) }
        }
        (render_approvals(&mut lake, &filter).await?)
        p.hint { "From " (time::render_time(from)) " to " (time::render_time(now)) }
    };

    let content = html! {
        .toolbar {
            (view::heading("Dashboard", "Activity in all databases behind Writ."))
            form.filters action="/dashboard" data-submit-on-change {
                (view::select("Period", "period", period, PERIODS.map(|(name, label, _)| (name, label))))
                (render_environment_filter(&user, &filter.environment).await?)
                button { "Apply" }
            }
        }
        (live_region("panels", &panels))
    };

    let refresh_seconds = if counts.interval < MINUTE { 10 } else { 60 };
    Ok(Page::new("Dashboard", content).with_refresh(Some(refresh_seconds)))
}

fn render_stat_tile(url: &str, label: &str, tone: Option<Tone>, value: &str) -> Markup {
    html! {
        a.figure href=(url) {
            span.label { @if let Some(tone) = tone { span class={ "dot " (tone.css_class()) } {} } (label) } " "
            strong { (value) }
        }
    }
}

fn render_totals(counts: &StatementCounts, filter: &AuditFilter) -> Markup {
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

fn render_timeline(counts: &StatementCounts, filter: &AuditFilter) -> Markup {
    let interval = time::format_duration(counts.interval);
    let rows = html! {
        @for column in counts.columns.iter().rev().filter(|it| it.total() > 0) {
            @let from = time::format_iso(column.start).max(filter.from.clone());
            @let slice = AuditFilter { from, to: time::format_iso(column.start + counts.interval), ..filter.clone() };
            tr {
                td { (time::render_time(column.start)) }
                @for ((decision, ..), (.., count)) in DECISIONS.iter().zip(&column.segments) {
                    td.number { (count_link(*count, &slice.statements_url(|it| (*decision).clone_into(&mut it.decision)))) }
                }
            }
        }
    };

    html! {
        section.card {
            h2 { "Statements by decision " span.muted { "per " (interval) } }
            @if counts.groups.is_empty() {
                (view::empty_state("No statements in this period", "Statements appear a few seconds after a client sends them through an edge. For sample traffic, start Writ with `writ dev --demo`."))
            } @else {
                (chart::draw_stacked_columns(&format!("Statements per {interval}, by decision. The table below has the numbers."), &counts.columns))
                details #timeline {
                    summary { "Show as a table" }
                    (view::table("Statements over time", &["From", "#Allowed", "#Masked", "#Held", "#Denied"], &rows))
                }
            }
        }
    }
}

fn render_counts_by_actor_kind(counts: &StatementCounts, filter: &AuditFilter) -> Markup {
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
pub(super) fn render_read_count_cells(row: Option<&LakeRow>, filter: &AuditFilter) -> Markup {
    html! {
        @for how in ["masked", "unmasked"] {
            @let count = row.map_or(0, |row| row.number(&format!("{how}_reads")));
            td.number { (count_link(count, &filter.statements_url(|it| how.clone_into(&mut it.sensitive)))) }
        }
    }
}

async fn render_sensitive_data(lake: &mut LakeSession, filter: &AuditFilter) -> PageResult<Markup> {
    let source =
        format!("access WHERE {} AND {SENSITIVE_READ_CONDITION}", filter.common_conditions()?);
    let query = format!(
        "SELECT database, schema_name, relation_name, column_name, max(tag) AS tag, {READ_COUNTS_SQL} FROM {source} \
         GROUP BY 1, 2, 3, 4 ORDER BY unmasked_reads DESC, masked_reads DESC, 1, 2, 3, 4 LIMIT {SENSITIVE_COLUMNS_MAX}"
    );
    let columns = lake.query_rows(query).await?;

    // Records keep arriving, so the totals come second. They are then never below a row.
    let totals = lake.query_row(format!("SELECT {READ_COUNTS_SQL} FROM {source}")).await?;

    let rows = html! {
        @for row in &columns {
            @let [database, schema, table, column] = ["database", "schema_name", "relation_name", "column_name"].map(|it| row.text(it).to_owned());
            tr {
                th.name scope="row" { code { (Untrusted(&table)) "." (Untrusted(&column)) } small { (Untrusted(&database)) " · " (Untrusted(row.text("tag"))) } }
                (render_read_count_cells(Some(row), &AuditFilter { database, schema, table, column, ..filter.clone() }))
            }
        }
    };

    Ok(html! {
        section.card {
            h2 { "Statements that read sensitive data" }
            .figures {
                @for (how, label) in [("masked", "Read masked"), ("unmasked", "Read unmasked")] {
                    @let count = totals.as_ref().map_or(0, |row| row.number(&format!("{how}_reads")));
                    (render_stat_tile(&filter.statements_url(|it| how.clone_into(&mut it.sensitive)), label, None, &format_thousands(count)))
                }
            }
            @if columns.is_empty() { (view::empty_state("No sensitive column was read", "Writ finds sensitive columns by their names and values.")) }
            @else { (view::table("Most read sensitive columns", &["Column", "#Masked", "#Unmasked"], &rows)) }
        }
    })
}

async fn render_approvals(lake: &mut LakeSession, filter: &AuditFilter) -> PageResult<Markup> {
    let source = filter.approvals_from_where_sql()?;
    let groups =
        lake.query_rows(format!("SELECT status, count(*) AS n FROM {source} GROUP BY 1")).await?;

    let query = format!(
        "SELECT (1000000 * percentile_cont(0.5) WITHIN GROUP (ORDER BY extract(epoch FROM coalesce(granted_at, last_event_at) - time)))::bigint AS median \
         FROM {source} AND status IN ('granted', 'used', 'denied')"
    );
    let median_row = lake.query_row(query).await?;
    let median = median_row.and_then(|row| row.text("median").parse().ok());

    let count = |statuses: &str| {
        let mut total: u64 = 0;
        for group in &groups {
            if statuses.split(',').any(|status| status == group.text("status")) {
                total += group.number("n");
            }
        }
        total
    };
    let url = |status: &str| {
        AuditFilter { status: status.to_owned(), ..filter.clone() }.url("/audit/approvals")
    };
    let segments = STATUSES.map(|(statuses, _, tone)| (tone, count(statuses)));

    Ok(html! {
        section.card {
            h2 { "Approvals" }
            .figures {
                @for (statuses, label, tone) in STATUSES { (render_stat_tile(&url(statuses), label, Some(tone), &format_thousands(count(statuses)))) }
                (render_stat_tile(&url("granted,used,denied"), "Median time to decide", None, &median.map_or_else(|| "None".to_owned(), time::format_duration)))
            }
            (chart::draw_bar(&segments, segments.iter().map(|(_, count)| count).sum()))
        }
    })
}

async fn render_completeness(
    user: &SignedInUser,
    lake: &mut LakeSession,
    filter: &AuditFilter,
) -> PageResult<Markup> {
    let section = |content: Markup| html! { section.card { h2 { "Audit log completeness " span.muted { "all environments" } } (content) } };
    if lake.readable_record_scope().is_some() {
        return Ok(section(
            html! { p.muted { "Only auditors and administrators can check this." } },
        ));
    }

    let gaps_source = format!("gaps WHERE kind = 'gap' AND {}", filter.period_condition()?);
    let gaps = lake.count_rows(&gaps_source).await?;
    let query = "SELECT tree_size, time FROM checkpoints ORDER BY number DESC LIMIT 1";
    let checkpoint = lake.query_row(query.to_owned()).await?;

    let nodes =
        user.control_plane_client().list_edges(writ_proto::v1::Empty {}).await?.into_inner().edges;
    let troubled_nodes =
        nodes.iter().filter(|node| !node.connected || !node.diverged.is_empty()).count() as u64;

    let url = AuditFilter { from: filter.from.clone(), ..AuditFilter::default() }
        .url("/audit/completeness");
    Ok(section(html! {
        p {
            @if gaps > 0 { (badge(Tone::Bad, "Records were lost")) }
            @else if troubled_nodes > 0 { a href="/system" { (badge(Tone::Warning, &format!("Unknown: {} not reporting", pluralize(troubled_nodes, "node")))) } }
            @else if checkpoint.is_none() { (badge(Tone::Neutral, "Nothing is signed yet")) }
            @else { (badge(Tone::Good, "No gaps reported")) }
        }
        .figures {
            (render_stat_tile(&url, "Gaps", None, &format_thousands(gaps)))
            (render_stat_tile(&url, "Signed records", None, &format_thousands(checkpoint.as_ref().map_or(0, |row| row.number("tree_size")))))
        }
        p.hint { "Last checkpoint: " (time::render_optional_time(checkpoint.and_then(|row| row.time("time")))) }
    }))
}
