//! `writ databases`: manages databases and the classification of their columns.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use writ_model::config::{BEHIND_POOLER_REASON, CredentialRef, Database, DatabaseEngine};
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::classification::show_classifications;
use super::harden;
use super::policy::safe_views;
use crate::args::{AddDatabase, DatabasesCommand, PoolingMode, RoleOptions, TlsMode};
use crate::client::{self, AdminClient};
use crate::engines;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{print_note, print_result, print_rows};
use crate::settings::ClientSettings;

/// How long to wait for an edge to reach a new database. This includes reading the catalog, and the
/// edge's next heartbeat, which it sends every two seconds.
const REACHABILITY_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval at which the edges' status is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Prints the result of a submitted command, the epoch in which it takes effect, and any follow-up
/// steps.
pub(crate) fn print_submit_result(
    settings: &ClientSettings,
    what: &str,
    reply: v1::SubmitReply,
) -> Result<CommandOutcome> {
    let v1::SubmitReply { first_event, last_event, epoch, next_steps: left_to_do } = reply;
    let value = json!({
        "first_event": first_event, "last_event": last_event, "epoch": epoch, "left_to_do": left_to_do,
    });
    let mut text = match first_event {
        0 => format!("nothing changed (epoch {epoch})"),
        _ => format!("{what} (epoch {epoch})"),
    };
    for left in &left_to_do {
        text.push_str("\nLeft to do: ");
        text.push_str(left);
    }
    print_result(settings.format, &text, &value);
    Ok(CommandOutcome::Done)
}

/// Runs a `writ databases` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: DatabasesCommand,
) -> Result<CommandOutcome> {
    // Each arm either returns, or yields a change and the message that reports its success.
    let (message, change) = match command {
        DatabasesCommand::List => return list(settings).await,
        DatabasesCommand::Add(add) => return add_database(settings, *add).await,
        DatabasesCommand::Harden(args) => return harden::run(settings, *args).await,
        DatabasesCommand::Remove { name } => return remove_database(settings, name).await,

        // Without a column, `classify` lists the database's columns.
        DatabasesCommand::Classify { name, column: None, all, .. } => {
            return show_classifications(settings, name, None, all).await;
        }

        DatabasesCommand::Classify {
            name,
            column: Some(path),
            safe_view: true,
            reset: true,
            ..
        } => {
            return safe_views::withdraw(settings, name, &path).await;
        }
        DatabasesCommand::Classify {
            name, column: Some(path), safe_view: true, reason, ..
        } => {
            return safe_views::declare(settings, name, &path, reason).await;
        }

        // `--reset` removes the column's override.
        DatabasesCommand::Classify { name, column: Some(path), reset: true, .. } => {
            let [schema, relation, column] = split_column_path(&path)?;
            let reset = v1::ResetClassification { database: name, schema, relation, column };
            let message = format!("{path} is classified automatically again");
            (message, Command::ResetClassification(reset))
        }

        // Without `--set` or `--harmless`, the column is only shown.
        DatabasesCommand::Classify {
            name, column: Some(path), set: None, harmless: false, ..
        } => {
            let include_harmless = true;
            return show_classifications(settings, name, Some(path), include_harmless).await;
        }

        // Otherwise the classification is overridden. An empty tag marks the column as harmless.
        DatabasesCommand::Classify { name, column: Some(path), set, reason, ahead, .. } => {
            let tag = set.unwrap_or_default();
            let message = if tag.is_empty() {
                format!("{path} is harmless")
            } else {
                format!("{path} holds {tag}")
            };
            (message, build_classification_override(name, &path, tag, reason, ahead)?)
        }
    };

    let mut admin = client::connect(settings).await?;
    let reply = client::submit(&mut admin, change).await?;
    print_submit_result(settings, &message, reply)
}

