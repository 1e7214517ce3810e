//! `writ agent run`: runs a program under a delegation.

use std::ffi::OsString;
use std::io;
use std::process::ExitStatus;

use futures::{FutureExt, StreamExt};
use tokio::process::Command;
use writ_model::config::DatabaseEngine;
use writ_node::platform::{self, StopSignal};
use writ_proto::v1;

use super::{delegation_request, find_mcp_url, revoke_delegation};
use crate::args::RunAgent;
use crate::client::{self, AdminClient};
use crate::commands::approvals::announce;
use crate::edge_route::{name_without_kind, split_edge_address};
use crate::engines;
use crate::engines::agent::{AgentLogin, ProgramEnvironment};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{format_duration, print_note};
use crate::settings::ClientSettings;

/// The time that a program has to exit by itself before each signal.
const STOP_GRACE: std::time::Duration = std::time::Duration::from_secs(3);

/// Runs a program as an agent of the logged-in person, and exits with the program's status.
///
/// The program gets a token for a new delegation, which lets it act for that person for a limited
/// time. The delegation ends when the program does, unless `--keep` is given.
pub(super) async fn run(settings: &ClientSettings, args: &RunAgent) -> Result<CommandOutcome> {
    // Reject an invalid address before the delegation starts.
    if let Some(edge) = &args.edge {
        split_edge_address(edge)?;
    }

    let mut admin = client::connect(settings).await?;
    let request = delegation_request(&args.purpose, args.valid_ms, &args.terms);
    let reply = admin.start_delegation(request).await?.into_inner();
    let delegation = reply.delegation.unwrap_or_default();

    let v1::Delegation { id, agent, person, environment, .. } = &delegation;
    let duration = format_duration(args.valid_ms);
    print_note(&format!("{agent} acts for {person} in {environment} for {duration} ({id})"));

    let program = DelegatedProgram { command: &args.command, edge: args.edge.as_deref() };
    let status = program.run(settings, &mut admin, &delegation, &reply.token).await;

    // `--keep` leaves the delegation active, unless the program could not be run.
    let should_end = !args.keep || status.is_err();
    if should_end && let Err(failure) = reconnect_and_revoke(settings, id).await {
        print_note(&format!("could not end the delegation: {failure}; run `writ agent stop {id}`"));
    }

    let status = status?;
    exit_with_status(settings, status).await
}

/// Returns the variables and the files that tell the program where to connect.
async fn build_environment(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    delegation: &v1::Delegation,
    token: &str,
    edge: Option<&str>,
) -> Result<ProgramEnvironment> {
    let mut databases = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    databases.retain(|database| database.environment == delegation.environment);

    // These variables let the program use Writ itself, with the delegation's token.
    let ca_path = std::path::absolute(settings.ca_path()?).unwrap_or_default();
    let ca_file = ca_path.display().to_string();
    let mut environment = ProgramEnvironment::default();
    environment.variables.extend([
        ("WRIT_CONTROL_PLANE", settings.control_plane_url()?.to_owned()),
        ("WRIT_CA", ca_file.clone()),
        ("WRIT_DELEGATION", delegation.id.clone()),
        ("WRIT_TOKEN", token.to_owned()),
    ]);

    // Only an agent can use an MCP server, and failing to find one is not an error.
    if !delegation.job.is_empty() {
        environment
            .variables
            .extend([("WRIT_JOB", delegation.job.clone()), ("WRIT_RUN", delegation.id.clone())]);
    } else if let Ok(url) = find_mcp_url(admin, Some(&delegation.environment)).await {
        environment.variables.push(("WRIT_MCP_URL", url));
    }

    // Each engine adds the settings that its own database clients read.
    let user = name_without_kind(&delegation.agent);
    let login = AgentLogin { settings, user, token, ca_file: &ca_file, edge };
    for engine in DatabaseEngine::ALL {
        let mut engine_databases = databases.clone();
        engine_databases.retain(|database| {
            client::engine_of(database).is_ok_and(|its_engine| its_engine == engine)
        });

        let configurator = engines::commands_for(engine).agent;
        configurator.configure_clients(&login, &engine_databases, &mut environment).await?;
    }
    Ok(environment)
}

