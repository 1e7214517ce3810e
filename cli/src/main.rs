//! The `writ` binary. It parses the command line and runs a client command or a plane. The planes
//! are implemented in their own crates.
#![cfg_attr(
    not(feature = "server"),
    allow(
        dead_code,
        unused_imports,
        reason = "a client parses the servers' commands, and refuses them"
    )
)]

mod apply;
mod args;
mod client;
mod commands;
#[cfg(feature = "server")]
mod dev;
#[cfg(feature = "server")]
mod dev_support;
mod doctor;
mod doctor_report;
mod edge_route;
mod engines;
mod failure;
mod federated_login;
mod known_nodes;
mod logging;
mod login_key;
mod output;
mod pg_client;
mod planes;
mod role_client;
mod settings;
mod setup;
mod token_exchange;

use std::process::ExitCode;

use clap::FromArgMatches;

use crate::args::{Cli, Command};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::settings::ClientSettings;

/// Parsing an uncached statement makes many small allocations. mimalloc halves their cost.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Stack size of each worker thread, in bytes. Parsing and planning deeply nested SQL needs a large
/// stack.
const WORKER_STACK_BYTES: usize = 16 * 1024 * 1024;

/// Sets up the process, runs the command, and converts its outcome into an exit code.
fn main() -> ExitCode {
    let matches = args::grouped_command().get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    if let Err(failure) = logging::start(cli.command.is_server()) {
        eprintln!("writ: {failure}");
        return ExitCode::from(failure.exit_code());
    }

    #[cfg(feature = "server")]
    set_server_limits_and_umask(&cli.command);
    // An error means that another library has already installed the provider, which is fine.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();

    let outcome = match runtime_builder(&cli.command).build() {
        Ok(runtime) => runtime.block_on(run(cli)),
        Err(error) => Err(Failure::other(format!("cannot start the runtime: {error}"))),
    };

    match outcome {
        Ok(CommandOutcome::Done) => ExitCode::SUCCESS,
        // The command ran to completion, but its answer is negative, as for a failed check.
        Ok(CommandOutcome::No) => ExitCode::from(1),
        Err(failure) => {
            eprintln!("writ: {failure}");
            ExitCode::from(failure.exit_code())
        }
    }
}

/// Sets the limits and the umask of a server's process.
#[cfg(feature = "server")]
fn set_server_limits_and_umask(command: &Command) {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};
    if command.is_server() {
        // Each connection needs a file descriptor, and a service starts with only 1,024. On failure, that limit stays.
        let limit = getrlimit(Resource::Nofile);
        let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    }
    if command.writes_data_directory() {
        umask(rustix::fs::Mode::from_raw_mode(0o077));
    }
}

fn runtime_builder(command: &Command) -> tokio::runtime::Builder {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.enable_all();
    match command {
        Command::LakeSql(_)
        | Command::Lake(args::LakeArgs { command: Some(args::LakeCommand::Worker(_)), .. }) => {
            planes::lake::prepare_sql(&mut runtime)
        }
        _ => runtime.thread_stack_size(WORKER_STACK_BYTES),
    };
    runtime
}

/// Resolves the client's settings, and dispatches to the subcommand.
async fn run(cli: Cli) -> Result<CommandOutcome> {
    // Shells run this at startup, so a broken login or token file must not make it fail.
    if let Command::Completions { shell } = cli.command {
        return Ok(commands::completions::run(shell));
    }

    let settings = ClientSettings::resolve(&cli.connection)?;
    let outcome = match cli.command {
        Command::ControlPlane(server) => planes::run_control_plane(server.config.as_deref()).await,
        Command::Edge(edge) => planes::run_edge(&edge).await,
        Command::Lake(lake) => planes::run_lake(&settings, lake).await,
        Command::LakeSql(sql) => planes::lake::run_sql_process(&sql.tables).await,
        #[cfg(not(feature = "server"))]
        Command::Init(_) | Command::Dev(_) => Err(planes::client_only_error()),
        #[cfg(feature = "server")]
        Command::Init(init) => setup::init::run(&settings, &init).await,
        #[cfg(feature = "edge")]
        Command::Scan { url } => commands::scan::run(settings.format, &url).await,
        #[cfg(not(feature = "edge"))]
        Command::Scan { .. } => {
            Err(Failure::other("this build of writ cannot scan; use the server package"))
        }
        Command::Join(join) => setup::join(&settings, join).await,
        Command::Apply(apply) => apply::run(&settings, &apply).await,
        Command::Doctor => Ok(doctor::run(&settings).await),
        Command::Health { address } => doctor::machine::run_health_check(address).await,
        Command::ManPages { directory } => commands::completions::write_man_pages(&directory),
        #[cfg(feature = "server")]
        Command::Dev(dev) => dev::run(dev).await,
        Command::Login(login) => commands::auth::login(&settings, &login).await,
        Command::Logout => commands::auth::logout(&settings).await,
        Command::Whoami { database } => commands::auth::whoami(&settings, database).await,
        Command::Connect(connect) => commands::connect::run(&settings, &connect).await,
        Command::Console { print } => commands::auth::open_console(&settings, print).await,
        Command::Agent(agent) => commands::agents::run(&settings, agent).await,
        Command::Run(run) => commands::agents::jobs::run_job(&settings, &run).await,
        Command::Jobs(jobs) => commands::agents::jobs::run(&settings, jobs).await,
        Command::Lineage(lineage) => commands::lineage::run(&settings, &lineage).await,
        Command::Changes(changes) => commands::changes::run(&settings, changes).await,
        Command::Undo(undo) => commands::changes::undo::run(&settings, &undo).await,
        Command::Mcp(mcp) => commands::agents::mcp::run(&settings, mcp).await,
        Command::Token(token) => commands::auth::run_token_command(&settings, token).await,
        Command::JoinToken(join) => setup::token::print_join_tokens(&settings, &join).await,
        Command::Approvals { command } => commands::approvals::run(&settings, command).await,
        Command::Migrate(migrate) => commands::connect::migrate::run(&settings, &migrate).await,
        Command::Access { command } => commands::approvals::access::run(&settings, command).await,
        Command::Templates { command } => {
            commands::approvals::templates::run(&settings, command).await
        }
        Command::Channels { command } => commands::channels::run(&settings, command).await,
        Command::Policy { command } => commands::policy::run(&settings, command).await,
        Command::Identities { command } => commands::identities::run(&settings, command).await,
        Command::IdentityProviders { command } => {
            commands::identity_providers::run(&settings, command).await
        }
        Command::Environments { command } => commands::environments::run(&settings, command).await,
        Command::Databases { command } => commands::databases::run(&settings, command).await,
        Command::Edges { command } => commands::edges::run(&settings, command).await,
        Command::Cluster { command } => commands::cluster::run(&settings, command).await,
        Command::Audit { command } => commands::audit::run(&settings, command).await,
        Command::Alerts(alerts) => commands::monitoring::alerts::run(&settings, alerts).await,
        Command::Reviews(reviews) => commands::monitoring::reviews::run(&settings, reviews).await,
        Command::Detections(rules) => commands::monitoring::detections::run(&settings, rules).await,
        Command::Evidence { command } => commands::evidence::run(&settings, command).await,
        Command::Completions { shell } => Ok(commands::completions::run(shell)),
    };

    settings.stop_token_renewal().await;
    outcome
}
