//! An engine's part of `writ doctor`: the checks of a database's logins, and of its port on the edges.

use writ_proto::v1;

use crate::doctor_report::Report;
use crate::failure::Result;
use crate::settings::ClientSettings;

/// The name of the check of the edge's main login.
pub(crate) const ROLE_CHECK: &str = "database role";
/// The maximum number of tables or privileges that one finding names.
const LISTED_ITEMS_MAX: usize = 3;

/// Checks an engine's databases.
#[tonic::async_trait(?Send)]
pub(crate) trait DatabaseChecker: Sync {
    /// Adds the findings about `database`. `edge` is the main port of an edge that has reached it.
    async fn check_database(
        &self,
        report: &mut Report,
        settings: &ClientSettings,
        database: &v1::Database,
        edge: &str,
    ) -> Result<()>;

    /// Returns the way to give the database `name` a port on an edge, or `None` if it needs no port of its own.
    fn missing_port_hint(&self, name: &str) -> Option<String>;
}

/// Lists the first few items, and counts the rest.
pub(crate) fn abbreviate_list(items: &[String], separator: &str) -> String {
    let named =
        items.iter().take(LISTED_ITEMS_MAX).map(String::as_str).collect::<Vec<_>>().join(separator);
    match items.len().saturating_sub(LISTED_ITEMS_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
