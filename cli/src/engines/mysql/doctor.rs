//! The checks of a MySQL database's port.

use writ_model::database_reference::qualified_name;
use writ_proto::v1;

use super::MysqlEngine;
use crate::client;
use crate::doctor_report::Report;
use crate::engines::doctor::DatabaseChecker;
use crate::failure::Result;
use crate::settings::ClientSettings;

#[tonic::async_trait(?Send)]
impl DatabaseChecker for MysqlEngine {
    /// Checks that an edge has a port for the database.
    async fn check_database(
        &self,
        report: &mut Report,
        settings: &ClientSettings,
        database: &v1::Database,
        _: &str,
    ) -> Result<()> {
        let v1::Database { name, environment, .. } = database;
        let reference = qualified_name(environment, name);

        let mut admin = client::connect(settings).await?;
        let has_port = client::has_edge_port(&mut admin, environment, name).await?;
        if !has_port {
            let message = format!("no edge has a port for {reference}");
            report.fail("MySQL ports", message, port_hint(name));
            return Ok(());
        }
        report.pass_if_no_findings("MySQL ports", "every MySQL database has a port on an edge");
        Ok(())
    }

    fn missing_port_hint(&self, name: &str) -> Option<String> {
        Some(port_hint(name))
    }
}

/// Returns the way to give a MySQL database a port on an edge.
fn port_hint(name: &str) -> String {
    format!("Add `mysql_listen = [\"{name}=0.0.0.0:3306\"]` to edge.toml, and restart the edge.")
}
