//! `writ databases harden`: sets up, prints or checks a database's limited roles. An edge does the work.

use serde_json::{Value, json};
use writ_decision::limited_roles::{
    AdministratorLogin, RoleAction, RoleReport, RoleRequest, RoleSetupError, RoleStatus,
    SchemaObstacle,
};
use writ_model::config::{Database, LoginKind};
use writ_model::database_reference::qualified_name;
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::classification::derived_masks::list_sources;
use super::databases::{set_role_options, wait_until_edge_serves};
use super::harden_report::format_obstacles;
use crate::args::{AdministratorOptions, HardenArgs};
use crate::client::{self, AdminClient};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, confirm, print_json, print_note, print_rows_wrapped, say};
use crate::role_client::ask_edge;
use crate::settings::ClientSettings;

/// The most derived masks that `--check` lists.
const LISTED_MASKS_MAX: usize = 10;

const PROBLEM_COLUMNS: [(&str, &str); 3] =
    [("ROLE", "role"), ("OBJECT", "object"), ("PROBLEM", "description")];

/// Runs `writ databases harden`. Without `--apply` or `--check`, it prints the SQL that sets up the roles.
pub(crate) async fn run(settings: &ClientSettings, args: HardenArgs) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let entry = client::find_database(&mut admin, &args.name).await?;
    let target = RoleTarget { settings, database: &args.name, edge: args.edge.as_deref() };

    if args.check {
        let report = target.ask(&RoleRequest::new(RoleAction::Check)).await?;
        return Ok(print_check(&target, &entry, &report));
    }

    let action = if args.apply { RoleAction::Apply } else { RoleAction::Script };
    let administrator = read_administrator_login(&args.administrator)?;
    let request =
        RoleRequest { administrator, takes_over: args.take_over, ..RoleRequest::new(action) };
    if !args.apply {
        print_script(&target, &entry, &target.ask(&request).await?);
        return Ok(CommandOutcome::Done);
    }

    let mut new_entry = entry.clone();
    set_role_options(&mut new_entry, &args.roles);
    let has_new_settings = new_entry != entry;
    let mut shown = Vec::new();
    if has_new_settings || entry.no_roles {
        new_entry.no_roles = false;
        shown = target.preview_roles(&entry).await;
        confirm_obstacles(&shown)?;
        change_entry(&target, &mut admin, new_entry, has_new_settings, &request).await?;
    }

    let mut report = target.ask(&request).await?;
    if settings.format == OutputFormat::Table && report.obstacles == shown {
        report.obstacles.clear();
    }
    print_roles(&args.name, &report);
    print_problems(&target, &report);
    Ok(CommandOutcome::Done)
}

/// The database that a command asks about, and the edge that answers.
pub(crate) struct RoleTarget<'a> {
    pub(crate) settings: &'a ClientSettings,
    /// The database as the user named it, possibly with its environment.
    pub(crate) database: &'a str,
    pub(crate) edge: Option<&'a str>,
}

impl RoleTarget<'_> {
    /// Sends a request. If the database login may not create roles, this prints the user's choices.
    pub(crate) async fn ask(&self, request: &RoleRequest) -> Result<RoleReport> {
        match ask_edge(self.settings, self.database, self.edge, request).await? {
            Err(RoleSetupError::NotPermitted(reason)) => Err(self.offer_choices(&reason)),
            Err(RoleSetupError::Standby) => Err(self.refer_to_primary()),
            answer => Ok(answer?),
        }
    }

    /// If the database's `current` entry has no roles, prints and returns the objects that will fail under them.
    async fn preview_roles(&self, current: &v1::Database) -> Vec<SchemaObstacle> {
        if !current.no_roles {
            return Vec::new();
        }
        match self.ask(&RoleRequest::new(RoleAction::Check)).await {
            Ok(report) => {
                print_obstacles(self.database, &report);
                report.obstacles
            }
            Err(failure) => {
                let database = self.database;
                print_note(&format!(
                    "note: could not check what will fail under the roles of {database}: {failure}"
                ));
                Vec::new()
            }
        }
    }

    fn refer_to_primary(&self) -> Failure {
        let database = self.database;
        print_note(&format!(
            "Have a DBA run this SQL on the primary: writ databases harden {database} > roles.sql"
        ));
        Failure::other(format!("the roles were not set up: {}", RoleSetupError::Standby))
    }

    fn offer_choices(&self, reason: &str) -> Failure {
        let harden = format!("writ databases harden {}", self.database);
        print_note(&format!(
            "The roles of {} need a database login that may create roles. Choose one way:\n  \
             Use an administrator's login once:  {harden} --apply --admin-username ROLE\n  \
             Have a DBA run the SQL:             {harden} > roles.sql\n  \
             Let only the edge enforce masks:    add the database with --no-roles",
            self.database
        ));
        Failure::other(format!("the roles were not set up: {reason}"))
    }
}

