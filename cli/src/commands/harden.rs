//! `writ databases harden`: prints the SQL for a database's restricted role, or checks the role against it.

use serde_json::{Value, json};
use tokio_postgres::{Client, SimpleQueryRow};

use super::auth::connect_to_edge;
use crate::args::HardenArgs;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, note, rows};
use crate::settings::ClientSettings;
use crate::{client, pg_client};

/// Runs `writ databases harden`.
pub(crate) async fn run(settings: &ClientSettings, harden: HardenArgs) -> Result<CommandOutcome> {
    let HardenArgs { name, check, role, edge } = harden;
    let mut admin = client::connect(settings).await?;
    let entry = client::find_database(&mut admin, &name).await?;
    // Only administrators receive an entry's login roles.
    let in_use = entry.restricted.map(|login| login.username);
    let role =
        role.or_else(|| in_use.clone()).unwrap_or_else(|| format!("{}_restricted", entry.name));
    if role == entry.username {
        return Err(Failure::usage(format!(
            "{role} is the edge's main login; choose another --role"
        )));
    }
    if !role.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.@".contains(&byte)) {
        return Err(Failure::usage("--role may contain only letters, digits and _ - . @"));
    }
    let edge = match edge {
        Some(edge) => edge,
        None => super::connect::nearest_edge(settings, &name).await?,
    };
    let session = connect_to_edge(settings, &edge, &name).await?;
    let answer = if check {
        report(settings, &session, &name, &role).await?
    } else {
        let script = script(&session, &role).await?;
        match settings.format {
            OutputFormat::Json => println!("{}", json!({ "role": role, "script": script })),
            _ => print!("{script}"),
        }
        CommandOutcome::Done
    };
    if in_use.as_ref() != Some(&role) && !entry.username.is_empty() {
        note(&format!(
            "note: no session uses {role} yet. Apply the script and give the role a password. Then repeat \
             `writ databases add {name} …` with --restricted-username {role} --restricted-password-file FILE"
        ));
    }
    Ok(answer)
}

/// Asks the edge for the script that creates `role`.
pub(crate) async fn script(session: &Client, role: &str) -> Result<String> {
    let rows = call(session, "hardening_script", role).await?;
    let script = rows.first().and_then(|row| row.get(0));
    script.map(str::to_owned).ok_or_else(|| Failure::no("the edge returned no script"))
}

async fn report(
    settings: &ClientSettings,
    session: &Client,
    database: &str,
    role: &str,
) -> Result<CommandOutcome> {
    let found = call(session, "hardening_check", role).await?;
    let row = |row: &SimpleQueryRow| {
        let problem = row.get(0).unwrap_or_default();
        json!({ "problem": problem, "object": row.get(1), "description": describe(problem) })
    };
    let list: Vec<Value> = found.iter().map(row).collect();
    let none = format!("{role} can read the unmasked columns of {database} and nothing else");
    rows(settings.format, &[("OBJECT", "object"), ("PROBLEM", "description")], &list, &none);
    if list.is_empty() {
        return Ok(CommandOutcome::Done);
    }
    note(&format!(
        "To reset the role's own grants, apply the output of `writ databases harden {database}`. \
         Revoke memberships, attributes and grants to PUBLIC by hand."
    ));
    Ok(CommandOutcome::No)
}

/// Returns a description of each difference between the privileges of `role` and those it should have.
pub(crate) async fn problems(session: &Client, role: &str) -> Result<Vec<String>> {
    let text = |row: &SimpleQueryRow| {
        format!("{}: {}", row.get(1).unwrap_or(role), describe(row.get(0).unwrap_or_default()))
    };
    Ok(call(session, "hardening_check", role).await?.iter().map(text).collect())
}

fn describe(problem: &str) -> &str {
    match problem {
        "no_role" => "the role does not exist, so restricted sessions cannot connect",
        "no_login" => "the role may not log in to this database",
        "attribute" => "the role has this attribute",
        "member" => "the role is a member of this role",
        "reads_masked" => "masked, but the role can read it",
        "writes" => "the role can change this table",
        "security_definer" => "SECURITY DEFINER, and the role can execute it",
        "not_granted" => "not masked, but not granted, so restricted sessions cannot read it",
        other => other,
    }
}

async fn call(session: &Client, function: &str, role: &str) -> Result<Vec<SimpleQueryRow>> {
    let role = role.replace('\'', "''");
    pg_client::rows(session, &format!("SELECT * FROM writ.{function}('{role}')")).await
}
