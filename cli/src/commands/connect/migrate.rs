//! `writ migrate`: runs a migration tool under one approval.
//!
//! The tool connects to a local port with a password of this run. It never gets the deployment's token, so
//! nothing that it leaves behind can connect after this process has ended.

use std::ffi::OsString;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use tonic::Code;
use writ_model::DurationMs;
use writ_model::approval::deployment::{
    COMMAND_FAILED, COMMAND_SUCCEEDED, DeploymentAllowance, DeploymentReport, RequestedDeployment,
};
use writ_model::database_reference::qualified_name;
use writ_proto::v1::{self, ApprovalStatus};

use super::local_port;
use crate::args::MigrateArgs;
use crate::client::{self, AdminClient};
use crate::commands::agents::program::{exit_with_status, supervise_child_process};
use crate::commands::approvals::announce;
use crate::edge_route::{
    EdgeRoute, connect_tcp, edge_for_engine, find_fastest_edge, split_edge_address,
};
use crate::engines::connect::LocalAccess;
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::print_note;
use crate::settings::ClientSettings;
use crate::{engines, planes};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The longest outage of the control plane that a waiting request or the final call outlasts.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
const REPORT_WAIT_MAX: Duration = Duration::from_secs(90);
/// The most lines of each part of the report that are printed.
const REPORT_LINES_MAX: usize = 10;
/// The longest command line that approvers are shown, in bytes.
const COMMAND_BYTES_MAX: usize = 1_000;

/// A request of this process, with the secret that lets it use the approval.
struct OwnRequest {
    admin: AdminClient,
    id: String,
    run_key: Vec<u8>,
}