/// Returns true if a database client would find another login or server through this variable.
fn is_overriding_variable(name: &str) -> bool {
    DatabaseEngine::ALL
        .into_iter()
        .any(|engine| engines::commands_for(engine).agent.overriding_variables().contains(&name))
}

/// Ends this process with the status that a shell would report for the program.
pub(crate) async fn exit_with_status(
    settings: &ClientSettings,
    status: ExitStatus,
) -> Result<CommandOutcome> {
    settings.stop_token_renewal().await;
    std::process::exit(platform::exit_code(status))
}

/// Runs the program until it exits. This process outlives it, so that it can end the delegation.
/// Once `stop` completes, the program is terminated, and killed if that does not help.
pub(crate) async fn supervise_child_process(
    command: &[OsString],
    variables: Vec<(&str, String)>,
    stop: impl Future<Output = ()>,
) -> io::Result<ExitStatus> {
    let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut process = Command::new(program);
    remove_inherited_credentials(&mut process);

    // The terminal sends Ctrl-C to the program as well. We ignore it, so that we are still running
    // when the program exits.
    let _interrupt = platform::ignore_interrupts()?;
    let mut signals = platform::stop_signals()?;
    let mut child = process.args(arguments).envs(variables).spawn()?;

    // Two sources send signals to the program: `escalation` yields the terminate and kill signals
    // once `stop` has completed, and `signals` yields those that this process receives.
    let mut escalation = std::pin::pin!(escalating_signals(stop).fuse());
    loop {
        let signal = tokio::select! {
            Some(signal) = escalation.next() => signal,
            status = child.wait() => return status,
            Some(signal) = signals.next() => signal,
        };
        platform::stop(&mut child, signal);
    }
}

/// C6: the program must not inherit the person's credentials. Any of Writ's variables may hold or
/// name one, and those of GitHub Actions yield new ones.
fn remove_inherited_credentials(process: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let uppercase_name = name.to_ascii_uppercase();
        let Some(uppercase_name) = uppercase_name.to_str() else { continue };
        if uppercase_name.starts_with("WRIT_")
            || uppercase_name.starts_with("ACTIONS_ID_TOKEN_REQUEST_")
            || is_overriding_variable(uppercase_name)
        {
            process.env_remove(name);
        }
    }
}

/// Once `stop` completes, yields the signals to terminate and to kill, each after a grace period.
fn escalating_signals(stop: impl Future<Output = ()>) -> impl futures::Stream<Item = StopSignal> {
    stop.into_stream().flat_map(|()| {
        let after_grace = |signal| tokio::time::sleep(STOP_GRACE).map(move |()| signal);
        futures::stream::iter([StopSignal::Terminate, StopSignal::Kill]).then(after_grace)
    })
}

/// The program of an agent or a run.
pub(super) struct DelegatedProgram<'a> {
    pub(super) command: &'a [OsString],
    /// The edge that the user has chosen.
    pub(super) edge: Option<&'a str>,
}

impl DelegatedProgram<'_> {
    /// Runs the program with the delegation's `token`, until it exits.
    pub(super) async fn run(
        &self,
        settings: &ClientSettings,
        admin: &mut AdminClient,
        delegation: &v1::Delegation,
        token: &str,
    ) -> Result<ExitStatus> {
        // If a statement is held for approval, the program is told in a SQL notice, which most programs
        // do not show. So we print this delegation's requests while the program runs.
        let delegation_id = delegation.id.clone();
        let _announcer = announce::spawn_approval_announcer(settings, move |request| {
            request.delegation == delegation_id
        });

        let ProgramEnvironment { variables, directories: _directories } =
            build_environment(settings, admin, delegation, token, self.edge).await?;

        let status = supervise_child_process(self.command, variables, std::future::pending()).await;
        status.map_err(|error| {
            let program =
                self.command.first().map(|name| name.to_string_lossy()).unwrap_or_default();
            Failure::other(format!("could not run {program}: {error}"))
        })
    }
}

/// Ends a delegation over a new connection, because the person's token may have expired.
async fn reconnect_and_revoke(settings: &ClientSettings, id: &str) -> Result<()> {
    let mut admin = client::connect(settings).await?;
    revoke_delegation(&mut admin, id).await?;
    Ok(())
}
