//! The impact report of a request: a lineage graph, the same facts as text, and the recent users of the
//! tables.

use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use maud::{Html, html};
use writ_model::approval::impact::{Impact, WriteCause, display_name};
use writ_proto::v1;

use crate::error::PageResult;
use crate::user::SignedInUser;
use crate::view::graph::{GraphArrow, GraphNode, LayeredGraph};
use crate::view::text::{Excerpt, PrincipalName, Untrusted};
use crate::view::{detail_entry, pluralize, text_detail_entry, time};

/// The longest that the page waits for the lake. The next update shows a later answer.
const LAKE_WAIT: Duration = Duration::from_millis(300);

/// The most nodes and columns in the graph. The text below it has everything.
const NODES_MAX: usize = 14;
const COLUMNS_MAX: usize = 4;

/// The query for the users of a request's tables. One query serves all updates of the page.
pub(crate) struct RecentUsersLookup {
    request_id: String,
    list: Shared<BoxFuture<'static, Option<Html>>>,
}

/// The graph of an impact report.
#[derive(Default)]
struct LineageGraph(LayeredGraph);

impl LineageGraph {
    /// Builds the graph that shows an approver what a statement affects: the sensitive columns that
    /// it copies, the tables that it writes, and the views that read those tables.
    ///
    /// `add_node(name, caption, css_class, from)` places a node to the right of the node `from`,
    /// with an arrow. An existing node gets at most the arrow. The call does nothing if `from` does
    /// not exist yet.
    fn from_impact(impact: &Impact) -> Self {
        let mut graph = Self::default();

        // Each copy needs up to two nodes, so this limit leaves some nodes for the writes.
        for flow in impact.flows.iter().take(NODES_MAX / 3) {
            let masking = if flow.masked { "masked" } else { "unmasked" };
            graph.add_node(&flow.column, format!("{}, {masking}", flow.tag), "sensitive", None);
            graph.add_node(&flow.into, "receives a copy".to_owned(), "direct", Some(&flow.column));
        }

        // The lists are not ordered so that each `from` comes first, so they are added repeatedly.
        // Each pass reaches at least one more layer of the graph, and there are at most
        // `COLUMNS_MAX` layers.
        for _ in 0..COLUMNS_MAX {
            for write in &impact.writes {
                let (cause, class) = match write.cause {
                    WriteCause::Direct => ("written", "direct"),
                    WriteCause::ForeignKey => ("by foreign key", "indirect"),
                    WriteCause::Trigger => ("by trigger", "indirect"),
                };
                // If the statement was tried in a dry run, its row counts are shown instead of the
                // cause.
                let caption = match impact.measured() {
                    Some(measured) => measured.for_table(&write.table).describe(),
                    None => cause.to_owned(),
                };
                graph.add_node(&write.table, caption, class, write.via.as_deref());
            }
            for view in &impact.views {
                graph.add_node(&view.view, "view".to_owned(), "view", Some(&view.reads));
            }
        }
        graph
    }

    fn find_node(&self, name: &str) -> Option<usize> {
        self.0.nodes.iter().position(|node| node.name == display_name(name))
    }

    /// Adds a node to the right of `from`, unless it exists, and an arrow to it.
    fn add_node(&mut self, name: &str, caption: String, class: &'static str, from: Option<&str>) {
        let Some(from) = from.map_or(Some(None), |from| self.find_node(from).map(Some)) else {
            return;
        };
        let column = from.map_or(0, |from| self.0.nodes[from].column + 1);
        if self.find_node(name).is_none() && self.0.nodes.len() < NODES_MAX && column < COLUMNS_MAX
        {
            self.0.nodes.push(GraphNode { name: display_name(name), caption, class, column });
        }
        if let Some((from, to)) = from.zip(self.find_node(name)) {
            self.0.add_arrow(GraphArrow { from, to, label: String::new(), is_uncertain: false });
        }
    }
}

/// Renders a template's terms and the impact report. `users` is the result of [`render_recent_table_users`].
pub(super) fn render_report(request: &v1::ApprovalRequest, users: Option<&Html>) -> Html {
    html! {
        @if let Some(template) = &request.template {
            h3 { "Template " code { (Excerpt(&template.name, 60)) } }
            dl.facts { @for (title, text) in request.template_facts() { (text_detail_entry(title, &text)) } }
        }
        @if let Some(impact) = request.impact().filter(|impact| !impact.sections().is_empty()) {
            @let graph = LineageGraph::from_impact(&impact);
            h3 { "Impact" }
            @if !graph.0.arrows.is_empty() { (graph.0.render()) }
            dl.facts {
                @for (title, lines) in impact.sections().into_iter().filter(|(title, _)| !super::details::MEASURED_SECTIONS.contains(title)) {
                    (detail_entry(title, &html! { @for line in &lines { div { (Untrusted(line)) } } }))
                }
                (text_detail_entry("Owner", &request.database_owner))
                @if !impact.writes.is_empty() {
                    (detail_entry("Used in 30 days", users.unwrap_or(&html! { span.muted { "Looking up…" } })))
                }
            }
        }
    }
}

/// Renders who has recently used the tables that the statement in `approval` would write. The
/// answer comes from a query on the lake (the audit log's server), which can be slow.
///
/// Returns `None` if the query is still running, so that the page asks again at its next update.
pub(super) async fn render_recent_table_users(
    user: &SignedInUser,
    approval: &v1::Approval,
) -> Option<Html> {
    // A request that writes no table has no such query.
    let request = approval.request.as_ref();
    let Some(query) = request.and_then(v1::ApprovalRequest::recent_table_users_query) else {
        return Some(html! {});
    };

    // The query runs in a background task that the browser session keeps. Reuse it if it is for
    // this request, and otherwise replace it. `list` is a shared handle to its result.
    let pending_list = {
        let mut cached_lookup = user.session.recent_users.lock();
        let lookup = match cached_lookup.take() {
            Some(lookup) if lookup.request_id == approval.id => lookup,
            _ => start_users_lookup(&approval.id, query, user.clone()),
        };
        cached_lookup.insert(lookup).list.clone()
    };

    // After a timeout, the query continues, and a later update shows its answer.
    let list = tokio::time::timeout(LAKE_WAIT, pending_list).await.ok()?;

    // `list` is `None` if the query has failed.
    let unknown = html! {
        span.muted { "Unknown. The lake is not available, or you may not read it." }
    };
    Some(list.unwrap_or(unknown))
}

/// Runs `query` as `user` in a task of its own. The lookup's list is `None` if the query fails.
fn start_users_lookup(request_id: &str, query: String, user: SignedInUser) -> RecentUsersLookup {
    let task = tokio::spawn(async move { query_and_render_users(&user, query).await.ok() });
    let list = task.map(|joined| joined.ok().flatten()).boxed().shared();
    RecentUsersLookup { request_id: request_id.to_owned(), list }
}

async fn query_and_render_users(user: &SignedInUser, query: String) -> PageResult<Html> {
    let mut lake = user.lake_session().await?;
    let rows = lake.query_rows(query).await?;
    Ok(html! {
        @if rows.is_empty() { div { "Nobody" } }
        @for row in &rows {
            div {
                (PrincipalName(row.text("actor_user")))
                span.muted { " · " (pluralize(row.number("statements"), "statement")) " · last " (time::render_optional_time(row.time("last_used"))) }
            }
        }
        @if let Some(scope) = lake.readable_record_scope() { small { "Counting only records " (Untrusted(scope)) "." } }
    })
}
