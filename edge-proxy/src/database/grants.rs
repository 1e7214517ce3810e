//! Reads which columns a database's restricted role may select.

use writ_edge_core::policy_gate::restricted::ColumnGrants;

use super::{DatabaseReadError, ask, only_text};
use crate::upstream::UpstreamConnection;

/// Returns the privileges of `role`, including those of PUBLIC. A role that does not exist has none.
pub(super) async fn read(
    upstream: &mut UpstreamConnection,
    role: &str,
) -> Result<ColumnGrants, DatabaseReadError> {
    let role = role.replace('\'', "''");
    let query = format!(
        "SELECT COALESCE(json_object_agg(attrelid, numbers), '{{}}') FROM (
           SELECT a.attrelid, json_agg(a.attnum) AS numbers
           FROM pg_attribute AS a JOIN pg_roles AS r ON r.rolname = '{role}'
           WHERE a.attrelid >= 16384 AND a.attnum > 0 AND has_column_privilege(r.oid, a.attrelid, a.attnum, 'SELECT')
           GROUP BY a.attrelid) AS granted"
    );
    let json = only_text(ask(upstream, &query).await?)?;
    serde_json::from_str(&json).map(ColumnGrants).map_err(|_| DatabaseReadError::Shape)
}
