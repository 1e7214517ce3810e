//! Asks the database's planner for a statement's row estimate, without running the statement.

use std::time::Duration;

use serde::Deserialize;
use writ_model::PrincipalId;

use super::{
    PostgresReadError, expect_single_text_value, open_internal_connection, quote_ident, run_query,
};
use crate::engines::postgres::upstream::QueryParameters;
use crate::upstream::{ConnectLimits, ConnectTarget, ResultRow};

/// The `statement_timeout` for planning.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a whole estimate, including connecting.
const ESTIMATE_WAIT_MAX: Duration = Duration::from_secs(3);

/// The maximum number of parameters in a Bind message.
const PARAMETERS_MAX: u32 = 65_535;

/// One statement to estimate.
#[derive(Debug, Clone, Copy)]
pub struct EstimateRequest<'a> {
    /// The session's search path, as returned by `current_schemas(true)`.
    pub search_path: &'a [String],
    /// The role to plan as, since planning may run functions. `None` means the edge's login role.
    pub role: Option<&'a str>,
    /// The session's principal, which row security policies can read as `writ.principal`.
    pub principal: &'a PrincipalId,
    /// The SQL of exactly one statement.
    pub sql: &'a str,
    /// The statement's parameters, or the default value if it has none.
    pub parameters: QueryParameters<'a>,
}

/// Returns the number of rows that the planner expects a statement to modify, or to return if it
/// modifies none.
///
/// Returns `None` on a timeout or if the statement cannot be planned, such as DDL or a statement on
/// a session's temporary tables.
pub async fn estimate_rows(
    target: impl Into<ConnectTarget<'_>>,
    request: EstimateRequest<'_>,
) -> Option<f64> {
    let target = target.into();
    let answer =
        tokio::time::timeout(ESTIMATE_WAIT_MAX, estimate_from_explain(target, request)).await;
    match answer {
        Ok(Ok(rows)) => Some(rows),
        Ok(Err(error)) => {
            tracing::debug!(database = target.database.name.as_str(), %error, "no row estimate");
            None
        }
        Err(_) => None,
    }
}

/// Returns the planner's row estimate for a statement. Uses a generic plan if the statement has
/// parameters, because their values are unknown.
pub async fn estimate_rows_without_values(
    target: impl Into<ConnectTarget<'_>>,
    request: EstimateRequest<'_>,
    parameters: u32,
) -> Option<u64> {
    let target = target.into();
    let rows = match parameters {
        0 => estimate_rows(target, request).await,
        // More than a Bind message has room for: nobody will ever execute it.
        count if count > PARAMETERS_MAX => None,
        count => {
            let work = estimate_from_generic_plan(target, request, count);
            tokio::time::timeout(ESTIMATE_WAIT_MAX, work).await.ok()?.ok()
        }
    };
    // The planner's numbers are whole, and never below zero.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    rows.map(|rows| rows as u64)
}

async fn estimate_from_generic_plan(
    target: ConnectTarget<'_>,
    request: EstimateRequest<'_>,
    count: u32,
) -> Result<f64, PostgresReadError> {
    let limits = ConnectLimits { connect: ESTIMATE_WAIT_MAX };
    let mut upstream = open_internal_connection(target, &limits, STATEMENT_TIMEOUT).await?;
    let path = set_session_context_sql(request);
    let generic = "SET LOCAL plan_cache_mode = force_generic_plan";
    run_query(&mut upstream, &format!("BEGIN READ ONLY; {path}; {generic}")).await?;
    // As an extended query, so that a second statement would be refused and not run.
    let prepare = format!("PREPARE writ_estimate AS {}", request.sql);
    upstream.query_with_parameters(&prepare, QueryParameters::default()).await?;
    let nulls = vec!["NULL"; usize::try_from(count).unwrap_or(usize::MAX)].join(", ");
    let rows =
        run_query(&mut upstream, &format!("EXPLAIN (FORMAT JSON) EXECUTE writ_estimate ({nulls})"))
            .await;
    upstream.close().await;
    parse_explain_row_estimate(rows?)
}

async fn estimate_from_explain(
    target: ConnectTarget<'_>,
    request: EstimateRequest<'_>,
) -> Result<f64, PostgresReadError> {
    let limits = ConnectLimits { connect: ESTIMATE_WAIT_MAX };
    let mut upstream = open_internal_connection(target, &limits, STATEMENT_TIMEOUT).await?;
    run_query(&mut upstream, &format!("BEGIN READ ONLY; {}", set_session_context_sql(request)))
        .await?;
    // Always as an extended query: PostgreSQL then refuses a second statement, which would not be explained but run.
    let sql = format!("EXPLAIN (FORMAT JSON) {}", request.sql);
    let rows = upstream.query_with_parameters(&sql, request.parameters).await;
    upstream.close().await;
    parse_explain_row_estimate(rows?)
}

