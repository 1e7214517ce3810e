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
    /// Checks that an edge (Writ's proxy) has a port for a MySQL database, and that the accounts
    /// with which edges log in have the right privileges. Adds the findings to `report`.
    async fn check_database(
        &self,
        report: &mut Report,
        settings: &ClientSettings,
        database: &v1::Database,
        _: &str,
    ) -> Result<()> {
        let v1::Database { name, environment, username, .. } = database;
        let reference = qualified_name(environment, name);

        // The remaining checks connect to an edge, which needs a port for this database.
        let mut admin = client::connect(settings).await?;
        let has_port = client::has_edge_port(&mut admin, environment, name).await?;
        if !has_port {
            let message = format!("no edge has a port for {reference}");
            report.fail("MySQL ports", message, port_hint(name));
            return Ok(());
        }
        report.pass_if_no_findings("MySQL ports", "every MySQL database has a port on an edge");

        let AccountReport { main: main_problems, limited: limited_problems, .. } =
            read_account_report(settings, &reference, None).await?;

        // Problems of the main account are only warnings.
        if !main_problems.is_empty() {
            let fix =
                format!("Give {username} all privileges on your own databases, and none ON *.*.");
            report.warn(ROLE_CHECK, describe_problems(&reference, &main_problems), fix);
        }

        // Sessions in which columns are masked use limited accounts, so that MySQL protects those
        // columns too. A faulty limited account is a failure, and a missing one is a warning.
        let check = LoginKind::Writer.as_str();
        let fix = format!("Run `writ databases harden {reference} --apply`.");
        if !limited_problems.is_empty() {
            report.fail(check, describe_problems(&reference, &limited_problems), fix);
        } else if database.writer.is_none() {
            let message =
                format!("{reference} has none, so masked sessions use the account {username}");
            report.warn(check, message, fix);
        }

        Ok(())
    }

    fn missing_port_hint(&self, name: &str) -> Option<String> {
        Some(port_hint(name))
    }
}

/// Returns one line that lists the account problems of the database `reference`.
fn describe_problems(reference: &str, problems: &[AccountProblem]) -> String {
    let descriptions: Vec<String> = problems
        .iter()
        .map(|problem| format!("{} {} on {}", problem.account, problem.description, problem.object))
        .collect();
    format!("{reference}: {}", abbreviate_list(&descriptions, "; "))
}

/// Returns the way to give a MySQL database a port on an edge.
fn port_hint(name: &str) -> String {
    format!("Add `mysql_listen = [\"{name}=0.0.0.0:3306\"]` to edge.toml, and restart the edge.")
}