/// Returns the login that the options name. The password comes from a variable, or else from standard input.
pub(super) fn read_administrator_login(
    options: &AdministratorOptions,
) -> Result<Option<AdministratorLogin>> {
    let Some(username) = options.admin_username.clone() else { return Ok(None) };
    let password = match &options.admin_password_variable {
        Some(variable) => std::env::var(variable)
            .map_err(|_| Failure::usage(format!("set {variable} to the password of {username}")))?,
        None => super::auth::read_without_echo(&format!("database password for {username}"))?,
    };
    Ok(Some(AdministratorLogin { username, password }))
}

/// Turns the roles on, or changes their settings. Sessions with masks are refused from then until the roles exist, so this
/// first checks that `request` can create them.
async fn change_entry(
    target: &RoleTarget<'_>,
    admin: &mut AdminClient,
    entry: v1::Database,
    has_new_settings: bool,
    request: &RoleRequest,
) -> Result<()> {
    // The control plane hides the user name from everybody but administrators.
    if entry.username.is_empty() {
        return Err(Failure::other("only an administrator can set up a database's roles"));
    }
    if !entry.roles.is_empty() {
        return Err(Failure::other(format!(
            "{} maps principals to roles with --role; limit the privileges of those roles instead",
            target.database
        )));
    }

    let plan = target.ask(&RoleRequest { action: RoleAction::Plan, ..request.clone() }).await?;
    let must_create = has_new_settings || plan.roles.iter().any(|role| !role.exists);
    if must_create && plan.is_standby {
        return Err(target.refer_to_primary());
    }
    if must_create && !plan.may_create_roles {
        let login = request.administrator.as_ref().map_or(&entry.username, |it| &it.username);
        return Err(target.offer_choices(&format!("{login} may not create roles")));
    }

    let reply = submit_entry(admin, &entry).await?;
    wait_until_edge_serves(admin, &entry, reply.epoch).await
}

/// Adds or replaces a database's entry. An approval alone creates no roles, so this says what to run after one.
pub(super) async fn submit_entry(
    admin: &mut AdminClient,
    entry: &v1::Database,
) -> Result<v1::SubmitReply> {
    let add = Command::AddDatabase(v1::AddDatabase { database: Some(entry.clone()) });
    let command = v1::Command { command: Some(add) };
    let name = qualified_name(&entry.environment, &entry.name);

    let call = async |admin: &mut AdminClient| {
        let reply = admin.submit(command.clone()).await;
        let is_pending = reply.as_ref().is_err_and(|it| client::pending_approval_id(it).is_some());
        if is_pending && !entry.no_roles {
            print_note(&format!(
                "note: if this command ends before the approval, create the roles afterwards with `writ databases harden {name} --apply`"
            ));
        }
        reply
    };
    let wait = false;
    client::submit_with_approval(admin, wait, call).await
}

/// Says which roles a new entry creates on its server.
pub(crate) fn announce_roles(database: &Database) -> Option<String> {
    let settings = database.limited_roles.as_deref()?;
    let [restricted, writer] = LoginKind::LIMITED.map(|kind| settings.base_role_name(kind));
    let mut text = format!(
        "creates the roles {restricted} and {writer} on the server, and others that policy needs"
    );

    if database.engine.properties().roles.needs_grant_option {
        text += &format!(
            "; gives {} GRANT OPTION on its own databases, to keep their grants current",
            database.username
        );
    }
    Some(text)
}

/// If `entry` turns on the roles of an existing database, prints and returns the objects that will fail under them.
pub(crate) async fn preview_new_entry(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    entry: &v1::Database,
) -> Vec<SchemaObstacle> {
    if entry.no_roles {
        return Vec::new();
    }
    let database = &qualified_name(&entry.environment, &entry.name);
    match client::find_database(admin, database).await {
        Ok(current) => RoleTarget { settings, database, edge: None }.preview_roles(&current).await,
        Err(_) => Vec::new(),
    }
}

/// Lets a user at a terminal stop before the roles take effect.
pub(super) fn confirm_obstacles(obstacles: &[SchemaObstacle]) -> Result<()> {
    if obstacles.is_empty() || confirm("Turn the roles on although these objects will fail?") {
        return Ok(());
    }
    Err(Failure::other("nothing was changed"))
}

/// Sets up the roles of an entry that an edge already serves, and prints the result as notes. `shown` has the objects that
/// a preview has printed.
pub(crate) async fn set_up_new_roles(
    settings: &ClientSettings,
    entry: &v1::Database,
    administrator: Option<AdministratorLogin>,
    shown: &[SchemaObstacle],
) -> Result<()> {
    let database = &qualified_name(&entry.environment, &entry.name);
    let target = RoleTarget { settings, database, edge: None };
    let request = RoleRequest { administrator, ..RoleRequest::new(RoleAction::Apply) };

    // Whoever creates the roles should first know what fails under them.
    let mut shown = shown.to_vec();
    if shown.is_empty()
        && let Ok(report) = target.ask(&RoleRequest::new(RoleAction::Check)).await
    {
        print_obstacles(database, &report);
        shown = report.obstacles;
    }

    let report = target.ask(&request).await.map_err(|failure| {
        Failure::other(format!(
            "{failure}. Until then, {database} refuses sessions that have masks"
        ))
    })?;
    if report.obstacles != shown {
        print_obstacles(database, &report);
    }
    print_roles(&entry.name, &report);
    print_notes(&report);
    if !report.problems.is_empty() {
        print_note(&format!(
            "note: the roles have {} problems, which `writ databases harden {database} --check` lists",
            report.problems.len()
        ));
    }
    Ok(())
}