impl OwnRequest {
    /// Renews the deployment's lease if `outcome` is empty. Otherwise ends the deployment with
    /// that outcome.
    async fn renew_lease_or_end_deployment(
        &mut self,
        outcome: &str,
    ) -> Result<v1::RunDeploymentReply> {
        let request = v1::RunDeploymentRequest {
            id: self.id.clone(),
            run_key: self.run_key.clone(),
            outcome: outcome.to_owned(),
        };

        let started = tokio::time::Instant::now();
        loop {
            let status = match self.admin.run_deployment(request.clone()).await {
                Ok(reply) => return Ok(reply.into_inner()),
                Err(status) => status,
            };

            // The call is repeated only while the control plane is down, and for a limited time.
            let is_outage =
                matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled);
            let should_retry = is_outage && started.elapsed() < OUTAGE_MAX;
            if !should_retry {
                return Err(status.into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the deployment has started, and returns its token.
    async fn wait_for_deployment_token(&mut self) -> Result<String> {
        let mut known = String::new();
        loop {
            let v1::RunDeploymentReply { approval, token, waits_for } =
                self.renew_lease_or_end_deployment("").await?;
            let approval = approval.unwrap_or_default();
            if !token.is_empty() {
                return Ok(token);
            }

            if !matches!(approval.status(), ApprovalStatus::Pending | ApprovalStatus::Granted) {
                return Err(Failure::other(format!(
                    "the command did not run, because {} has ended: {}",
                    self.id, approval.ended_reason
                )));
            }

            if !waits_for.is_empty() && waits_for != known {
                print_note(&format!("writ: approved; waiting for deployment {waits_for} to end"));
                known = waits_for;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Renews the lease until something else ends the deployment. Without the control plane, `duration` still applies.
    async fn renew_lease_until_ended(&mut self, duration: Duration) -> String {
        let ended = async {
            loop {
                let approval =
                    self.renew_lease_or_end_deployment("").await.ok().and_then(|it| it.approval);
                if let Some(ended) = approval
                    .filter(|it| it.deployment_run().is_some_and(|run| run.ended_at.is_some()))
                {
                    return ended.ended_reason;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(duration, ended)
            .await
            .unwrap_or_else(|_| "it reached its time limit".to_owned())
    }

    async fn wait_for_report(&mut self) -> Option<DeploymentReport> {
        loop {
            if let Some(report) = self
                .renew_lease_or_end_deployment("")
                .await
                .ok()?
                .approval?
                .deployment_run()?
                .report
            {
                return Some(report);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Runs `writ migrate`. It requests a deployment, which is one approved run of the user's migration
/// tool with the access of the database's owner. After the approval, it runs the tool through an
/// edge (a Writ proxy), and exits with the tool's status.
pub(crate) async fn run(settings: &ClientSettings, args: &MigrateArgs) -> Result<CommandOutcome> {
    let deployment = deployment_from_args(args)?;

    let mut admin = client::connect(settings).await?;
    let entry = client::find_database(&mut admin, &args.database).await?;
    let engine = client::engine_of(&entry)?;
    let edge = edge_for_engine(args.edge.as_deref(), engine);
    let reference = qualified_name(&entry.environment, &entry.name);

    // Nobody should be asked to approve a run that cannot connect. These calls only check that the
    // given address is valid, or that an edge can be found.
    if let Some(edge) = edge {
        split_edge_address(edge)?;
    } else {
        find_fastest_edge(settings, &reference).await?;
    }

    let mut own_request = request_deployment(admin, entry, &deployment, &args.reason).await?;
    let token = wait_for_token_or_withdraw(&mut own_request).await?;
    let duration = DurationMs(args.duration_ms).describe();
    print_note(&format!(
        "writ: approved; the command has the owner's access to {reference} for up to {duration}"
    ));

    // The deployment must be ended whatever happens, so errors are kept in `tool_status` and
    // returned only after `finish_deployment`.
    let route = EdgeRoute::for_deployment(settings, &reference, engine, edge, token).await;
    let (tool_status, used_edge) = match route {
        Ok(route) => run_tool_through_edge(&mut own_request, route, args).await,
        Err(failure) => (Err(failure), None),
    };
    finish_deployment(&mut own_request, &describe_tool_outcome(&tool_status), used_edge).await;
    exit_with_status(settings, tool_status?).await
}

/// Requests the approval of `deployment` in the database `entry`, and prints the pending request.
async fn request_deployment(
    mut admin: AdminClient,
    entry: v1::Database,
    deployment: &RequestedDeployment,
    reason: &str,
) -> Result<OwnRequest> {
    // The run key is the secret that lets this process use the approval.
    let run_key = writ_node::random::bytes::<32>().to_vec();
    let request = v1::RequestDeploymentRequest {
        environment: entry.environment,
        database: entry.name,
        reason: reason.to_owned(),
        deployment_json: serde_json::to_string(deployment).unwrap_or_default(),
        run_key: run_key.clone(),
    };

    let approval = admin.request_deployment(request).await?.into_inner();
    announce::print_pending_request(&approval);
    Ok(OwnRequest { admin, id: approval.id, run_key })
}

/// Waits for the approval, and returns the deployment's token. A stop signal withdraws the request.
async fn wait_for_token_or_withdraw(own_request: &mut OwnRequest) -> Result<String> {
    tokio::select! {
        token = own_request.wait_for_deployment_token() => token,
        _ = planes::wait_for_stop_signal() => {
            own_request.renew_lease_or_end_deployment("the requester withdrew it").await?;
            Err(Failure::other(format!("{} is withdrawn", own_request.id)))
        }
    }
}

/// Runs the migration tool. Returns its status, and the address of the edge if the tool connected.
async fn run_tool_through_edge(
    own_request: &mut OwnRequest,
    route: EdgeRoute,
    args: &MigrateArgs,
) -> (Result<ExitStatus>, Option<String>) {
    let route = Arc::new(route);
    let was_used = Arc::new(AtomicBool::new(false));
    let status = run_migration_tool(own_request, route.clone(), args, was_used.clone()).await;
    let used_edge = was_used.load(Ordering::Relaxed).then(|| route.current_edge());
    (status, used_edge)
}

/// Describes how the migration tool ended, as the outcome of its deployment.
fn describe_tool_outcome(status: &Result<ExitStatus>) -> String {
    match status {
        Ok(status) if status.success() => COMMAND_SUCCEEDED.to_owned(),
        Ok(status) => format!("{COMMAND_FAILED} ({status})"),
        Err(failure) => failure.to_string().trim_start_matches(ENDED_EARLY_PREFIX).to_owned(),
    }
}

const ENDED_EARLY_PREFIX: &str = "the deployment ended before the command did: ";

/// Ends the deployment and prints its report. `used_edge` is the edge through which the command
/// connected, if it did.
///
/// A failure here does not change the exit status, because the command's changes have committed
/// (E10).
async fn finish_deployment(request: &mut OwnRequest, outcome: &str, used_edge: Option<String>) {
    if let Err(failure) = request.renew_lease_or_end_deployment(outcome).await {
        let id = &request.id;
        print_note(&format!("writ: could not end {id}, which will end by itself: {failure}"));
        return;
    }

    // The report comes from the edge, so there is none to wait for if no edge was used or the
    // edge is down.
    let Some(edge) = used_edge else {
        print_note(
            "writ: the command did not connect through Writ; it must use DATABASE_URL, or the PG* or MYSQL_* variables",
        );
        return;
    };
    if connect_tcp(edge).await.is_err() {
        print_note(&format!(
            "writ: {outcome}; the access has ended; the edge is down, and reports the changes after its restart: writ approvals show {}",
            request.id
        ));
        return;
    }

    // A timeout or a stop signal ends the wait without a report.
    print_note(&format!("writ: {outcome}; the access has ended; checking what changed"));
    let report = tokio::select! {
        result = tokio::time::timeout(REPORT_WAIT_MAX, request.wait_for_report()) => {
            result.ok().flatten()
        }
        _ = planes::wait_for_stop_signal() => None,
    };

    if let Some(report) = &report {
        print_deployment_report(report);
    }

    let id = &request.id;
    let caveat = if report.is_none() { "the edge has not reported; " } else { "" };
    print_note(&format!("writ: {caveat}for the statements that ran: writ approvals show {id}"));
}

/// Prints the first lines of each section of `report`.
fn print_deployment_report(report: &DeploymentReport) {
    for (title, lines) in report.sections() {
        let omitted_count = lines.len().saturating_sub(REPORT_LINES_MAX);

        // Only the first line of a section shows its title.
        let mut heading = title;
        for line in lines.into_iter().take(REPORT_LINES_MAX) {
            print_note(&format!("    {heading:<18}{line}"));
            heading = "";
        }
        if omitted_count > 0 {
            print_note(&format!("    {heading:<18}and {omitted_count} more"));
        }
    }
}

/// Runs the user's migration command against a local port that forwards to the database through
/// `route`, and returns the command's exit status. Sets `was_used` if the command logs in there.
///
/// `own_request` is the deployment, that is, the approved and time-limited access for this run. If
/// it ends early, the command is stopped.
async fn run_migration_tool(
    own_request: &mut OwnRequest,
    route: Arc<EdgeRoute>,
    args: &MigrateArgs,
    was_used: Arc<AtomicBool>,
) -> Result<ExitStatus> {
    // The command learns the port and a random password from its environment variables.
    const ANY_FREE_PORT: u16 = 0;
    let (listener, port) = super::bind_local_port(ANY_FREE_PORT).await?;
    let password = hex::encode(writ_node::random::bytes::<16>());
    let connector = engines::commands_for(route.engine).connect;
    let variables = connector.migration_variables(&route.database, port, &password);

    // A statement of the command can still be held for a separate approval. Such a request has the
    // deployment's ID in its `delegation` field, and is printed for the user.
    let deployment_id = own_request.id.clone();
    let _announcer = announce::spawn_approval_announcer(&route.settings, move |request| {
        request.delegation == deployment_id
    });

    // The port is served until this function returns.
    let access = LocalAccess { password, allows_any_user: true, was_used };
    let server = tokio::spawn(local_port::serve(listener, route, access));
    let _server_guard = AbortOnDropHandle::new(server);

    // The deployment lasts only while its lease is renewed. `deployment_ended` renews it, and
    // completes when the deployment is over, which makes the supervisor stop the command.
    let mut end_reason = None;
    let deployment_ended = async {
        let duration = Duration::from_millis(args.duration_ms);
        end_reason = Some(own_request.renew_lease_until_ended(duration).await);
    };
    let status = supervise_child_process(&args.command, variables, deployment_ended)
        .await
        .map_err(|error| Failure::other(format!("could not run the command: {error}")))?;

    // The end of the deployment is an error only if the command did not succeed anyway.
    if !status.success()
        && let Some(reason) = end_reason
    {
        return Err(Failure::other(format!("{ENDED_EARLY_PREFIX}{reason}")));
    }
    Ok(status)
}

/// Builds the deployment to request. Fails if its program does not exist.
fn deployment_from_args(args: &MigrateArgs) -> Result<RequestedDeployment> {
    let first_word = args.command.first().map(OsString::as_os_str);
    let program = std::path::Path::new(first_word.unwrap_or_default());

    // As in a shell, a name without a directory is looked up in `PATH`.
    let is_bare_name = program.components().count() == 1;
    let program_exists = if is_bare_name {
        let search_path = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&search_path).any(|directory| directory.join(program).is_file())
    } else {
        program.is_file()
    };
    if !program_exists {
        return Err(Failure::usage(format!("the program {} was not found", program.display())));
    }

    let plan = match &args.plan {
        Some(path) => std::fs::read_to_string(path).map_err(|error| file_error(path, error))?,
        None => String::new(),
    };
    let trimmed_names = args.may_drop.iter().map(|name| name.trim().to_owned());
    let may_drop = trimmed_names.filter(|name| !name.is_empty()).collect();
    let commit = args.commit.clone().or_else(current_git_commit);

    Ok(RequestedDeployment {
        engine: None,
        duration: DurationMs(args.duration_ms),
        allowance: DeploymentAllowance { may_drop, may_grant: args.may_grant },
        command: format_command_line(&args.command),
        commit: commit.unwrap_or_default(),
        plan,
    })
}

fn format_command_line(command: &[OsString]) -> String {
    let quoted = |word: &OsString| match word.to_string_lossy() {
        word if !word.is_empty()
            && word.chars().all(|c| c.is_alphanumeric() || "-_./:=@,".contains(c)) =>
        {
            word.into_owned()
        }
        word => format!("'{}'", word.replace('\'', r"'\''")),
    };
    let mut line = command.iter().map(quoted).collect::<Vec<_>>().join(" ");
    if line.len() > COMMAND_BYTES_MAX {
        line.truncate(line.floor_char_boundary(COMMAND_BYTES_MAX));
        line.push_str(" … (cut off)");
    }
    line
}

fn current_git_commit() -> Option<String> {
    let git = std::process::Command::new("git")
        .args(["describe", "--always", "--abbrev=40", "--exclude=*", "--dirty"])
        .output();
    let described = git
        .ok()
        .filter(|it| it.status.success())
        .map(|it| String::from_utf8_lossy(&it.stdout).trim().to_owned());
    described.or_else(|| {
        ["GITHUB_SHA", "CI_COMMIT_SHA"].into_iter().find_map(|name| std::env::var(name).ok())
    })
}
