//! `writ databases harden` for a PostgreSQL database.

use serde_json::{Value, json};
use tokio_postgres::Client;
#[cfg(feature = "edge")]
use writ_edge_proxy::database::role_setup::RoleSetupError;
use writ_model::config::LoginKind;
use writ_postgres::hardening::{ReadableColumns, RolePlan, RolePrivileges, RoleProblem};

use super::PostgresEngine;
use super::queries::open_session;
use crate::edge_route::find_fastest_edge;
#[cfg(feature = "edge")]
use crate::engines::harden::RoleSetup;
use crate::engines::harden::{
    ChosenRole, HardenTarget, PROBLEM_COLUMNS, RoleHardener, SetupScript,
};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{print_note, print_rows_wrapped};
use crate::pg_client;
use crate::settings::ClientSettings;

#[tonic::async_trait(?Send)]
impl RoleHardener for PostgresEngine {
    async fn check(&self, target: &mut HardenTarget<'_>) -> Result<CommandOutcome> {
        let session = open_target_session(target).await?;

        let mut roles: Vec<&ChosenRole> = target.roles.iter().collect();
        if roles.iter().any(|role| role.is_named) {
            roles.retain(|role| role.is_named);
        }

        let states = read_role_states(&session, roles).await?;
        Ok(print_role_problems(target.settings, target.database, &states))
    }

    async fn build_script(&self, target: &mut HardenTarget<'_>) -> Result<SetupScript> {
        let session = open_target_session(target).await?;
        let states = read_role_states(&session, target.roles).await?;

        let text = RoleState::setup_script(&states);
        Ok(SetupScript { queries: vec![text.clone()], text })
    }

    #[cfg(feature = "edge")]
    async fn run_script(&self, setup: &RoleSetup<'_>) -> std::result::Result<(), RoleSetupError> {
        let sql = setup.script.queries.concat();
        writ_edge_proxy::engines::postgres::set_up_roles(
            setup.admin,
            setup.credentials,
            &sql,
            setup.logins,
        )
        .await
    }

    #[cfg(feature = "edge")]
    fn required_privileges(&self) -> &'static str {
        "create roles and owns the tables"
    }

    async fn print_remaining_problems(&self, target: &mut HardenTarget<'_>) -> Result<()> {
        let session = open_target_session(target).await?;
        let states = read_role_states(&session, target.roles).await?;

        let none = "PostgreSQL now protects the masked columns too";
        print_rows_wrapped(target.settings.format, &PROBLEM_COLUMNS, &problem_rows(&states), none);
        Ok(())
    }
}

/// Opens a session on the target's database. All sessions of one command use the same edge.
async fn open_target_session(target: &mut HardenTarget<'_>) -> Result<Client> {
    let edge = match target.edge.take() {
        Some(edge) => edge,
        None => find_fastest_edge(target.settings, target.database).await?,
    };
    let edge = target.edge.insert(edge);
    open_session(target.settings, edge, target.database).await
}

/// A limited role as the edge sees it now.
pub(super) struct RoleState {
    kind: LoginKind,
    name: String,
    readable: ReadableColumns,
    privileges: RolePrivileges,
}

impl RoleState {
    /// Asks the edge about the role `name`, which need not exist.
    pub(super) async fn read(session: &Client, kind: LoginKind, name: &str) -> Result<Self> {
        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.@".contains(&byte)) {
            return Err(Failure::usage(format!(
                "the name of the {} may contain only letters, digits and _ - . @",
                kind.as_str()
            )));
        }

        let rows = pg_client::query_rows(
            session,
            &format!("SELECT * FROM writ.role_privileges('{name}')"),
        )
        .await?;

        let column = |index| rows.first().and_then(|row| row.get(index)).unwrap_or_default();
        let unreadable = |error| {
            Failure::other(format!(
                "the edge's answer cannot be read; use the edge's version of writ: {error}"
            ))
        };
        let readable = serde_json::from_str(column(0)).map_err(unreadable)?;
        let privileges = serde_json::from_str(column(1)).map_err(unreadable)?;
        Ok(Self { kind, name: name.to_owned(), readable, privileges })
    }

    fn to_role_plan(&self) -> RolePlan<'_> {
        RolePlan {
            kind: self.kind,
            name: &self.name,
            readable: &self.readable,
            privileges: &self.privileges,
        }
    }

    /// Returns the differences between the role's privileges and those that it should have.
    pub(super) fn privilege_problems(&self) -> Vec<RoleProblem> {
        self.to_role_plan().find_role_problems()
    }

    /// Returns the script that creates or corrects these roles.
    pub(super) fn setup_script(roles: &[Self]) -> String {
        RolePlan::setup_script(&roles.iter().map(Self::to_role_plan).collect::<Vec<_>>())
    }
}

async fn read_role_states<'a>(
    session: &Client,
    roles: impl IntoIterator<Item = &'a ChosenRole>,
) -> Result<Vec<RoleState>> {
    let mut states = Vec::new();
    for role in roles {
        states.push(RoleState::read(session, role.kind, &role.name).await?);
    }
    Ok(states)
}

fn problem_rows(roles: &[RoleState]) -> Vec<Value> {
    let of_role = |role: &RoleState| -> Vec<Value> {
        let row = |RoleProblem { kind, object, description }| json!({ "role": role.name, "problem": kind, "object": object, "description": description });
        role.privilege_problems().into_iter().map(row).collect()
    };
    roles.iter().flat_map(of_role).collect()
}

/// Prints what is wrong with the limited `roles` of `database`, which should be able to read its
/// unmasked columns and nothing else. Returns `No` if there is any problem.
fn print_role_problems(
    settings: &ClientSettings,
    database: &str,
    roles: &[RoleState],
) -> CommandOutcome {
    let problems = problem_rows(roles);
    let role_names: Vec<&str> = roles.iter().map(|role| role.name.as_str()).collect();
    let message_if_empty = format!(
        "{} can read the unmasked columns of {database} and nothing else",
        role_names.join(" and ")
    );
    print_rows_wrapped(settings.format, &PROBLEM_COLUMNS, &problems, &message_if_empty);

    // An index on a masked column can reveal the order of its values. No privilege prevents a scan
    // in index order, so such an index is a note and not a problem of the roles.
    if let Some(role) = roles.first() {
        for (index, column) in role.readable.ordering_indexes() {
            print_note(&format!(
                "note: the index {index} can return rows in the order of the masked column {column}. \
                 Masked principals need an approval to write that column."
            ));
        }
    }

    if problems.is_empty() {
        return CommandOutcome::Done;
    }
    print_note(&format!(
        "`writ databases harden {database} --apply` creates missing roles and resets their own grants. \
         Change the rest by hand, including grants to PUBLIC."
    ));
    CommandOutcome::No
}
