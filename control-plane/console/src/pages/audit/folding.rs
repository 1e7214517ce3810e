//! Lists statements without the noise of drivers and ORMs: it folds repeats, and hides catalog queries.

use maud::{Html, html};
use writ_model::text::{format_thousands, pluralize};

use crate::error::PageResult;
use crate::lake::{LakeRow, LakeSession};

/// The condition on `statements` for a query that only reads definitions. Statistics and logins are not definitions.
pub(super) const CATALOG_QUERY_CONDITION: &str = "coalesce(statement_kinds = 'select' AND decision IN ('allow', 'mask') \
    AND coalesce(opaque, '') = '' AND relations_read ~ '^((pg_catalog|information_schema)[.][^,]*(,|$))+$' \
    AND relations_read !~* 'stat|authid|shadow|process|lock|mapping|subscription|largeobject|foreign', false)";

/// An SQL expression that is equal for statements of a session that differ only in their values.
const SHAPE: &str = "concat(session_id, decision, effect, sqlstate, approval_id, facts, \
    regexp_replace(left(statement_text, 400), '\'\'[^\'\']*\'\'|[0-9]+', '', 'g'))";

/// The most statements that one page folds.
const FOLDED_MAX: u64 = 10_000;

/// One page of a list of statements.
pub(super) struct StatementList<'a> {
    /// The SQL that follows `FROM`, with a `WHERE` clause.
    pub(super) from_where: &'a str,
    /// The select list, without `lake_index`.
    pub(super) columns: &'a str,
    pub(super) is_newest_first: bool,
    /// True if the list also has catalog queries and repeats.
    pub(super) shows_all: bool,
    pub(super) rows_max: usize,
}

impl StatementList<'_> {
    /// Returns the rows, each with its number of `repeats`. If there is another page, also returns the lake index at which this one ends.
    pub(super) async fn load(
        &self,
        lake: &mut LakeSession,
    ) -> PageResult<(Vec<LakeRow>, Option<u64>)> {
        let Self { columns, rows_max, .. } = self;
        let (order, end_column) =
            if self.is_newest_first { ("DESC", "oldest") } else { ("ASC", "newest") };

        let mut runs = lake.query_rows(self.runs_query(order)).await?;
        let has_more = runs.len() > *rows_max
            || runs.iter().map(|run| run.number("n")).sum::<u64>() == FOLDED_MAX;
        runs.truncate(*rows_max);
        let Some(last_run) = runs.last() else { return Ok((Vec::new(), None)) };
        let end = has_more.then(|| last_run.number(end_column));

        // Each run is shown as its first statement, with the rows of all: a large read must not hide behind a small one.
        let indexes = Vec::from_iter(runs.iter().map(|run| run.number("oldest")));
        let mut rows = load_by_index(lake, columns, &indexes, order).await?;
        for row in &mut rows {
            let run = runs.iter().find(|run| run.text("oldest") == row.text("lake_index"));
            let Some(run) = run.filter(|run| run.number("n") > 1) else { continue };
            row.set_text("repeats", run.text("n"));
            row.set_text("rows", run.text("total_rows"));
        }
        Ok((rows, end))
    }

    /// Returns the query for the runs of consecutive statements of one shape. It returns one more than a page has.
    fn runs_query(&self, order: &str) -> String {
        let from_where = self.from_where;
        let limit = self.rows_max + 1;
        if self.shows_all {
            return format!(
                "SELECT lake_index AS oldest, lake_index AS newest, 1 AS n FROM {from_where} ORDER BY lake_index {order} LIMIT {limit}"
            );
        }

        format!(
            "WITH listed AS (SELECT * FROM {from_where} AND NOT {CATALOG_QUERY_CONDITION} ORDER BY lake_index {order} LIMIT {FOLDED_MAX}), \
             shaped AS (SELECT lake_index, rows, {SHAPE} AS shape FROM listed), \
             marked AS (SELECT lake_index, rows, CASE WHEN shape = lag(shape) OVER (ORDER BY lake_index) THEN 0 ELSE 1 END AS is_new FROM shaped), \
             runs AS (SELECT lake_index, rows, sum(is_new) OVER (ORDER BY lake_index) AS run FROM marked) \
             SELECT min(lake_index) AS oldest, max(lake_index) AS newest, count(*) AS n, sum(rows) AS total_rows \
             FROM runs GROUP BY run ORDER BY 1 {order} LIMIT {limit}"
        )
    }
}

/// Loads the statements with these lake indexes, each with the start of its `sql`.
pub(super) async fn load_by_index(
    lake: &mut LakeSession,
    columns: &str,
    indexes: &[u64],
    order: &str,
) -> PageResult<Vec<LakeRow>> {
    let Some(oldest) = indexes.iter().min() else { return Ok(Vec::new()) };
    let list = Vec::from_iter(indexes.iter().map(u64::to_string)).join(", ");
    let query = format!(
        "SELECT lake_index, approval_id, {columns}, left(statement_text, 400) AS sql FROM statements \
         WHERE lake_index >= {oldest} AND lake_index IN ({list}) ORDER BY lake_index {order}"
    );

    let mut rows = lake.query_rows(query).await?;
    super::add_decided_sql(lake, &mut rows).await?;
    Ok(rows)
}

/// Renders the number of statements that a row stands for, if there are several.
pub(super) fn render_repeats(row: &LakeRow) -> Html {
    html! {
        @if row.number("repeats") > 1 {
            " " span.kind {
                (format_thousands(row.number("repeats"))) " times"
                @if row.number("rows") > 0 { ", " (pluralize(row.number("rows"), "row")) " in total" }
            }
        }
    }
}

/// Renders the link that shows or hides the noise. `url` takes the value of the parameter `all`.
pub(super) fn render_switch(shows_all: bool, url: impl Fn(&str) -> String) -> Html {
    html! {
        p.hint {
            @if shows_all { a href=(url("")) { "Fold repeats and hide catalog queries" } }
            @else { "Repeats are folded, and catalog queries are hidden. " a href=(url("1")) { "Show every statement" } }
        }
    }
}
