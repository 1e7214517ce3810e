//! The checks that query each database through an edge, as the caller. The lake records them.

use writ_model::config::{BEHIND_POOLER_REASON, LoginKind};
use writ_model::database_reference::qualified_name;
use writ_proto::v1;

use super::Report;
use crate::engines::doctor::ROLE_CHECK;
use crate::settings::ClientSettings;
use crate::{client, engines};

const REACHABILITY_CHECK: &str = "databases";

/// Lists the unprotected environments.
pub(super) fn check_environments_protected(report: &mut Report, environments: &[v1::Environment]) {
    const CHECK: &str = "protection";
    let unprotected: Vec<&str> = environments
        .iter()
        .filter(|it| it.protected == Some(false))
        .map(|it| it.name.as_str())
        .collect();

    let summary = if unprotected.is_empty() {
        "every environment is protected".to_owned()
    } else {
        format!("declared unprotected: {}", unprotected.join(", "))
    };
    report.pass_if_no_findings(CHECK, summary);
}

/// Checks that the edges reach each database, and that the roles there have the right privileges.
pub(super) async fn check_reachability_and_roles(
    report: &mut Report,
    settings: &ClientSettings,
    databases: &[v1::Database],
    nodes: &[v1::EdgeStatus],
) {
    if databases.is_empty() {
        let fix = "Add one with `writ apply -f writ.yaml`.";
        report.warn(REACHABILITY_CHECK, "there is no database", fix);
        return;
    }

    // Report the edges (Writ's proxies) that cannot reach a database, and keep the address of one
    // that can.
    let mut served = Vec::new();
    for database in databases {
        if let Some(edge) = check_edges_reach_database(report, database, nodes) {
            served.push((database, edge));
        }
    }
    let summary = "every edge reaches the databases of its environment";
    report.pass_if_no_findings(REACHABILITY_CHECK, summary);

    // Check the roles of each database through its edge.
    let mut checked_count = 0;
    for (database, edge) in served {
        match check_roles(report, settings, database, edge).await {
            Ok(()) => checked_count += 1,
            Err(failure) => {
                let name = qualified_name(&database.environment, &database.name);
                let fix = format!("Check that `writ connect {name}` works from this machine.");
                report.warn(ROLE_CHECK, format!("{name} was not checked: {failure}"), fix);
            }
        }
    }

    // The role checks are reported as passed only if no database was skipped.
    if checked_count == databases.len() {
        pass_role_checks(report, databases);
    }
}

/// Runs the role checks of the database's engine through the edge at the address `edge`.
async fn check_roles(
    report: &mut Report,
    settings: &ClientSettings,
    database: &v1::Database,
    edge: &str,
) -> crate::failure::Result<()> {
    let checker = engines::commands_for(client::engine_of(database)?).doctor;
    checker.check_database(report, settings, database, edge).await
}

/// Passes each role check that has no findings. The summaries describe column privileges, so they
/// are left out if no database's engine has those.
fn pass_role_checks(report: &mut Report, databases: &[v1::Database]) {
    let has_column_privileges = |database: &v1::Database| {
        client::engine_of(database).is_ok_and(|engine| engine.properties().has_column_privileges)
    };
    if !databases.iter().any(has_column_privileges) {
        return;
    }

    let role_checks = [
        (ROLE_CHECK, "can read every table, and has no dangerous attribute"),
        (LoginKind::Restricted.as_str(), "can read the unmasked columns and nothing else"),
        (
            LoginKind::Writer.as_str(),
            "can change rows, but cannot read masked columns or change tables",
        ),
    ];
    for (check, summary) in role_checks {
        report.pass_if_no_findings(check, summary);
    }
}

/// Reports the edges that have not reached `database`, and returns the address of one that has.
fn check_edges_reach_database<'a>(
    report: &mut Report,
    database: &v1::Database,
    nodes: &'a [v1::EdgeStatus],
) -> Option<&'a str> {
    let environment = &database.environment;
    let name = qualified_name(environment, &database.name);

    // Only the connected edges of the database's environment can serve it.
    let edges: Vec<&v1::EdgeStatus> =
        nodes.iter().filter(|node| node.connected && node.environment == *environment).collect();
    if edges.is_empty() {
        let fix = format!(
            "Start an edge, or add one with `writ join-token edge --environment {environment}`."
        );
        report.fail(REACHABILITY_CHECK, format!("no edge serves {name}"), fix);
        return None;
    }

    let (failing_edges, working_edges): (Vec<_>, Vec<_>) =
        edges.into_iter().partition(|edge| edge.has_reached(&database.name) != Some(true));

    for edge in failing_edges {
        if edge.has_reached(&database.name).is_none() {
            let message =
                format!("{} has too many unreachable databases to report on {name}", edge.id);
            report.warn(REACHABILITY_CHECK, message, "Fix the others, and run this again.");
            continue;
        }

        let mut message = format!("{} has not reached {name}", edge.id);
        if let Some(error) = edge.database_errors.get(&database.name) {
            message += &format!(": {error}");
        }

        let fix = if edge.behind_pooler.contains(&database.name) {
            format!("Use the address of PostgreSQL itself: {BEHIND_POOLER_REASON}.")
        } else {
            "Check the host, the password file, `tls`, and that the server accepts the edge's address (pg_hba.conf).".to_owned()
        };
        report.fail(REACHABILITY_CHECK, message, fix);
    }

    // A draining edge accepts no new sessions.
    let usable_edge = working_edges.into_iter().find(|edge| !edge.draining)?;
    Some(usable_edge.address.as_str())
}