pub(super) fn parse_explain_row_estimate(rows: Vec<ResultRow>) -> Result<f64, PostgresReadError> {
    let json = expect_single_text_value(rows)?;
    let explained: Vec<ExplainOutput> =
        serde_json::from_str(&json).map_err(|_| PostgresReadError::Shape)?;
    let plan = &explained.first().ok_or(PostgresReadError::Shape)?.plan;
    Ok(plan.estimated_changed_rows().unwrap_or(plan.rows))
}

/// Returns SQL that sets the session's search path, principal and role. Names then resolve as in the
/// session, row security shows the same rows, and planning runs no code as another role.
pub(super) fn set_session_context_sql(request: EstimateRequest<'_>) -> String {
    let principal = request.principal.to_string().replace('\\', "\\\\").replace('\'', "''");
    let path = search_path_sql(request.search_path);
    let session = format!("{path}; SET LOCAL writ.principal = E'{principal}'");
    match request.role {
        Some(role) => format!("{session}; SET LOCAL ROLE {}", quote_ident(role)),
        None => session,
    }
}

/// Returns SQL that sets the search path. Temporary schemas belong to another session and are
/// omitted.
fn search_path_sql(schemas: &[String]) -> String {
    let schemas = schemas.iter().filter(|schema| !schema.starts_with("pg_temp"));
    let mut list: Vec<String> = schemas.map(|schema| quote_ident(schema)).collect();
    if list.is_empty() {
        list.push("pg_catalog".to_owned());
    }
    format!("SET LOCAL search_path = {}", list.join(", "))
}

#[derive(Deserialize)]
struct ExplainOutput {
    #[serde(rename = "Plan")]
    plan: ExplainPlanNode,
}

#[derive(Deserialize)]
struct ExplainPlanNode {
    #[serde(rename = "Node Type")]
    node: String,
    #[serde(rename = "Parent Relationship", default)]
    relationship: String,
    #[serde(rename = "Plan Rows")]
    rows: f64,
    #[serde(rename = "Plans", default)]
    children: Vec<ExplainPlanNode>,
}

impl ExplainPlanNode {
    /// Returns the total number of input rows of all ModifyTable nodes, including those in WITH.
    /// Returns `None` if the plan modifies nothing.
    fn estimated_changed_rows(&self) -> Option<f64> {
        let below = self.children.iter().filter_map(Self::estimated_changed_rows);
        let here = (self.node == "ModifyTable").then(|| {
            let feeds = self.children.iter();
            let feeds =
                feeds.filter(|child| matches!(child.relationship.as_str(), "Outer" | "Member"));
            feeds.map(|child| child.rows).sum::<f64>()
        });
        below.chain(here).reduce(|a, b| a + b)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(json: &str) -> Option<f64> {
        let explained: Vec<ExplainOutput> = serde_json::from_str(json).expect("a plan");
        explained.first().and_then(|explained| explained.plan.estimated_changed_rows())
    }

    #[test]
    fn estimate_counts_rows_modified_inside_a_cte() {
        let reads = r#"[{"Plan":{"Node Type":"Seq Scan","Plan Rows":7}}]"#;
        assert_eq!(rows(reads), None);
        let with = r#"[{"Plan":{"Node Type":"CTE Scan","Plan Rows":3,"Plans":[
            {"Node Type":"ModifyTable","Parent Relationship":"InitPlan","Plan Rows":3,"Plans":[
              {"Node Type":"Seq Scan","Parent Relationship":"Outer","Plan Rows":40},
              {"Node Type":"Seq Scan","Parent Relationship":"InitPlan","Plan Rows":999}]}]}}]"#;
        assert_eq!(rows(with), Some(40.0));
    }

    #[test]
    fn search_path_sql_quotes_schemas_and_omits_temporary_ones() {
        let path = ["pg_temp_3", "pg_catalog", "a\"; DROP"].map(str::to_owned);
        let set = search_path_sql(&path);
        assert_eq!(set, r#"SET LOCAL search_path = "pg_catalog", "a""; DROP""#);
        assert_eq!(search_path_sql(&[]), "SET LOCAL search_path = pg_catalog");
    }
}
