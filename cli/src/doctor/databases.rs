//! The checks that query each database through an edge, as the caller. The lake records them.

use tokio_postgres::Client;
use writ_model::config::BEHIND_POOLER_REASON;
use writ_model::config::{DatabaseEngine, LoginKind};
use writ_model::database_reference::qualified_name;
use writ_mysql::hardening::{AccountProblem, AccountReport};
use writ_proto::v1;

use super::Report;
use crate::commands::auth::connect_to_edge;
use crate::commands::harden::RoleState;
use crate::commands::harden::mysql::read_account_report;
use crate::failure::Result;
use crate::settings::ClientSettings;
use crate::{client, pg_client};

const REACHABILITY_CHECK: &str = "databases";
const ROLE: &str = "database role";
/// The maximum number of tables or privileges that one finding names.
const LISTED_ITEMS_MAX: usize = 3;

/// The attributes of the edge's login role that let a statement escape PostgreSQL's own checks.
const ROLE_ATTRIBUTES_QUERY: &str = "SELECT rolsuper, rolcreaterole, rolreplication, rolbypassrls FROM pg_roles WHERE rolname = session_user";
/// The tables that the role cannot read, and so cannot sample for classification.
const UNREADABLE_TABLES_QUERY: &str = "\
    SELECT n.nspname || '.' || c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relkind IN ('r', 'p') AND n.nspname !~ '^pg_' AND n.nspname <> 'information_schema' \
    AND NOT (has_schema_privilege(n.oid, 'USAGE') AND has_any_column_privilege(c.oid, 'SELECT')) ORDER BY 1";

/// Lists the first few items, and counts the rest.
fn abbreviate_list(items: &[String], separator: &str) -> String {
    let named =
        items.iter().take(LISTED_ITEMS_MAX).map(String::as_str).collect::<Vec<_>>().join(separator);
    match items.len().saturating_sub(LISTED_ITEMS_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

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

pub(super) async fn check_reachability_and_roles(
    report: &mut Report,
    settings: &ClientSettings,
    databases: &[v1::Database],
    nodes: &[v1::EdgeStatus],
) {
    if databases.is_empty() {
        return report.warn(
            REACHABILITY_CHECK,
            "there is no database",
            "Add one with `writ apply -f writ.yaml`.",
        );
    }

    let served: Vec<_> = databases
        .iter()
        .filter_map(|it| Some((it, check_edges_reach_database(report, it, nodes)?)))
        .collect();
    report.pass_if_no_findings(
        REACHABILITY_CHECK,
        "every edge reaches the databases of its environment",
    );

    let mut is_complete = served.len() == databases.len();
    for (database, edge) in &served {
        let name = qualified_name(&database.environment, &database.name);
        let checked = match client::engine_of(database) {
            Ok(DatabaseEngine::Postgresql) => check_roles(report, settings, database, edge).await,
            Ok(DatabaseEngine::Mysql) => check_mysql_database(report, settings, database).await,
            Err(failure) => Err(failure),
        };
        if let Err(failure) = checked {
            is_complete = false;
            let fix = format!("Check that `writ connect {name}` works from this machine.");
            report.warn(ROLE, format!("{name} was not checked: {failure}"), fix);
        }
    }

    if is_complete
        && databases
            .iter()
            .any(|it| client::engine_of(it).is_ok_and(|it| it.properties().has_column_privileges))
    {
        report.pass_if_no_findings(ROLE, "can read every table, and has no dangerous attribute");
        report.pass_if_no_findings(
            LoginKind::Restricted.as_str(),
            "can read the unmasked columns and nothing else",
        );
        report.pass_if_no_findings(
            LoginKind::Writer.as_str(),
            "can change rows, but cannot read masked columns or change tables",
        );
    }
}

/// Reports the edges that have not reached `database`, and returns the address of one that has.
fn check_edges_reach_database<'a>(
    report: &mut Report,
    database: &v1::Database,
    nodes: &'a [v1::EdgeStatus],
) -> Option<&'a str> {
    let name = qualified_name(&database.environment, &database.name);
    let environment = &database.environment;
    let edges = || nodes.iter().filter(|it| it.connected && it.environment == *environment);
    if edges().next().is_none() {
        let fix = format!(
            "Start an edge, or add one with `writ join-token edge --environment {environment}`."
        );
        report.fail(REACHABILITY_CHECK, format!("no edge serves {name}"), fix);
    }

    for edge in edges().filter(|it| it.unreachable_databases.contains(&database.name)) {
        let fix = match edge.behind_pooler.contains(&database.name) {
            true => format!("Use the address of PostgreSQL itself: {BEHIND_POOLER_REASON}."),
            false => "Check the host, the password file, `tls`, and that the server accepts the edge's address (pg_hba.conf).".to_owned(),
        };
        let cause = edge
            .database_errors
            .get(&database.name)
            .map(|it| format!(": {it}"))
            .unwrap_or_default();
        report.fail(REACHABILITY_CHECK, format!("{} has not reached {name}{cause}", edge.id), fix);
    }

    edges()
        .find(|it| !it.draining && !it.unreachable_databases.contains(&database.name))
        .map(|it| it.address.as_str())
}