async fn remove_database(settings: &ClientSettings, name: String) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let entry = client::find_database(&mut admin, &name).await.ok();
    let message = format!("{name} is removed");
    let reply =
        client::submit(&mut admin, Command::RemoveDatabase(v1::RemoveDatabase { name })).await?;

    // Another entry can have the same prefix, and the roles may be its own.
    let others = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    if let Some(v1::Database { no_roles: false, role_prefix: prefix, .. }) = entry
        && !others.iter().any(|other| !other.no_roles && other.role_prefix == prefix)
    {
        print_note(&format!(
            "note: the roles whose names start with {prefix}_restricted and {prefix}_writer remain on the server. \
             No edge uses them, and a DBA can drop them."
        ));
    }
    print_submit_result(settings, &message, reply)
}

/// Registers a database with the control plane, waits for the edges (Writ's proxies) to try
/// connecting to it, and reports the result. The registration stays even if they cannot connect.
async fn add_database(settings: &ClientSettings, args: AddDatabase) -> Result<CommandOutcome> {
    let name = args.name.clone();
    let environment = args.environment.clone();
    let engine = args.engine;
    let administrator = harden::read_administrator_login(&args.limited_roles.administrator)?;
    let database = database_from_args(args)?;

    let model = Database::try_from(database.clone()).ok();
    let roles_note = model.as_ref().and_then(harden::announce_roles);
    if let Some(note) = &roles_note {
        print_note(&format!("Adding {name} {note}. To do without them, pass --no-roles."));
    }

    let mut admin = client::connect(settings).await?;
    let shown = harden::preview_new_entry(settings, &mut admin, &database).await;
    harden::confirm_obstacles(&shown)?;
    let reply = harden::submit_entry(&mut admin, &database).await?;

    // The entry is saved at this point. Wait for the edges to try it.
    let reachability = poll_reachability(&mut admin, &name, &environment, reply.epoch).await?;
    if reachability == DatabaseReachability::Pooler {
        return Err(Failure::other(format!(
            "{name} cannot be served: {BEHIND_POOLER_REASON}. Add it again with the host and port of PostgreSQL itself \
                     (Writ pools with --pooling transaction), or run `writ databases remove {name}`"
        )));
    }

    let value = json!({
        "first_event": reply.first_event,
        "last_event": reply.last_event,
        "epoch": reply.epoch,
        "reached_by": reachability.edge_that_connected(),
    });
    let description = reachability.describe(&environment);
    let text = format!("{name} is added (epoch {}); {description}", reply.epoch);
    print_result(settings.format, &text, &value);

    // With some engines, each database needs its own port on an edge. Only those engines have a
    // hint, which is shown if no edge has such a port yet.
    let port_hint = engines::commands_for(engine).doctor.missing_port_hint(&name);
    if let Some(hint) = port_hint
        && !client::has_edge_port(&mut admin, &environment, &name).await?
    {
        print_note(&format!("note: no edge has a port for {name} yet. {hint}"));
    }

    // Two entries for the same database do not share their rules, so the user is warned.
    if let Some(other) = find_entry_with_same_target(&mut admin, &environment, &name).await? {
        print_note(&format!(
            "note: {name} is the same database as {other}. Classification overrides and policies for {other} do not apply to {name}"
        ));
    }

    if roles_note.is_some() {
        match reachability.edge_that_connected() {
            Some(_) => harden::set_up_new_roles(settings, &database, administrator, &shown).await?,
            None => print_note(&format!("note: {}", create_roles_later_hint(&database))),
        }
    }
    Ok(reachability.command_outcome())
}

/// Returns the way to create the roles of a database that no edge has reached.
pub(crate) fn create_roles_later_hint(entry: &v1::Database) -> String {
    let name = writ_model::database_reference::qualified_name(&entry.environment, &entry.name);
    format!(
        "once an edge has reached {name}, create its roles with `writ databases harden {name} --apply`"
    )
}

