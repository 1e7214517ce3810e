//! The nightly job of `writ dev --demo`. It merges model output with production tables, and then tries to put personal
//! data into a table that everybody can read.

use std::path::Path;

use writ_model::config::policy_digest;
use writ_node::peer::PeerRole;
use writ_policy::declarations::{Declaration, read_declarations, with_declarations};
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::bootstrap::{self, ENVIRONMENT, SamplePrincipal, sample_principal};
use super::launch::config_path;
use super::sample_logins;
use crate::args::Plane;
use crate::client::{self, AdminClient};
use crate::commands::policy::files::fetch_active;
use crate::edge_route::name_without_kind;
use crate::failure::{Failure, Result};
use crate::pg_client::{self, PgTarget};
use crate::planes::{self, ControlPlaneFile};

const SERVICE: SamplePrincipal = sample_principal("", "service:scorer", "Churn model", &[], "");
const JOB: &str = "nightly-churn";
const RUN_MS: u64 = 60 * 60 * 1_000;

/// Creates the public table. This runs before the job, which therefore finds an existing table.
const SETUP: [&str; 2] = [
    "CREATE SCHEMA IF NOT EXISTS ml",
    "CREATE TABLE IF NOT EXISTS ml.public_scores (customer_id bigint, reference text, score numeric)",
];
/// The job's own tables. Their copies of personal data are masked, whatever they are called.
const BUILD: [&str; 3] = [
    "DROP TABLE IF EXISTS ml.features, ml.scores",
    "CREATE TABLE ml.features AS\nSELECT c.id AS customer_id, c.ssn AS f1, count(*) AS f2\nFROM customers c JOIN orders o ON o.customer_id = c.id GROUP BY c.id",
    "CREATE TABLE ml.scores AS SELECT customer_id, f1 AS reference, 1.0 / f2 AS score FROM ml.features",
];
/// The write that is held. Its request waits in the inbox.
const PUBLISH: &str =
    "INSERT INTO ml.public_scores SELECT customer_id, reference, score FROM ml.scores";

/// Plays one run of the job. `developer` has the address of the edge.
pub(super) async fn play(dir: &Path, developer: &PgTarget) -> Result<()> {
    declare_service(dir).await?;

    let setup = super::demo::service_target(dir, SERVICE.id, developer).await?;
    execute(&setup, &SETUP).await?;

    let mut service = service_client(dir).await?;
    let request = v1::StartDelegationRequest {
        job: JOB.to_owned(),
        labels: vec!["airflow.dag=churn".to_owned(), "schedule=02:00".to_owned()],
        environment: ENVIRONMENT.to_owned(),
        valid_ms: RUN_MS,
        ..Default::default()
    };
    let reply = service.start_delegation(request).await?.into_inner();
    let run = reply.delegation.unwrap_or_default();

    let user = name_without_kind(&run.agent).to_owned();
    let target = PgTarget { user, password: reply.token, ..developer.clone() };
    let built = execute(&target, &BUILD).await;
    let failed = built.is_err() || execute(&target, &[PUBLISH]).await.is_err();

    let end = v1::EndRun { id: run.id, exit_status: i32::from(failed) };
    client::submit(&mut service, Command::EndRun(end)).await?;
    built
}

async fn execute(target: &PgTarget, statements: &[&str]) -> Result<()> {
    let session = pg_client::connect_with_app_name(target, PeerRole::Edge, "airflow").await?;
    for sql in statements {
        session
            .simple_query(sql)
            .await
            .map_err(|error| Failure::other(format!("{sql}: {error:?}")))?;
    }
    Ok(())
}

/// Adds the service, which sees personal data and owns the schema `ml`.
async fn declare_service(dir: &Path) -> Result<()> {
    let mut admin = sample_logins::admin_client(dir).await?;
    bootstrap::submit_ignoring_conflict(&mut admin, bootstrap::add_principal_command(&SERVICE))
        .await?;

    let in_force = fetch_active(&mut admin).await?;
    let mut declarations = read_declarations(&in_force);
    if declarations.contains_key(SERVICE.id) {
        return Ok(());
    }

    let access = Declaration {
        sees: ["pii.*".to_owned()].into(),
        owns: ["ml".to_owned()].into(),
        ..Declaration::default()
    };
    declarations.insert(SERVICE.id.to_owned(), access);
    let files = with_declarations(&in_force, &declarations)
        .map_err(|error| Failure::other(error.to_string()))?;

    let policies = Some(v1::PolicySet { files: files.iter().map(Into::into).collect() });
    let apply =
        v1::ApplyPolicies { policies, replaces: policy_digest(&in_force), plan: String::new() };
    let command = v1::Command { command: Some(Command::ApplyPolicies(apply)) };
    sample_logins::call_and_approve(dir, async |admin| admin.submit(command.clone()).await)
        .await
        .map(drop)
}

/// Returns a client of the control plane that acts as the service.
async fn service_client(dir: &Path) -> Result<AdminClient> {
    let request = v1::IssueTokenRequest {
        principal: SERVICE.id.to_owned(),
        valid_ms: RUN_MS,
        audience: "control-plane".to_owned(),
    };
    let reply = sample_logins::call_and_approve(dir, async |admin| {
        admin.issue_token(request.clone()).await
    })
    .await?;

    let config: ControlPlaneFile = planes::load(&config_path(dir, Plane::ControlPlane))?;
    let settings = planes::key_access_client_settings(&config, sample_logins::ADMIN).await?;
    client::connect(&settings.with_token(reply.token)).await
}
