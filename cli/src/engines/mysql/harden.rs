//! `writ databases harden` for a MySQL database.

use serde_json::{Value, json};
use writ_edge_mysql::EdgeCall;
use writ_model::config::LoginKind;
use writ_mysql::hardening::{AccountProblem, AccountReport, quote_account, setup_statements};
use writ_proto::v1;

use super::{ChosenRole, PROBLEM_COLUMNS, SetupOptions, SetupScript, apply_script, print_script};
use crate::commands::connect::call_mysql_edge;
use crate::failure::{CommandOutcome, Result};
use crate::output::{print_note, print_rows_wrapped};
use crate::settings::ClientSettings;

/// Asks an edge to check the privileges of the database's accounts.
pub(crate) async fn read_account_report(
    settings: &ClientSettings,
    database: &str,
    edge: Option<&str>,
) -> Result<AccountReport> {
    call_mysql_edge(settings, database, edge, EdgeCall::AccountReport).await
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

pub(super) async fn check(
    settings: &ClientSettings,
    database: &str,
    edge: Option<&str>,
    roles: &[ChosenRole],
) -> Result<CommandOutcome> {
    let mut problems = read_account_report(settings, database, edge).await?.limited;
    let is_wanted =
        |role: &&ChosenRole| !role.is_in_use && (role.is_named || role.kind == LoginKind::Writer);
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

/// Prints the script, or runs it if there are `options`.
pub(super) async fn set_up(
    settings: &ClientSettings,
    entry: v1::Database,
    database: &str,
    edge: Option<&str>,
    roles: &[ChosenRole],
    options: Option<SetupOptions>,
) -> Result<CommandOutcome> {
    let objects = read_account_report(settings, database, edge).await?.objects;
    let statements: Vec<String> =
        roles.iter().flat_map(|it| setup_statements(it.kind, &it.name, &objects)).collect();

    let Some(options) = options else {
        let unlock = |it: &ChosenRole| {
            format!("-- ALTER USER {} IDENTIFIED BY '…' ACCOUNT UNLOCK;\n", quote_account(&it.name))
        };
        let lines = statements.iter().map(|it| format!("{it};\n"));
        let passwords = ["-- Then give each new account its password:\n".to_owned()]
            .into_iter()
            .chain(roles.iter().map(unlock));
        print_script(
            settings,
            &entry,
            database,
            roles,
            &lines.chain(passwords).collect::<String>(),
        );
        return Ok(CommandOutcome::Done);
    };

    apply_script(settings, entry, database, roles, SetupScript::Mysql(&statements), options)
        .await?;
    print_problems(settings, &read_account_report(settings, database, edge).await?.limited);
    Ok(CommandOutcome::Done)
}

/// Returns the account of the caller's sessions, and a description of what limits them.
pub(super) async fn query_session_account(
    settings: &ClientSettings,
    database: &str,
) -> Result<(String, String)> {
    let (kind, account): (String, String) =
        call_mysql_edge(settings, database, None, EdgeCall::SessionLogin).await?;
    let of_server =
        if kind == LoginKind::Main.as_str() { "" } else { ", and the server refuses DDL" };
    Ok((account, format!("{kind}: only the edge enforces masks{of_server}")))
}
