//! The lineage of one sensitive column: a graph, and the run and the statement of each arrow.

use axum::Extension;
use axum::extract::Query;
use maud::{Html, html};
use serde::Deserialize;
use writ_audit::lineage::{
    ARROWS_MAX, Arrow, LATEST_FLOWS_SQL, Lineage, LineageNode, describe_kind,
    without_leading_comment,
};

use crate::error::PageResult;
use crate::lake::LakeRow;
use crate::pages::audit::sql_excerpt;
use crate::user::CurrentUser;
use crate::view::graph::{GraphArrow, GraphNode, LayeredGraph};
use crate::view::text::{self, Untrusted};
use crate::view::{self, Page, query_url, time};

/// The most nodes in the graph. The table below it has every arrow.
const NODES_MAX: usize = 40;

#[derive(Deserialize)]
pub(crate) struct LineageQuery {
    /// `ENVIRONMENT/NAME`, or only the name.
    database: String,
    /// `schema.table.column`.
    column: String,
}

pub(super) fn lineage_url(database: &str, column: &str) -> String {
    query_url("/data/lineage", &[("database", database), ("column", column)])
}

/// Shows where a column's data came from, and where it went.
pub(crate) async fn show_lineage(
    Extension(user): CurrentUser,
    Query(query): Query<LineageQuery>,
) -> PageResult {
    let mut lake = user.lake_session().await?;
    let rows = lake.query_rows(LATEST_FLOWS_SQL.to_owned()).await?;
    let arrows: Vec<_> = rows.into_iter().map(|row| Arrow::from_row(row, LakeRow::text)).collect();

    let is_meant = |node: &&LineageNode| {
        node.name == query.column
            && (node.place == query.database
                || node.place.ends_with(&format!("/{}", query.database)))
    };
    let body = match arrows.iter().flat_map(|arrow| [&arrow.source, &arrow.target]).find(is_meant) {
        None => html! {
            section.card { (view::empty_state("No flow is recorded", "No statement has copied sensitive data into or out of this column.")) }
        },
        Some(column) => {
            let lineage = Lineage::of_column(&arrows, column);
            let statements = lake.query_rows(lineage.statements_sql(LakeRow::text)).await?;
            html! {
                section.card { (build_graph(column, &lineage).render()) }
                (render_arrows(&lineage, &statements))
            }
        }
    };

    let content = html! {
        (view::heading("Lineage", "Where a sensitive column's data came from, and where it went."))
        p { code { (Untrusted(&query.column)) } " in " (Untrusted(&query.database)) }
        (view::render_record_scope_notice(lake.readable_record_scope()))
        (body)
    };
    Ok(Page::new("Lineage", content))
}

/// Places each node by its distance from `column`. An arrow has the number of its row in the table.
fn build_graph(column: &LineageNode, lineage: &Lineage<'_, LakeRow>) -> LayeredGraph {
    let middle = lineage.upstream.iter().map(|(distance, _)| *distance).max().unwrap_or(0);
    let upstream =
        lineage.upstream.iter().map(|(distance, arrow)| (&arrow.source, middle - distance));
    let downstream =
        lineage.downstream.iter().map(|(distance, arrow)| (&arrow.target, middle + distance));

    let mut graph = LayeredGraph { has_labels: true, ..LayeredGraph::default() };
    let mut placed: Vec<&LineageNode> = Vec::new();
    for (node, layer) in [(column, middle)].into_iter().chain(upstream).chain(downstream) {
        if placed.len() < NODES_MAX && !placed.contains(&node) {
            let (caption, name) =
                node.name.rsplit_once(if node.is_job { ' ' } else { '.' }).unwrap_or_default();
            let class = if node == column {
                "direct"
            } else if node.is_job {
                "view"
            } else {
                "sensitive"
            };
            graph.nodes.push(GraphNode {
                name: name.to_owned(),
                caption: caption.to_owned(),
                class,
                column: layer,
            });
            placed.push(node);
        }
    }

    let position = |node: &LineageNode| placed.iter().position(|it| *it == node);
    for (index, (_, arrow)) in lineage.upstream.iter().chain(&lineage.downstream).enumerate() {
        let (Some(from), Some(to)) = (position(&arrow.source), position(&arrow.target)) else {
            continue;
        };
        let job = arrow.row.text("job");
        let label = format!(
            "{}. {}",
            index + 1,
            if job.is_empty() { arrow.row.text("actor_user") } else { job }
        );
        graph.add_arrow(GraphArrow { from, to, label, is_uncertain: arrow.source.is_job });
    }
    graph
}

fn render_node(node: &LineageNode) -> Html {
    html! {
        @if node.is_job { (Untrusted(&node.name)) } @else { a href=(lineage_url(&node.place, &node.name)) { code { (Untrusted(&node.name)) } } }
    }
}

fn render_arrows(lineage: &Lineage<'_, LakeRow>, statements: &[LakeRow]) -> Html {
    let rows = html! {
        @for (index, (_, Arrow { source, target, row })) in lineage.upstream.iter().chain(&lineage.downstream).enumerate() {
            tr {
                td.number { (index + 1) }
                td { (render_node(source)) " → " (render_node(target)) small { (describe_kind(row.text("kind"))) ", " (Untrusted(row.text("tags"))) } }
                td.name {
                    (text::render_actor(row.text("actor_user"), ""))
                    @if !row.text("run_id").is_empty() {
                        small { a href={ "/agents/runs/" (row.text("run_id")) } { "Run of " (Untrusted(row.text("job"))) } }
                    }
                    small { (time::render_optional_time(row.time("time"))) }
                }
                td.wide {
                    @for statement in statements.iter().filter(|it| it.text("statement_id") == row.text("statement_id")) {
                        a href={ "/audit/statements/" (statement.number("lake_index")) } {
                            (sql_excerpt(without_leading_comment(statement.text("sql"))))
                        }
                    }
                }
            }
        }
    };

    html! {
        section.card {
            h2 { "Flows" }
            (view::table("Flows", &["#Arrow", "Flow", "Last by", "Statement"], &rows))
            @if lineage.is_truncated() { p.hint { "Only the nearest " (ARROWS_MAX) " flows in each direction are shown." } }
        }
    }
}