/// Waits until an edge serves the entry of `epoch`. Returns false if none does in time.
pub(crate) async fn is_reached_in_time(
    admin: &mut AdminClient,
    entry: &v1::Database,
    epoch: u64,
) -> Result<bool> {
    let reach = poll_reachability(admin, &entry.name, &entry.environment, epoch).await?;
    Ok(reach.edge_that_connected().is_some())
}

/// Waits until an edge serves the entry of `epoch`, and fails if edges are connected but none does.
pub(super) async fn wait_until_edge_serves(
    admin: &mut AdminClient,
    entry: &v1::Database,
    epoch: u64,
) -> Result<()> {
    let reach = poll_reachability(admin, &entry.name, &entry.environment, epoch).await?;
    (reach.command_outcome() == CommandOutcome::Done)
        .then_some(())
        .ok_or_else(|| Failure::other(reach.describe(&entry.environment)))
}

/// Returns the name of another entry with the same host, port and database name.
async fn find_entry_with_same_target(
    admin: &mut AdminClient,
    environment: &str,
    name: &str,
) -> Result<Option<String>> {
    let all = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    let place = |d: &v1::Database| (d.host.clone(), d.port, d.dbname.clone());
    let own = all.iter().find(|it| it.name == name && it.environment == environment).map(place);
    let same = |d: &&v1::Database| d.name != name && !d.host.is_empty() && Some(place(d)) == own;
    Ok(all.iter().find(same).map(|database| database.name.clone()))
}

/// The result of the edges' attempts to connect to a database.
#[derive(Debug, PartialEq, Eq)]
enum DatabaseReachability {
    /// This edge has read the database's catalog.
    By(String),
    /// None of these connected edges has read the catalog yet.
    Not(Vec<String>),
    /// This edge has failed with this error.
    Failed(String, String),
    /// This edge has too many unreachable databases to say.
    Unknown(String),
    /// The database's address is a connection pooler.
    Pooler,
    /// No edge of the environment is connected.
    NoEdge,
}

impl DatabaseReachability {
    /// Returns the edge that reached the database.
    fn edge_that_connected(&self) -> Option<&str> {
        match self {
            Self::By(edge) => Some(edge),
            Self::Not(_) | Self::Failed(..) | Self::Unknown(_) | Self::Pooler | Self::NoEdge => {
                None
            }
        }
    }

    /// Returns the outcome of `writ databases add`. Adding a database before the environment has an
    /// edge is a success.
    fn command_outcome(&self) -> CommandOutcome {
        match self {
            Self::By(_) | Self::NoEdge => CommandOutcome::Done,
            Self::Not(_) | Self::Failed(..) | Self::Unknown(_) | Self::Pooler => CommandOutcome::No,
        }
    }

    fn describe(&self, environment: &str) -> String {
        match self {
            Self::By(edge) => format!("{edge} has reached it and is classifying its columns"),
            Self::Not(edges) => format!(
                "it was NOT reached by {}. Check --host, --port and the network. A very large catalog may still be loading; `writ edges list` shows when it is done",
                edges.join(", ")
            ),
            Self::Failed(edge, cause) => format!("it was NOT reached by {edge}: {cause}"),
            Self::Unknown(edge) => format!(
                "it is unknown whether it was reached, because {edge} reports only its first {} unreachable databases",
                writ_proto::UNREACHABLE_DATABASES_MAX
            ),
            Self::Pooler => BEHIND_POOLER_REASON.to_owned(),
            Self::NoEdge => format!(
                "the connection was not tested: no edge of {environment} is connected (`writ edges list`)"
            ),
        }
    }

