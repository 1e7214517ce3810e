//! `writ databases harden`: sets up, prints or checks a database's restricted role and writer role.

#[cfg(feature = "edge")]
mod apply;
pub(crate) mod mysql;

use serde_json::{Value, json};
use tokio_postgres::Client;
use writ_model::config::{DatabaseEngine, LoginKind};
use writ_postgres::hardening::{ReadableColumns, RolePlan, RolePrivileges, RoleProblem};
use writ_proto::v1;

#[cfg(feature = "edge")]
use self::apply::apply_script;
use super::auth::connect_to_edge;
use super::databases::LoginOptions;
use crate::args::HardenArgs;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, print_note};
use crate::settings::ClientSettings;
use crate::{client, pg_client};

/// A limited role as the edge sees it now.
pub(crate) struct RoleState {
    kind: LoginKind,
    name: String,
    readable: ReadableColumns,
    privileges: RolePrivileges,
}

impl RoleState {
    /// Asks the edge about the role `name`, which need not exist.
    pub(crate) async fn read(session: &Client, kind: LoginKind, name: &str) -> Result<Self> {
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
    pub(crate) fn privilege_problems(&self) -> Vec<RoleProblem> {
        self.to_role_plan().find_role_problems()
    }

    /// Returns the script that creates or corrects these roles.
    pub(crate) fn setup_script(roles: &[Self]) -> String {
        RolePlan::setup_script(&roles.iter().map(Self::to_role_plan).collect::<Vec<_>>())
    }
}

/// A limited role that the command works on.
struct ChosenRole {
    kind: LoginKind,
    name: String,
    /// The source of its password, if the options or the database's entry name one.
    #[cfg_attr(not(feature = "edge"), expect(dead_code, reason = "only --apply uses it"))]
    credential: Option<v1::CredentialRef>,
    /// True if the options or the entry name the role.
    is_named: bool,
    /// True if the edges use it.
    is_in_use: bool,
}

fn resolve_limited_roles(
    entry: &v1::Database,
    given: [LoginOptions; 2],
) -> Result<Vec<ChosenRole>> {
    let known = [
        (LoginKind::Restricted, &entry.restricted, "restricted"),
        (LoginKind::Writer, &entry.writer, "writer"),
    ];

    let choose = |((kind, known, suffix), given): (
        (LoginKind, &Option<v1::LimitedLogin>, &str),
        LoginOptions,
    )| {
        let name = given.username.or_else(|| Some(known.as_ref()?.username.clone()));
        let is_named = name.is_some();
        let name = name.unwrap_or_else(|| format!("{}_{suffix}", entry.name));
        if name == entry.username {
            return Err(Failure::usage(format!(
                "{name} is the edge's main login; choose another --{suffix}-username"
            )));
        }

        let known = known.as_ref().filter(|it| it.username == name);
        let credential = given.credential.or_else(|| known?.credential.clone());
        Ok(ChosenRole { kind, name, credential, is_named, is_in_use: known.is_some() })
    };

    known.into_iter().zip(given).map(choose).collect()
}

async fn read_role_states(session: &Client, roles: &[ChosenRole]) -> Result<Vec<RoleState>> {
    let mut states = Vec::new();
    for role in roles {
        states.push(RoleState::read(session, role.kind, &role.name).await?);
    }
    Ok(states)
}

/// Runs `writ databases harden`.
pub(crate) async fn run(settings: &ClientSettings, args: HardenArgs) -> Result<CommandOutcome> {
    let HardenArgs {
        name,
        check,
        apply,
        login,
        edge,
        credentials_dir,
        admin_username,
        admin_password_variable,
    } = args;

    let mut admin = client::connect(settings).await?;
    // Only administrators receive an entry's login roles.
    let entry = client::find_database(&mut admin, &name).await?;
    let mut roles = resolve_limited_roles(&entry, LoginOptions::from_args(login))?;
    let administrator = admin_username.zip(admin_password_variable);
    let setup = SetupOptions { credentials_dir, administrator };

    if client::engine_of(&entry)? == DatabaseEngine::Mysql {
        let edge = edge.as_deref();
        return match check {
            true => mysql::check(settings, &name, edge, &roles).await,
            false => {
                mysql::set_up(settings, entry, &name, edge, &roles, apply.then_some(setup)).await
            }
        };
    }

    let edge = match edge {
        Some(edge) => edge,
        None => super::connect::find_fastest_edge(settings, &name).await?,
    };
    let session = connect_to_edge(settings, &edge, &name).await?;

    if check && roles.iter().any(|role| role.is_named) {
        roles.retain(|role| role.is_named);
    }
    let states = read_role_states(&session, &roles).await?;
    if check {
        return Ok(print_role_problems(settings, &name, &states));
    }

    let script = RoleState::setup_script(&states);
    if apply {
        apply_script(settings, entry, &name, &roles, SetupScript::Postgresql(&script), setup)
            .await?;
        let states =
            read_role_states(&connect_to_edge(settings, &edge, &name).await?, &roles).await?;
        let none = "PostgreSQL now protects the masked columns too";
        crate::output::print_rows_wrapped(
            settings.format,
            &PROBLEM_COLUMNS,
            &problem_rows(&states),
            none,
        );
    } else {
        print_script(settings, &entry, &name, &roles, &script);
    }
    Ok(CommandOutcome::Done)
}

/// The SQL that sets up the limited roles.
#[cfg_attr(not(feature = "edge"), expect(dead_code, reason = "only --apply uses it"))]
enum SetupScript<'a> {
    Postgresql(&'a str),
    Mysql(&'a [String]),
}

/// The options of `--apply`.
#[cfg_attr(not(feature = "edge"), expect(dead_code, reason = "only --apply uses it"))]
struct SetupOptions {
    /// The value of `--credentials-dir`.
    credentials_dir: Option<std::path::PathBuf>,
    /// The name and the password variable of the role that runs the script.
    administrator: Option<(String, String)>,
}

#[cfg(not(feature = "edge"))]
async fn apply_script(
    _: &ClientSettings,
    _: v1::Database,
    _: &str,
    _: &[ChosenRole],
    _: SetupScript<'_>,
    _: SetupOptions,
) -> Result<()> {
    Err(Failure::usage("this build has no edge; run --apply on an edge's machine"))
}

fn print_script(
    settings: &ClientSettings,
    entry: &v1::Database,
    name: &str,
    roles: &[ChosenRole],
    script: &str,
) {
    match settings.format {
        OutputFormat::Json => println!(
            "{}",
            json!({ "roles": roles.iter().map(|it| &it.name).collect::<Vec<_>>(), "script": script })
        ),
        _ => print!("{script}"),
    }
    if !entry.username.is_empty() && roles.iter().any(|role| !role.is_in_use) {
        print_note(&format!(
            "note: nothing was changed. To set up both roles and use them, run `writ databases harden {name} --apply`"
        ));
    }
}

fn problem_rows(roles: &[RoleState]) -> Vec<Value> {
    let of_role = |role: &RoleState| -> Vec<Value> {
        let row = |RoleProblem { kind, object, description }| json!({ "role": role.name, "problem": kind, "object": object, "description": description });
        role.privilege_problems().into_iter().map(row).collect()
    };
    roles.iter().flat_map(of_role).collect()
}

const PROBLEM_COLUMNS: [(&str, &str); 3] =
    [("ROLE", "role"), ("OBJECT", "object"), ("PROBLEM", "description")];

fn print_role_problems(
    settings: &ClientSettings,
    database: &str,
    roles: &[RoleState],
) -> CommandOutcome {
    let list = problem_rows(roles);
    let names = roles.iter().map(|role| role.name.as_str()).collect::<Vec<_>>().join(" and ");
    let none = format!("{names} can read the unmasked columns of {database} and nothing else");
    crate::output::print_rows_wrapped(settings.format, &PROBLEM_COLUMNS, &list, &none);

    for (index, column) in roles.iter().take(1).flat_map(|role| role.readable.ordering_indexes()) {
        print_note(&format!(
            "note: the index {index} can return rows in the order of the masked column {column}. \
             Masked principals need an approval to write that column."
        ));
    }

    if list.is_empty() {
        return CommandOutcome::Done;
    }
    print_note(&format!(
        "`writ databases harden {database} --apply` creates missing roles and resets their own grants. \
         Change the rest by hand, including grants to PUBLIC."
    ));
    CommandOutcome::No
}

/// Returns the database role of the caller's sessions, and a description of what protects masked columns in them.
pub(super) async fn query_session_role_and_masking(
    settings: &ClientSettings,
    database: &str,
) -> Result<(String, String)> {
    if crate::token_exchange::for_database(settings, database).await?.engine
        == Some(DatabaseEngine::Mysql)
    {
        return mysql::query_session_account(settings, database).await;
    }

    let edge = match std::env::var("WRIT_EDGE") {
        Ok(edge) => edge,
        Err(_) => super::connect::find_fastest_edge(settings, database).await?,
    };
    let session = connect_to_edge(settings, &edge, database).await?;
    let rows = pg_client::query_rows(&session, "SELECT * FROM writ.session_login()").await?;

    let column = |index| rows.first().and_then(|row| row.get(index)).unwrap_or_default();
    let barrier = match column(0) == LoginKind::Main.as_str() {
        true => "main login: only the edge enforces masks".to_owned(),
        false => format!("{}: the edge and PostgreSQL both enforce masks", column(0)),
    };
    Ok((column(1).to_owned(), barrier))
}
