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
    /// Renews the lease, or ends the deployment if there is an `outcome`.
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

            let is_outage =
                matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled);
            if !is_outage || started.elapsed() >= OUTAGE_MAX {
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

/// Runs `writ migrate`.
pub(crate) async fn run(settings: &ClientSettings, args: &MigrateArgs) -> Result<CommandOutcome> {
    let deployment = deployment_from_args(args)?;
    let deployment_json = serde_json::to_string(&deployment).unwrap_or_default();
    let mut admin = client::connect(settings).await?;
    let entry = client::find_database(&mut admin, &args.database).await?;
    let engine = client::engine_of(&entry)?;
    let edge = edge_for_engine(args.edge.as_deref(), engine);
    let v1::Database { environment, name: database, .. } = entry;
    let reference = qualified_name(&environment, &database);

    // Nobody is asked to approve a run that cannot connect.
    if let Some(edge) = edge {
        split_edge_address(edge)?;
    } else {
        find_fastest_edge(settings, &reference).await?;
    }

    let run_key = rand::random::<[u8; 32]>().to_vec();
    let request = v1::RequestDeploymentRequest {
        environment,
        database,
        reason: args.reason.clone(),
        deployment_json,
        run_key: run_key.clone(),
    };
    let approval = admin.request_deployment(request).await?.into_inner();
    announce::print_pending_request(&approval);

    let mut own = OwnRequest { admin, id: approval.id, run_key };
    let token = tokio::select! {
        token = own.wait_for_deployment_token() => token?,
        _ = planes::wait_for_stop_signal() => {
            own.renew_lease_or_end_deployment("the requester withdrew it").await?;
            return Err(Failure::other(format!("{} is withdrawn", own.id)));
        }
    };
    print_note(&format!(
        "writ: approved; the command has the owner's access to {reference} for up to {}",
        DurationMs(args.duration_ms).describe()
    ));

    let was_used = Arc::new(AtomicBool::new(false));
    let route = EdgeRoute::for_deployment(settings, &reference, engine, edge, token).await;
    let route = route.map(Arc::new);
    let used_route = route.as_ref().ok().cloned();
    let status = match route {
        Ok(route) => run_migration_tool(&mut own, route, args, Arc::clone(&was_used)).await,
        Err(failure) => Err(failure),
    };

    let outcome = match &status {
        Ok(status) if status.success() => COMMAND_SUCCEEDED.to_owned(),
        Ok(status) => format!("{COMMAND_FAILED} ({status})"),
        Err(failure) => failure.to_string().trim_start_matches(ENDED_EARLY_PREFIX).to_owned(),
    };

    let used_edge = match used_route {
        Some(route) if was_used.load(Ordering::Relaxed) => Some(route.current_edge()),
        _ => None,
    };
    finish_deployment(&mut own, &outcome, used_edge).await;
    exit_with_status(settings, status?).await
}

const ENDED_EARLY_PREFIX: &str = "the deployment ended before the command did: ";

/// Ends the deployment and prints its report. A failure here does not change the exit status, because the
/// command's changes have committed (E10).
async fn finish_deployment(own: &mut OwnRequest, outcome: &str, used_edge: Option<String>) {
    if let Err(failure) = own.renew_lease_or_end_deployment(outcome).await {
        return print_note(&format!(
            "writ: could not end {}, which will end by itself: {failure}",
            own.id
        ));
    }

    let Some(edge) = used_edge else {
        return print_note(
            "writ: the command did not connect through Writ; it must use DATABASE_URL, or the PG* or MYSQL_* variables",
        );
    };

    if connect_tcp(edge).await.is_err() {
        return print_note(&format!(
            "writ: {outcome}; the access has ended; the edge is down, and reports the changes after its restart: writ approvals show {}",
            own.id
        ));
    }

    print_note(&format!("writ: {outcome}; the access has ended; checking what changed"));
    let report = tokio::select! {
        report = tokio::time::timeout(REPORT_WAIT_MAX, own.wait_for_report()) => report.ok().flatten(),
        _ = planes::wait_for_stop_signal() => None,
    };

    for (title, lines) in report.iter().flat_map(DeploymentReport::sections) {
        let omitted_count = lines.len().saturating_sub(REPORT_LINES_MAX);
        let mut heading = title;
        for line in lines.into_iter().take(REPORT_LINES_MAX) {
            print_note(&format!("    {heading:<18}{line}"));
            heading = "";
        }
        if omitted_count > 0 {
            print_note(&format!("    {heading:<18}and {omitted_count} more"));
        }
    }

    let missing = if report.is_none() { "the edge has not reported; " } else { "" };
    print_note(&format!(
        "writ: {missing}for the statements that ran: writ approvals show {}",
        own.id
    ));
}

async fn run_migration_tool(
    own: &mut OwnRequest,
    route: Arc<EdgeRoute>,
    args: &MigrateArgs,
    was_used: Arc<AtomicBool>,
) -> Result<ExitStatus> {
    let (listener, port) = super::bind_local_port(0).await?;
    let password = hex::encode(rand::random::<[u8; 16]>());
    let connector = engines::commands_for(route.engine).connect;
    let variables = connector.migration_variables(&route.database, port, &password);

    let id = own.id.clone();
    let _announcer = announce::spawn_approval_announcer(&route.settings, move |request| {
        request.delegation == id
    });

    let access = LocalAccess { password, allows_any_user: true, was_used };
    let _server = AbortOnDropHandle::new(tokio::spawn(local_port::serve(listener, route, access)));

    let mut end_reason = None;
    let stop = async {
        let reason = own.renew_lease_until_ended(Duration::from_millis(args.duration_ms)).await;
        end_reason = Some(reason);
    };
    let status = supervise_child_process(&args.command, variables, stop)
        .await
        .map_err(|error| Failure::other(format!("could not run the command: {error}")))?;

    if !status.success()
        && let Some(reason) = end_reason
    {
        return Err(Failure::other(format!("{ENDED_EARLY_PREFIX}{reason}")));
    }
    Ok(status)
}

fn deployment_from_args(args: &MigrateArgs) -> Result<RequestedDeployment> {
    let program =
        std::path::Path::new(args.command.first().map(OsString::as_os_str).unwrap_or_default());
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_bare_name = program.components().count() == 1;
    let exists = if is_bare_name {
        std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
    } else {
        program.is_file()
    };
    if !exists {
        return Err(Failure::usage(format!("the program {} was not found", program.display())));
    }

    let plan = match &args.plan {
        Some(path) => std::fs::read_to_string(path).map_err(|error| file_error(path, error))?,
        None => String::new(),
    };
    let names = args.may_drop.iter().map(|name| name.trim().to_owned());
    let may_drop = names.filter(|name| !name.is_empty()).collect();
    let commit = args.commit.clone().or_else(current_git_commit).unwrap_or_default();

    Ok(RequestedDeployment {
        engine: None,
        duration: DurationMs(args.duration_ms),
        allowance: DeploymentAllowance { may_drop, may_grant: args.may_grant },
        command: format_command_line(&args.command),
        commit,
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