    /// Determines from the status reports of the edges (Writ's proxies) whether any of them can
    /// connect to the database `name`. `epoch` is the configuration version that added the
    /// database.
    fn from_edge_status(
        mut edges: Vec<v1::EdgeStatus>,
        name: &str,
        environment: &str,
        epoch: u64,
    ) -> Self {
        // Only the connected edges of the database's environment can serve it.
        edges.retain(|edge| {
            edge.kind() == v1::NodeKind::Edge && edge.connected && edge.environment == environment
        });
        if edges.is_empty() {
            return Self::NoEdge;
        }

        // An edge with an earlier epoch does not know the database yet.
        let current_edges: Vec<&v1::EdgeStatus> =
            edges.iter().filter(|edge| edge.served_epoch >= epoch).collect();
        let lists_database = |names: &[String]| names.iter().any(|listed| listed == name);

        // One successful edge is enough.
        for edge in &current_edges {
            if edge.has_reached(name) == Some(true) {
                return Self::By(edge.id.clone());
            }
        }

        // No edge has reached it. Report the cause if an edge knows one.
        if current_edges.iter().any(|edge| lists_database(&edge.behind_pooler)) {
            return Self::Pooler;
        }
        for edge in current_edges {
            if let Some(error) = edge.database_errors.get(name) {
                return Self::Failed(edge.id.clone(), error.clone());
            }
            if edge.has_reached(name).is_none() {
                return Self::Unknown(edge.id.clone());
            }
        }

        // No edge has reported a cause, so the result only names the edges that have not reached
        // it.
        let edge_ids = edges.into_iter().map(|edge| edge.id).collect();
        Self::Not(edge_ids)
    }
}