fn describe_role(role: &RoleStatus) -> String {
    if role.reads.is_empty() {
        return "reads no sensitive column".to_owned();
    }
    format!("also reads {} ({})", role.reads, role.needed_by)
}

fn print_roles(database: &str, report: &RoleReport) {
    let width = report.roles.iter().map(|role| role.name.len()).max().unwrap_or_default();
    let mut text = format!("{database} uses these roles:");
    for role in &report.roles {
        text += &format!("\n  {:width$}  {}", role.name, describe_role(role));
    }
    print_note(&text);
}

fn print_obstacles(database: &str, report: &RoleReport) {
    if let Some(text) = format_obstacles(database, report) {
        print_note(&format!("\n{text}"));
    }
}

fn print_problems(target: &RoleTarget<'_>, report: &RoleReport) {
    let format = target.settings.format;
    let mut rows: Vec<Value> = Vec::new();
    for it in &report.problems {
        rows.push(json!({ "role": it.role, "problem": it.kind, "object": it.object, "description": it.description }));
    }

    if format == OutputFormat::Json {
        for it in &report.obstacles {
            let commands: Vec<&String> = it.commands.iter().map(|(_, command)| command).collect();
            rows.push(json!({
                "problem": it.kind, "object": it.object, "description": it.causes.join(" "), "sql": it.sql, "commands": commands,
            }));
        }
    }
    if !rows.is_empty() || report.obstacles.is_empty() {
        print_rows_wrapped(format, &PROBLEM_COLUMNS, &rows, "the roles have the right privileges");
    }

    if format == OutputFormat::Table
        && let Some(text) = format_obstacles(target.database, report)
    {
        say!("\n{text}");
    }
    print_notes(report);
}

/// Lists the masks that surprise: those on columns that are filled from sensitive ones.
fn print_derived_masks(database: &str, report: &RoleReport) {
    if report.derived_masks.is_empty() {
        return;
    }

    let mut text =
        "These columns are masked because they are filled from sensitive ones:".to_owned();
    for mask in report.derived_masks.iter().take(LISTED_MASKS_MAX) {
        text += &format!("\n  {}, from {}", mask.column, list_sources(mask));
    }
    if report.derived_masks.len() > LISTED_MASKS_MAX {
        text += &format!("\n  and {} more", report.derived_masks.len() - LISTED_MASKS_MAX);
    }
    print_note(&format!(
        "{text}\n`writ databases classify {database}` lists every mask with its source."
    ));
}

fn print_notes(report: &RoleReport) {
    for note in &report.notes {
        print_note(&format!("note: {note}"));
    }
}

/// Prints the result of `--check`. Returns `No` if there is a problem, or if the database does not use its roles.
fn print_check(
    target: &RoleTarget<'_>,
    entry: &v1::Database,
    report: &RoleReport,
) -> CommandOutcome {
    let database = target.database;
    if !entry.no_roles {
        print_roles(database, report);
    }
    print_derived_masks(database, report);
    print_problems(target, report);

    let apply = format!("`writ databases harden {database} --apply`");
    if entry.no_roles {
        print_note(&format!(
            "{database} uses no roles, so only the edge enforces masks. {apply} sets them up."
        ));
    } else if !report.problems.is_empty() && report.is_standby {
        print_note(&format!(
            "Print the SQL of `writ databases harden {database}` again, and run it on the primary. Change the rest by hand."
        ));
    } else if !report.problems.is_empty() {
        print_note(&format!(
            "{apply} creates missing roles and resets their own grants. Change the rest by hand, including grants to PUBLIC."
        ));
    } else if report.obstacles.is_empty() {
        return CommandOutcome::Done;
    }
    CommandOutcome::No
}

fn print_script(target: &RoleTarget<'_>, entry: &v1::Database, report: &RoleReport) {
    match target.settings.format {
        OutputFormat::Json => {
            let roles: Vec<&String> = report.roles.iter().map(|role| &role.name).collect();
            print_json(&json!({ "roles": roles, "script": report.script }));
        }
        OutputFormat::Table => print!("{}", report.script),
    }
    print_obstacles(target.database, report);
    print_notes(report);
    if entry.no_roles {
        print_note(&format!(
            "note: nothing was changed. After this SQL has run, use the roles with `writ databases harden {} --apply`",
            target.database
        ));
    }
}