async fn check_mysql_database(
    report: &mut Report,
    settings: &ClientSettings,
    database: &v1::Database,
) -> Result<()> {
    let v1::Database { name, environment, username, .. } = database;
    let reference = qualified_name(environment, name);
    if !client::has_edge_port(&mut client::connect(settings).await?, environment, name).await? {
        report.fail(
            "MySQL ports",
            format!("no edge has a port for {reference}"),
            client::mysql_port_hint(name),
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
            ROLE,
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

async fn check_roles(
    report: &mut Report,
    settings: &ClientSettings,
    database: &v1::Database,
    edge: &str,
) -> Result<()> {
    let name = qualified_name(&database.environment, &database.name);
    let session = connect_to_edge(settings, edge, &name).await?;
    check_login_role_privileges(report, &session, &name, &database.username).await?;

    for (kind, login) in
        [(LoginKind::Restricted, &database.restricted), (LoginKind::Writer, &database.writer)]
    {
        let Some(login) = login else {
            if database.roles.is_empty() {
                let fix = format!(
                    "Let PostgreSQL protect masked columns too: `writ databases harden {name} --apply`."
                );
                report.warn(
                    kind.as_str(),
                    format!("{name} has none, so the edge is the only barrier"),
                    fix,
                );
            }
            continue;
        };

        let problems = RoleState::read(&session, kind, &login.username).await?.privilege_problems();
        let problems: Vec<String> =
            problems.iter().map(|it| format!("{}: {}", it.object, it.description)).collect();
        if !problems.is_empty() {
            let fix = format!(
                "`writ databases harden {name} --check` lists all of them, and --apply resets the role's grants."
            );
            report.fail(
                kind.as_str(),
                format!("{} on {name}: {}", login.username, abbreviate_list(&problems, "; ")),
                fix,
            );
        }
    }

    Ok(())
}

async fn check_login_role_privileges(
    report: &mut Report,
    session: &Client,
    name: &str,
    role: &str,
) -> Result<()> {
    let quoted = format!("\"{}\"", role.replace('"', "\"\""));
    for row in pg_client::query_rows(session, ROLE_ATTRIBUTES_QUERY).await? {
        let attributes =
            ["SUPERUSER", "CREATEROLE", "REPLICATION", "BYPASSRLS"].into_iter().enumerate();
        for (index, attribute) in attributes.filter(|(index, _)| row.get(*index) == Some("t")) {
            let severity =
                if index == 0 { super::Severity::Failure } else { super::Severity::Warning };
            let fix = format!(
                "Use a role with only your applications' privileges, or run: ALTER ROLE {quoted} NO{attribute};"
            );
            report.add(severity, ROLE, format!("{role} on {name} has {attribute}"), fix);
        }
    }

    let tables: Vec<String> = pg_client::query_rows(session, UNREADABLE_TABLES_QUERY)
        .await?
        .iter()
        .filter_map(|row| row.get(0).map(str::to_owned))
        .collect();
    if !tables.is_empty() {
        let fix = format!(
            "If people need these tables, grant {quoted} USAGE on the schema and SELECT on them."
        );
        report.warn(
            ROLE,
            format!("{role} on {name} cannot read {}", abbreviate_list(&tables, ", ")),
            fix,
        );
    }

    Ok(())
}
