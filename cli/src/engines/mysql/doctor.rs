//! The checks of a MySQL database's port and accounts.

use writ_model::config::LoginKind;
use writ_model::database_reference::qualified_name;
use writ_mysql::hardening::{AccountProblem, AccountReport};
use writ_proto::v1;

use super::MysqlEngine;
use super::harden::read_account_report;
use crate::client;
use crate::doctor_report::Report;
use crate::engines::doctor::{DatabaseChecker, ROLE_CHECK, abbreviate_list};
use crate::failure::Result;
use crate::settings::ClientSettings;

#[tonic::async_trait(?Send)]
impl DatabaseChecker for MysqlEngine {
    async fn check_database(
        &self,
        report: &mut Report,
        settings: &ClientSettings,
        database: &v1::Database,
        _: &str,
    ) -> Result<()> {
        let v1::Database { name, environment, username, .. } = database;
        let reference = qualified_name(environment, name);
        let mut admin = client::connect(settings).await?;
        let has_port = client::has_edge_port(&mut admin, environment, name).await?;
        if !has_port {
            report.fail(
                "MySQL ports",
                format!("no edge has a port for {reference}"),
                port_hint(name),
            );
            return Ok(());
        }
        report.pass_if_no_findings("MySQL ports", "every MySQL database has a port on an edge");

        let AccountReport { main, limited, .. } =
            read_account_report(settings, &reference, None).await?;
        let list = |problems: &[AccountProblem]| {
            let lines: Vec<String> = problems
                .iter()
                .map(|it| format!("{} {} on {}", it.account, it.description, it.object))
                .collect();
            format!("{reference}: {}", abbreviate_list(&lines, "; "))
        };

        if !main.is_empty() {
            report.warn(
                ROLE_CHECK,
                list(&main),
                format!("Give {username} all privileges on your own databases, and none ON *.*."),
            );
        }

        let check = LoginKind::Writer.as_str();
        let fix = format!("Run `writ databases harden {reference} --apply`.");
        if !limited.is_empty() {
            report.fail(check, list(&limited), fix);
        } else if database.writer.is_none() {
            report.warn(
                check,
                format!("{reference} has none, so masked sessions use the account {username}"),
                fix,
            );
        }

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
