//! `writ run` and `writ jobs`. A run is a delegation in which a service or a person acts for itself.

use serde_json::{Value, json};
use writ_node::platform;
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::program::{DelegatedProgram, exit_with_status};
use super::{fetch_delegations, revoke_delegation};
use crate::args::{JobsCommand, RunJob};
use crate::client;
use crate::edge_route::split_edge_address;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{format_ago, format_time, now_micros, print_note, print_result, print_rows};
use crate::settings::ClientSettings;

/// The labels that a run takes from its orchestrator, each with its environment variable.
const ORCHESTRATOR_LABELS: [(&str, &str); 9] = [
    ("airflow.dag", "AIRFLOW_CTX_DAG_ID"),
    ("airflow.task", "AIRFLOW_CTX_TASK_ID"),
    ("airflow.run", "AIRFLOW_CTX_DAG_RUN_ID"),
    ("airflow.try", "AIRFLOW_CTX_TRY_NUMBER"),
    ("github.repository", "GITHUB_REPOSITORY"),
    ("github.workflow", "GITHUB_WORKFLOW"),
    ("github.run", "GITHUB_RUN_ID"),
    ("github.attempt", "GITHUB_RUN_ATTEMPT"),
    ("github.commit", "GITHUB_SHA"),
];
/// The most characters that are kept of such a label. An orchestrator's long name must not fail the job.
const LABEL_CHARS_MAX: usize = 64;
/// The status that a shell reports for a program that it could not run.
const NOT_RUN_STATUS: i32 = 127;

/// Returns the orchestrator's labels, and then the `given` ones, which take precedence.
fn collect_labels(given: &[String]) -> Vec<String> {
    let mut labels = Vec::new();
    for (name, variable) in ORCHESTRATOR_LABELS {
        let value = std::env::var(variable).unwrap_or_default();
        let value: String =
            value.chars().filter(|it| !it.is_control()).take(LABEL_CHARS_MAX).collect();
        if !value.is_empty() {
            labels.push(format!("{name}={value}"));
        }
    }

    labels.extend_from_slice(given);
    labels
}

/// Runs `writ run`, and exits with the program's status.
pub(crate) async fn run_job(settings: &ClientSettings, args: &RunJob) -> Result<CommandOutcome> {
    if args.job.is_empty() {
        return Err(Failure::usage("name the job, as in --job nightly-scores"));
    }
    if let Some(edge) = &args.edge {
        split_edge_address(edge)?;
    }

    let request = v1::StartDelegationRequest {
        job: args.job.clone(),
        labels: collect_labels(&args.labels),
        environment: args.environment.clone().unwrap_or_default(),
        valid_ms: args.valid_ms,
        ..Default::default()
    };
    let mut admin = client::connect(settings).await?;
    let reply = admin.start_delegation(request).await?.into_inner();
    let run = reply.delegation.unwrap_or_default();
    print_note(&format!("{} runs {} in {} ({})", run.person, run.job, run.environment, run.id));

    let program = DelegatedProgram { command: &args.command, edge: args.edge.as_deref() };
    let status = program.run(settings, &mut admin, &run, &reply.token).await;

    let exit_status = status.as_ref().map_or(NOT_RUN_STATUS, |status| platform::exit_code(*status));
    if let Err(failure) = end_run(settings, &run.id, exit_status).await {
        print_note(&format!("could not end the run: {failure}; run `writ jobs stop {}`", run.id));
    }
    exit_with_status(settings, status?).await
}

/// Ends a run over a new connection, because the starter's token may have expired.
async fn end_run(settings: &ClientSettings, id: &str, exit_status: i32) -> Result<()> {
    let end = v1::EndRun { id: id.to_owned(), exit_status };
    client::submit(&mut client::connect(settings).await?, Command::EndRun(end)).await.map(drop)
}

/// Runs a `writ jobs` subcommand.
pub(crate) async fn run(settings: &ClientSettings, command: JobsCommand) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    match command {
        JobsCommand::List => {
            let runs = fetch_delegations(&mut admin).await?.runs;
            let rows: Vec<Value> = runs.iter().map(run_row).collect();
            let columns = [
                ("RUN", "id"),
                ("JOB", "job"),
                ("BY", "principal"),
                ("ENVIRONMENT", "environment"),
                ("STARTED", "started"),
            ];
            print_rows(
                settings.format,
                &columns,
                &rows,
                "no active runs; start one with `writ run`",
            );
        }
        JobsCommand::Stop { id } => {
            if !fetch_delegations(&mut admin).await?.runs.iter().any(|run| run.id == id) {
                return Err(Failure::other(format!(
                    "{id} is not an active run; see `writ jobs list`"
                )));
            }
            revoke_delegation(&mut admin, &id).await?;
            print_result(settings.format, &format!("stopped {id}"), &json!({ "stopped": [id] }));
        }
        JobsCommand::Confirm { job, database, names, kept, reason } => {
            let mut text = format!("confirmed as harmless for job {job}: {}", names.join(", "));
            if !kept.is_empty() {
                text += &format!(", except {}", kept.join(", "));
            }

            let value = json!({ "job": job, "confirmed": names, "kept": kept });
            let confirmation = v1::ConfirmDerived { database, job, names, kept, reason };
            client::submit(&mut admin, Command::ConfirmDerived(confirmation)).await?;
            print_result(settings.format, &text, &value);
        }
    }
    Ok(CommandOutcome::Done)
}

fn run_row(run: &v1::Delegation) -> Value {
    json!({
        "id": run.id,
        "job": run.job,
        "principal": run.person,
        "environment": run.environment,
        "has_read": run.tags_read,
        "started": format_ago(run.started_at_micros, now_micros()),
        "started_at": format_time(run.started_at_micros),
        "expires_at": format_time(run.expires_at_micros),
    })
}