/// Polls until an edge has reached the database, for at most [`REACHABILITY_TIMEOUT`].
async fn poll_reachability(
    admin: &mut AdminClient,
    name: &str,
    environment: &str,
    epoch: u64,
) -> Result<DatabaseReachability> {
    let began = Instant::now();
    loop {
        let edges = admin.list_edges(v1::Empty {}).await?.into_inner().edges;
        let reach = DatabaseReachability::from_edge_status(edges, name, environment, epoch);
        if !matches!(reach, DatabaseReachability::Not(_) | DatabaseReachability::Failed(..))
            || began.elapsed() > REACHABILITY_TIMEOUT
        {
            return Ok(reach);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn list(settings: &ClientSettings) -> Result<CommandOutcome> {
    let reply = client::connect(settings).await?.list_databases(v1::Empty {}).await?.into_inner();
    let list: Vec<Value> = reply.databases.into_iter().map(database_row).collect();
    let columns = [
        ("DATABASE", "name"),
        ("ENVIRONMENT", "environment"),
        ("ENGINE", "engine"),
        ("OWNER", "owner"),
        ("AT", "at"),
        ("ROLE", "username"),
        ("TLS", "tls"),
    ];
    print_rows(
        settings.format,
        &columns,
        &list,
        "no databases that you may use; check your groups with `writ whoami`, or add one with `writ databases add`",
    );
    Ok(CommandOutcome::Done)
}

/// Describes a database for `writ databases list`. The row omits all credentials.
fn database_row(database: v1::Database) -> Value {
    let engine = client::engine_of(&database).map_or("unknown", DatabaseEngine::as_str);
    let tls = match database.tls() {
        v1::UpstreamTls::Disable => "disable",
        v1::UpstreamTls::Require => "require",
        v1::UpstreamTls::VerifyCa => "verify-ca",
        v1::UpstreamTls::VerifyFull => "verify-full",
        // Only administrators receive the TLS mode.
        v1::UpstreamTls::Unspecified => "",
    };

    let v1::Database {
        name,
        environment,
        owner,
        tags,
        host,
        port,
        dbname,
        username,
        credential: _,
        tls: _,
        pool_connections_max,
        target_session_attrs,
        label,
        client_certificate: _,
        roles,
        no_roles,
        role_prefix,
        role_secret: _,
        engine: _,
    } = database;

    // Only transaction pooling has a limit on its connections.
    let pooling = if pool_connections_max == 0 { "session" } else { "transaction" };

    let address = if host.is_empty() {
        // Only administrators receive the address.
        String::new()
    } else if host.contains([',', ':']) {
        // A list of hosts, or a host with a colon, is shown without the port.
        format!("{host}/{dbname}")
    } else {
        format!("{host}:{port}/{dbname}")
    };

    json!({
        "name": name,
        "environment": environment,
        "engine": engine,
        "owner": owner,
        "tags": tags,
        "host": host,
        "port": port,
        "dbname": dbname,
        "username": username,
        "tls": tls,
        "pooling": pooling,
        "pool_connections_max": pool_connections_max,
        "target_session_attrs": target_session_attrs,
        "label": label,
        "roles": roles,
        "has_limited_roles": !no_roles,
        "role_prefix": role_prefix,
        "at": address,
    })
}

fn credential_ref_from_options(
    file: Option<String>,
    variable: Option<String>,
    source: Option<CredentialRef>,
) -> v1::CredentialRef {
    let from = match (file, variable, source) {
        (Some(path), _, _) => v1::credential_ref::From::File(path),
        (None, Some(name), _) => v1::credential_ref::From::Variable(name),
        (None, None, Some(reference)) => return (&reference).into(),
        (None, None, None) => v1::credential_ref::From::None(true),
    };
    v1::CredentialRef { from: Some(from) }
}

/// Sets the role options that were given, and leaves the entry's other ones as they are.
pub(super) fn set_role_options(entry: &mut v1::Database, options: &RoleOptions) {
    let RoleOptions {
        role_prefix,
        role_secret_file: file,
        role_secret_variable: variable,
        role_secret_from: source,
    } = options;
    if let Some(prefix) = role_prefix {
        entry.role_prefix.clone_from(prefix);
    }
    if file.is_some() || variable.is_some() || source.is_some() {
        entry.role_secret =
            Some(credential_ref_from_options(file.clone(), variable.clone(), source.clone()));
    }
}

/// Converts the command-line options of a database to its protocol message.
pub(crate) fn database_from_args(args: AddDatabase) -> Result<v1::Database> {
    let tls = match args.tls {
        TlsMode::Disable => v1::UpstreamTls::Disable,
        TlsMode::Require => v1::UpstreamTls::Require,
        TlsMode::VerifyCa => v1::UpstreamTls::VerifyCa,
        TlsMode::VerifyFull => v1::UpstreamTls::VerifyFull,
    };
    let client_certificate = match (args.files.client_certificate_file, args.files.client_key_file)
    {
        (Some(certificate_file), Some(key_file)) => {
            Some(v1::ClientCertificate { certificate_file, key_file })
        }
        _ => None,
    };

    // The message has no field for the CA file, so its name is stored as a tag.
    let user_tags = parse_tags(&args.tags)?;
    let ca_file_tag =
        args.files.tls_ca_file.map(|file| (writ_model::config::CA_FILE_TAG.to_owned(), file));
    let tags = user_tags.into_iter().chain(ca_file_tag).collect();

    let credential =
        credential_ref_from_options(args.password_file, args.password_variable, args.password_from);

    // A limit of zero selects session pooling.
    let pool_connections_max = match args.pooling {
        PoolingMode::Session => 0,
        PoolingMode::Transaction => args.connections_max.into(),
    };
    let dbname = args.dbname.unwrap_or_else(|| args.name.clone());
    let port = args.port.unwrap_or(args.engine.default_port());

    let mut entry = v1::Database {
        dbname,
        name: args.name,
        environment: args.environment,
        owner: args.owner,
        tags,
        host: args.host,
        engine: args.engine.as_str().to_owned(),
        port: port.into(),
        username: args.username,
        credential: Some(credential),
        no_roles: args.limited_roles.no_roles,
        role_prefix: String::new(),
        role_secret: None,
        tls: tls.into(),
        pool_connections_max,
        target_session_attrs: args.target_session_attrs.to_string(),
        label: args.label.to_string(),
        roles: args.roles.iter().map(ToString::to_string).collect(),
        client_certificate,
    };
    set_role_options(&mut entry, &args.limited_roles.options);
    Ok(entry)
}

fn parse_tags(texts: &[String]) -> Result<BTreeMap<String, String>> {
    let pair = |text: &String| {
        let (name, value) = text
            .split_once('=')
            .ok_or_else(|| Failure::usage(format!("invalid tag `{text}`; use NAME=VALUE")))?;
        Ok((name.to_owned(), value.to_owned()))
    };
    texts.iter().map(pair).collect()
}

/// Splits `schema.table.column` into its three parts.
pub(crate) fn split_column_path(column: &str) -> Result<[String; 3]> {
    let parts: Vec<&str> = column.splitn(3, '.').collect();
    let [schema, relation, column] = parts[..] else {
        return Err(Failure::usage(format!("invalid column `{column}`; use schema.table.column")));
    };
    Ok([schema, relation, column].map(str::to_owned))
}

fn build_classification_override(
    database: String,
    column: &str,
    tag: String,
    reason: String,
    ahead: bool,
) -> Result<Command> {
    let [schema, relation, column] = split_column_path(column)?;
    let classification = v1::OverrideClassification {
        database,
        schema,
        relation,
        column,
        tag,
        reason,
        allow_missing_column: ahead,
        allow_unknown_tag: false,
    };
    Ok(Command::OverrideClassification(classification))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_path_requires_schema_table_and_column() {
        assert!(split_column_path("public.customers.ssn").is_ok());
        let error = split_column_path("customers.ssn");
        assert_eq!(error.expect_err("two parts").exit_code(), 2);
    }

    #[test]
    fn reachability_counts_only_up_to_date_edges_of_the_same_environment() {
        let edge = |id: &str, environment: &str, served_epoch, unreached: &[&str]| v1::EdgeStatus {
            id: id.into(),
            kind: v1::NodeKind::Edge.into(),
            environment: environment.into(),
            connected: true,
            served_epoch,
            unreachable_databases: unreached.iter().map(|name| (*name).to_owned()).collect(),
            ..v1::EdgeStatus::default()
        };
        let of = |edges: &[v1::EdgeStatus]| {
            DatabaseReachability::from_edge_status(edges.to_vec(), "shop", "prod", 7)
        };
        let elsewhere = edge("e-0", "staging", 7, &[]);
        assert_eq!(of(std::slice::from_ref(&elsewhere)), DatabaseReachability::NoEdge);
        let cannot = edge("e-1", "prod", 7, &["shop"]);
        let old = edge("e-2", "prod", 6, &[]);
        let not = of(&[elsewhere, cannot.clone(), old]);
        assert_eq!(
            not,
            DatabaseReachability::Not(vec!["e-1".into(), "e-2".into()]),
            "one has not heard of it"
        );
        assert_eq!(
            of(&[cannot, edge("e-3", "prod", 8, &["other"])]),
            DatabaseReachability::By("e-3".into())
        );

        let full_list = ["other"; writ_proto::UNREACHABLE_DATABASES_MAX];
        let overloaded = edge("e-4", "prod", 8, &full_list);
        assert_eq!(of(&[overloaded]), DatabaseReachability::Unknown("e-4".into()));
    }

    #[test]
    fn adding_fails_only_if_a_connected_edge_does_not_reach_the_database() {
        assert_eq!(
            DatabaseReachability::Not(vec!["e-1".into()]).command_outcome(),
            CommandOutcome::No
        );
        assert_eq!(DatabaseReachability::By("e-1".into()).command_outcome(), CommandOutcome::Done);
        assert_eq!(DatabaseReachability::NoEdge.command_outcome(), CommandOutcome::Done);
    }

    #[test]
    fn tags_must_be_key_value_pairs() {
        assert_eq!(parse_tags(&["tier=1".into()]).expect("a tag")["tier"], "1");
        assert!(parse_tags(&["tier".into()]).is_err());
    }
}
