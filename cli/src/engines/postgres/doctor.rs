//! The checks of a PostgreSQL database's roles.

use tokio_postgres::Client;
use writ_model::database_reference::qualified_name;
use writ_proto::v1;

use super::PostgresEngine;
use super::queries::open_session;
use crate::doctor_report::{Report, Severity};
use crate::engines::doctor::{DatabaseChecker, ROLE_CHECK, abbreviate_list};
use crate::failure::Result;
use crate::pg_client;
use crate::settings::ClientSettings;

/// The attributes of the edge's login role that let a statement escape PostgreSQL's own checks.
/// Since PostgreSQL 16, CREATEROLE gives power only over the roles that it creates.
const ROLE_ATTRIBUTES_QUERY: &str = "SELECT rolsuper, rolcreaterole AND current_setting('server_version_num')::int < 160000, \
    rolreplication, rolbypassrls FROM pg_roles WHERE rolname = session_user";
/// The tables that the role cannot read, and so cannot sample for classification.
const UNREADABLE_TABLES_QUERY: &str = "\
    SELECT n.nspname || '.' || c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relkind IN ('r', 'p') AND n.nspname !~ '^pg_' AND n.nspname <> 'information_schema' \
    AND NOT (has_schema_privilege(n.oid, 'USAGE') AND has_any_column_privilege(c.oid, 'SELECT')) ORDER BY 1";

#[tonic::async_trait(?Send)]
impl DatabaseChecker for PostgresEngine {
    /// Checks the attributes and the privileges of the main login.
    async fn check_database(
        &self,
        report: &mut Report,
        settings: &ClientSettings,
        database: &v1::Database,
        edge: &str,
    ) -> Result<()> {
        let name = qualified_name(&database.environment, &database.name);
        let session = open_session(settings, edge, &name).await?;
        check_login_role_privileges(report, &session, &name, &database.username).await
    }

    fn missing_port_hint(&self, _: &str) -> Option<String> {
        None
    }
}

/// Reports if `role`, which the edge logs in with, has too many or too few privileges on the
/// database `name`.
async fn check_login_role_privileges(
    report: &mut Report,
    session: &Client,
    name: &str,
    role: &str,
) -> Result<()> {
    let quoted_role = format!("\"{}\"", role.replace('"', "\"\""));

    // These attributes let a statement escape PostgreSQL's own checks. The query returns one
    // Boolean column for each, in this order.
    let attributes = ["SUPERUSER", "CREATEROLE", "REPLICATION", "BYPASSRLS"];
    let attribute_rows = pg_client::query_rows(session, ROLE_ATTRIBUTES_QUERY).await?;
    for row in attribute_rows {
        for (column, attribute) in attributes.into_iter().enumerate() {
            let has_attribute = row.get(column) == Some("t");
            if !has_attribute {
                continue;
            }

            let severity =
                if attribute == "SUPERUSER" { Severity::Failure } else { Severity::Warning };
            let message = format!("{role} on {name} has {attribute}");
            let advice = match attribute {
                "CREATEROLE" => {
                    "Before PostgreSQL 16, that lets it grant itself almost any role. Let `writ databases harden --admin-username` create the limited roles, and"
                }
                _ => "Use a role with only your applications' privileges, or",
            };
            let fix = format!("{advice} run: ALTER ROLE {quoted_role} NO{attribute};");
            report.add(severity, ROLE_CHECK, message, fix);
        }
    }

    // A table that the role cannot read cannot be sampled for classification.
    let table_rows = pg_client::query_rows(session, UNREADABLE_TABLES_QUERY).await?;
    let tables: Vec<String> =
        table_rows.iter().filter_map(|row| row.get(0)).map(str::to_owned).collect();
    if !tables.is_empty() {
        let message = format!("{role} on {name} cannot read {}", abbreviate_list(&tables, ", "));
        let fix = format!(
            "If people need these tables, grant {quoted_role} USAGE on the schema and SELECT on them."
        );
        report.warn(ROLE_CHECK, message, fix);
    }

    Ok(())
}
