//! Gets the optimizer's estimate of the rows that a held statement examines.

use std::time::Duration;

use writ_edge_mysql::estimate::{RowEstimateQuery, rows_in_plan};

use super::open_reader;
use crate::upstream::ConnectTarget;

/// The time for which an approval request waits for its estimate.
const ESTIMATE_WAIT_MAX: Duration = Duration::from_secs(2);

/// Returns the estimate, or `None` if the server gives none in time. It uses a connection of its own, so that the
/// session's warnings, variables and locks stay as they are.
pub(crate) async fn estimate_rows(
    target: ConnectTarget<'_>,
    query: RowEstimateQuery,
) -> Option<f64> {
    let ask = async {
        let mut connection = open_reader(target, &query.database, 1).await.ok()?;
        let mut plan = Some(Vec::new());
        for statement in &query.statements {
            if plan.is_some() {
                plan = connection.query(statement).await.ok();
            }
        }
        connection.close().await;
        rows_in_plan(&plan?)
    };
    tokio::time::timeout(ESTIMATE_WAIT_MAX, ask).await.ok().flatten()
}
