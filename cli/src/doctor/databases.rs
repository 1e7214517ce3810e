//! The checks that query each database through an edge, as the caller. The lake records them.

use std::collections::BTreeSet;

use writ_decision::limited_roles::{RoleAction, RoleProblem, RoleReport, RoleRequest};
use writ_model::config::{BEHIND_POOLER_REASON, DatabaseEngine};
use writ_model::database_reference::qualified_name;
use writ_proto::v1;

use super::Report;
use crate::doctor_report::Severity;
use crate::engines::doctor::{ROLE_CHECK, abbreviate_list};
use crate::role_client::ask_edge;
use crate::settings::ClientSettings;
use crate::{client, engines};

const REACHABILITY_CHECK: &str = "databases";
const LIMITED_ROLES_CHECK: &str = "limited roles";
const BARRIERS_CHECK: &str = "barriers";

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
        report.pass_if_no_findings(
            ROLE_CHECK,
            "can read every table, and has no dangerous attribute",
        );
        report.pass_if_no_findings(
            LIMITED_ROLES_CHECK,
            "have the privileges that their sessions need, and no others",
        );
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
    checker.check_database(report, settings, database, edge).await?;

    let name = qualified_name(&database.environment, &database.name);
    let request = RoleRequest::new(RoleAction::Check);
    let roles = match ask_edge(settings, &name, Some(edge), &request).await? {
        Ok(roles) => roles,
        Err(error) => {
            let fix = format!("Correct that, and run `writ databases harden {name} --check`.");
            report.fail(LIMITED_ROLES_CHECK, format!("{name}: {error}"), fix);
            return Ok(());
        }
    };
    if !roles.main_login_problems.is_empty() {
        let fix = format!(
            "Give {} all privileges on your own databases WITH GRANT OPTION. Grant what it lacks, and revoke its other privileges on the server.",
            database.username
        );
        report.warn(ROLE_CHECK, describe_problems(&name, &roles.main_login_problems), fix);
    }

    // A database that maps principals to its own roles needs no others.
    let harden = format!("writ databases harden {name}");
    if database.no_roles {
        if database.roles.is_empty() {
            let message = format!("{name} has none, so the edge is the only barrier");
            report.warn(LIMITED_ROLES_CHECK, message, format!("Create them: `{harden} --apply`."));
        }
        return Ok(());
    }

    if !roles.problems.is_empty() {
        let fix = format!(
            "`{harden} --check` lists all of them. --apply creates missing roles, and resets their grants."
        );
        report.fail(LIMITED_ROLES_CHECK, describe_problems(&name, &roles.problems), fix);
    }
    if !roles.obstacles.is_empty() {
        let objects: Vec<String> = roles.obstacles.iter().map(|it| it.object.clone()).collect();
        let message =
            format!("{name}: these fail under the roles: {}", abbreviate_list(&objects, "; "));
        report.fail(
            LIMITED_ROLES_CHECK,
            message,
            format!("`{harden} --check` prints the remedies."),
        );
    }
    let barriers = describe_barriers(&name, client::engine_of(database)?, &roles);
    report.add(Severity::Ok, BARRIERS_CHECK, barriers, "");
    Ok(())
}

fn describe_problems(database: &str, problems: &[RoleProblem]) -> String {
    let describe = |it: &RoleProblem| match it.role == it.object {
        true => format!("{}: {}", it.role, it.description),
        false => format!("{}, {}: {}", it.role, it.object, it.description),
    };
    let descriptions: Vec<String> = problems.iter().map(describe).collect();
    format!("{database}: {}", abbreviate_list(&descriptions, "; "))
}

/// Says which masks the server enforces besides the edge.
fn describe_barriers(database: &str, engine: DatabaseEngine, roles: &RoleReport) -> String {
    let engine = engine.properties();
    let mut exceptions = BTreeSet::from(["sessions on the main login".to_owned()]);
    for role in roles.roles.iter().filter(|role| !role.reads_masked.is_empty()) {
        exceptions.insert(format!("{} ({})", role.reads_masked, role.needed_by));
    }
    let exceptions = Vec::from_iter(exceptions).join("; ");
    format!("{database}: the edge and {} both enforce masks, except for {exceptions}", engine.label)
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
