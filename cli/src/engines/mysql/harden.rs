//! `writ databases harden` for a MySQL database.

use serde_json::{Value, json};
use writ_edge_mysql::EdgeCall;
#[cfg(feature = "edge")]
use writ_edge_proxy::database::role_setup::RoleSetupError;
use writ_model::config::LoginKind;
use writ_mysql::hardening::{AccountProblem, AccountReport, quote_account, setup_statements};

use super::MysqlEngine;
use super::connect::call_edge;
#[cfg(feature = "edge")]
use crate::engines::harden::RoleSetup;
use crate::engines::harden::{
    ChosenRole, HardenTarget, PROBLEM_COLUMNS, RoleHardener, SetupScript,
};
use crate::failure::{CommandOutcome, Result};
use crate::output::{print_note, print_rows_wrapped};
use crate::settings::ClientSettings;

#[tonic::async_trait(?Send)]
impl RoleHardener for MysqlEngine {
    async fn check(&self, target: &mut HardenTarget<'_>) -> Result<CommandOutcome> {
        let HardenTarget { settings, database, roles, .. } = *target;
        let mut problems =
            read_account_report(settings, database, target.edge.as_deref()).await?.limited;
        let is_wanted = |role: &&ChosenRole| {
            !role.is_in_use && (role.is_named || role.kind == LoginKind::Writer)
        };
        problems.extend(roles.iter().filter(is_wanted).map(|role| AccountProblem {
            account: role.name.clone(),
            object: "login".to_owned(),
            description: "the edges do not use this account".to_owned(),
        }));

        print_problems(settings, &problems);
        if problems.is_empty() {
            return Ok(CommandOutcome::Done);
        }

        print_note(&format!(
            "`writ databases harden {database} --apply` creates missing accounts and resets their own privileges. Revoke roles and grants to PUBLIC by hand."
        ));
        Ok(CommandOutcome::No)
    }

    async fn build_script(&self, target: &mut HardenTarget<'_>) -> Result<SetupScript> {
        let HardenTarget { settings, database, roles, .. } = *target;
        let objects =
            read_account_report(settings, database, target.edge.as_deref()).await?.objects;
        let queries: Vec<String> =
            roles.iter().flat_map(|it| setup_statements(it.kind, &it.name, &objects)).collect();

        let mut text: String = queries.iter().map(|it| format!("{it};\n")).collect();
        text.push_str("-- Then give each new account its password:\n");
        for role in roles {
            let account = quote_account(&role.name);
            text.push_str(&format!("-- ALTER USER {account} IDENTIFIED BY '…' ACCOUNT UNLOCK;\n"));
        }
        Ok(SetupScript { text, queries })
    }

    #[cfg(feature = "edge")]
    async fn run_script(&self, setup: &RoleSetup<'_>) -> std::result::Result<(), RoleSetupError> {
        let queries = &setup.script.queries;
        writ_edge_proxy::engines::mysql::set_up_accounts(
            setup.admin,
            setup.credentials,
            queries,
            setup.logins,
        )
        .await
    }

    #[cfg(feature = "edge")]
    fn required_privileges(&self) -> &'static str {
        "create users and grant privileges"
    }

    async fn print_remaining_problems(&self, target: &mut HardenTarget<'_>) -> Result<()> {
        let report =
            read_account_report(target.settings, target.database, target.edge.as_deref()).await?;
        print_problems(target.settings, &report.limited);
        Ok(())
    }
}

/// Asks an edge to check the privileges of the database's accounts.
pub(super) async fn read_account_report(
    settings: &ClientSettings,
    database: &str,
    edge: Option<&str>,
) -> Result<AccountReport> {
    call_edge(settings, database, edge, EdgeCall::AccountReport).await
}

fn print_problems(settings: &ClientSettings, problems: &[AccountProblem]) {
    let row = |it: &AccountProblem| json!({ "role": it.account, "object": it.object, "description": it.description });
    let none = "masked sessions use accounts without DDL, FILE or administrative privileges";
    print_rows_wrapped(
        settings.format,
        &PROBLEM_COLUMNS,
        &problems.iter().map(row).collect::<Vec<Value>>(),
        none,
    );
}
