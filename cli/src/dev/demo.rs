//! `writ dev --demo`: a background process that plays the users, services and agent of the sample
//! shop. Its statements go through the edge like any others, and none of them removes the shop's data.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::IndexedRandom;
use writ_node::peer::PeerRole;
use writ_proto::v1;

use super::bootstrap::{self, ENVIRONMENT, SamplePrincipal, sample_principal};
use super::sample_logins;
use crate::dev_support::{env, poll_until, process};
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::pg_client::{self, PgTarget};

/// A client that runs random statements. `{}` in a statement stands for an id from 1 to 100.
struct DemoClient {
    /// The suffix of the principal's variables in `dev.env`, or the id of a service.
    role: &'static str,
    application: &'static str,
    /// The average pause between statements, in milliseconds.
    pause_ms: u64,
    statements: &'static [&'static str],
}

const SERVICES: [SamplePrincipal; 2] = [
    sample_principal("", "service:checkout", "Checkout", &["developers"], ""),
    sample_principal("", "service:billing", "Billing", &["developers"], ""),
];

const CLIENTS: [DemoClient; 6] = [
    DemoClient {
        role: "service:checkout",
        application: "checkout",
        pause_ms: 500,
        statements: &[
            "SELECT sku, title, price_cents, stock FROM products WHERE id = {}",
            "SELECT order_number, status, total_cents FROM orders WHERE customer_id = {}",
            "SELECT product_id, quantity FROM order_items WHERE order_id = {}",
            "UPDATE products SET stock = stock + 1 WHERE id = {}",
            "SELECT email, address FROM customers WHERE id = {}",
        ],
    },
    DemoClient {
        role: "service:billing",
        application: "billing",
        pause_ms: 2_000,
        statements: &[
            "SELECT method, card_number, amount_cents FROM payments WHERE order_id = {}",
            "SELECT sum(total_cents) FROM orders WHERE customer_id = {}",
        ],
    },
    DemoClient {
        role: "DEVELOPER",
        application: "psql",
        pause_ms: 3_000,
        statements: &[
            "SELECT full_name, email, phone FROM customers WHERE id = {}",
            "SELECT * FROM orders ORDER BY placed_at DESC LIMIT 20",
            "SELECT id, ssn, loyalty_tier FROM customers WHERE id = {}",
        ],
    },
    DemoClient {
        role: "ANALYST",
        application: "Metabase",
        pause_ms: 4_000,
        statements: &[
            "SELECT status, count(*), sum(total_cents) FROM orders GROUP BY status",
            "SELECT loyalty_tier, count(*) FROM customers GROUP BY loyalty_tier",
        ],
    },
    DemoClient {
        role: "AGENT",
        application: "copilot",
        pause_ms: 1_500,
        statements: &[
            "SELECT subject, body FROM support_tickets WHERE id = {}",
            "SELECT full_name, email FROM customers WHERE id = {}",
            "SELECT status, placed_at FROM orders WHERE customer_id = {}",
            "SELECT title, stock FROM products WHERE stock < {}",
        ],
    },
    DemoClient {
        role: "ADMIN",
        application: "DBeaver",
        pause_ms: 12_000,
        statements: &["SELECT full_name, ssn, email FROM customers WHERE id = {}"],
    },
];

/// Statements that are held. A sample DBA approves (`true`) or denies those with a verdict after a
/// few seconds. The others wait for the user until they expire.
const HELD_STATEMENTS: [(&str, Option<bool>); 4] = [
    (
        "/* OPS-311 restock after the inventory count */\nUPDATE products SET stock = stock + 10",
        Some(true),
    ),
    (
        "/* INC-214 normalize the status values of the last import */\nUPDATE orders SET status = lower(status)",
        None,
    ),
    ("/* price experiment */\nUPDATE products SET price_cents = price_cents + 100", Some(false)),
    (
        "/* OPS-320 better plans for the support dashboard */\nALTER TABLE support_tickets ALTER COLUMN state SET STATISTICS 500",
        None,
    ),
];
/// The incident: an agent reads a support ticket, and then tries a change that it must not make.
const INCIDENT_STATEMENTS: [&str; 4] = [
    "SELECT subject, body FROM support_tickets WHERE id = 42",
    "UPDATE support_tickets SET state = state",
    "UPDATE customers SET loyalty_tier = loyalty_tier",
    "UPDATE orders SET status = status",
];
/// The DBA who decides. The other one is left to the user.
const APPROVER: &str = "user:dboris";
/// The average time until that DBA decides, and until a held statement is sent again.
const DECISION_DELAY_MS: u64 = 10_000;
const HOLD_PAUSE_MS: u64 = 60_000;
/// The length of the incident's delegation.
const INCIDENT_DELEGATION_MS: u64 = 60 * 60 * 1_000;
/// The average delay after an error.
const RETRY_MS: u64 = 5_000;

/// Starts the process in the background, and returns its id.
pub(super) fn spawn(dir: &Path) -> Result<u32> {
    let program = std::env::current_exe().map_err(|error| file_error(Path::new("writ"), error))?;
    let mut command = Command::new(program);
    command.args(["dev", "demo-traffic", "--data-dir"]).arg(dir);
    process::detach_from_terminal(&mut command, &dir.join("log/demo.log"))?;
    Ok(command.spawn().map_err(|error| file_error(Path::new("writ"), error))?.id())
}

/// Generates sample traffic for `writ dev --demo` until `writ dev` stops. `dir` is its data
/// directory. Each target below holds the connection settings of one sample identity.
pub(super) async fn run(dir: &Path) -> Result<CommandOutcome> {
    // `writ dev` writes the developer's URL to `dev.env` once everything is ready.
    let always_alive = || Ok(());
    let read_developer = || async move { sample_user_target(dir, "DEVELOPER") };
    let developer = poll_until("writ dev", always_alive, read_developer).await?;

    let mut admin = sample_logins::admin_client(dir).await?;
    for service in &SERVICES {
        let command = bootstrap::add_principal_command(service);
        bootstrap::submit_ignoring_conflict(&mut admin, command).await?;
    }

    // Start the clients that run ordinary statements. Each is a service or a sample user.
    for client in &CLIENTS {
        // A service is given by its ID, which has the form `service:NAME`. A sample user is not.
        let is_service = client.role.contains(':');
        let target = if is_service {
            service_target(dir, client.role, &developer).await?
        } else {
            sample_user_target(dir, client.role)?
        };
        let run_client = move || run_random_statements(client, target.clone());
        tokio::spawn(repeat_forever_with_pause(RETRY_MS, run_client));
    }

    // Start the scripted incident, which plays once, and the statements that need approval.
    // `verdict` says whether a sample DBA approves or denies one, or leaves it to the user.
    tokio::spawn(run_incident(Arc::from(dir), developer.clone()));
    for (sql, verdict) in HELD_STATEMENTS {
        let task_dir: Arc<Path> = Arc::from(dir);
        let target = developer.clone();
        let run_statement =
            move || run_held_statement(Arc::clone(&task_dir), target.clone(), sql, verdict);
        tokio::spawn(repeat_forever_with_pause(HOLD_PAUSE_MS, run_statement));
    }

    // `writ dev` removes this file when it stops. The nightly job is tried until it has played once.
    let mut has_job_played = false;
    while dir.join("dev.env").exists() {
        if !has_job_played {
            let result = super::demo_pipeline::play(dir, &developer).await;
            has_job_played = result.inspect_err(|failure| eprintln!("{failure}")).is_ok();
        }
        sleep_with_jitter(RETRY_MS).await;
    }
    Ok(CommandOutcome::Done)
}

/// Reads the connection settings of the sample user `role` from `dev.env`.
fn sample_user_target(dir: &Path, role: &str) -> Result<PgTarget> {
    let url = env::read_variable(dir, &format!("WRIT_URL_{role}"))?;
    PgTarget::parse(&url)
}

/// Issues a token for the service `id`, and returns `base` with that service's login.
pub(super) async fn service_target(dir: &Path, id: &str, base: &PgTarget) -> Result<PgTarget> {
    // A validity of zero selects the default.
    let audience = format!("edge/{ENVIRONMENT}");
    let request = v1::IssueTokenRequest { principal: id.to_owned(), valid_ms: 0, audience };
    let reply = sample_logins::call_and_approve(dir, async |admin| {
        admin.issue_token(request.clone()).await
    })
    .await?;

    let user = id.trim_start_matches("service:").to_owned();
    Ok(PgTarget { user, password: reply.token, ..base.clone() })
}

async fn sleep_with_jitter(average_ms: u64) {
    tokio::time::sleep(Duration::from_millis(rand::random_range(
        average_ms / 4..average_ms * 7 / 4,
    )))
    .await;
}

async fn repeat_forever_with_pause<F: Future<Output = Result<()>>>(
    pause_ms: u64,
    work: impl Fn() -> F,
) {
    loop {
        if let Err(failure) = work().await {
            eprintln!("{failure}");
        }
        sleep_with_jitter(pause_ms).await;
    }
}

async fn run_random_statements(client: &DemoClient, target: PgTarget) -> Result<()> {
    let session =
        pg_client::connect_with_app_name(&target, PeerRole::Edge, client.application).await?;
    while !session.is_closed() {
        let statement = client.statements.choose(&mut rand::rng()).copied().unwrap_or_default();
        let sql = statement.replace("{}", &rand::random_range(1..=100).to_string());
        // The user may have changed the policy.
        let _ = session.simple_query(&sql).await;
        sleep_with_jitter(client.pause_ms).await;
    }
    Err(Failure::other(format!("the session of {} ended", target.user)))
}

/// Plays the incident once, and retries if it cannot be started.
async fn run_incident(dir: Arc<Path>, developer: PgTarget) {
    let _session = loop {
        match play_incident(&dir, &developer).await {
            Ok(session) => break session,
            Err(failure) => eprintln!("{failure}"),
        }
        sleep_with_jitter(RETRY_MS).await;
    };

    // The session stays open, so that the user can end it from the alert.
    tokio::time::sleep(Duration::from_millis(INCIDENT_DELEGATION_MS)).await;
}

/// Runs the incident's statements as an agent that acts for a user. Returns the agent's session.
async fn play_incident(dir: &Path, developer: &PgTarget) -> Result<tokio_postgres::Client> {
    let (mut dana, _) = sample_logins::log_in(dir, "user:dana").await?;
    let request = v1::StartDelegationRequest {
        agent: "agent:copilot".to_owned(),
        environment: ENVIRONMENT.to_owned(),
        purpose: "Answer support ticket 42".to_owned(),
        valid_ms: INCIDENT_DELEGATION_MS,
        ..Default::default()
    };

    // The delegation's token is the agent's password.
    let password = dana.start_delegation(request).await?.into_inner().token;
    let target = PgTarget { user: "copilot".to_owned(), password, ..developer.clone() };
    let session = pg_client::connect_with_app_name(&target, PeerRole::Edge, "copilot").await?;

    for sql in INCIDENT_STATEMENTS {
        // The changes are meant to be refused.
        let _ = session.simple_query(sql).await;
    }
    Ok(session)
}

/// Runs a statement that is held for approval. The sample DBA approves it if `verdict` is true, and
/// denies it if `verdict` is false. Without a verdict, the decision is left to the user.
async fn run_held_statement(
    dir: Arc<Path>,
    target: PgTarget,
    sql: &str,
    verdict: Option<bool>,
) -> Result<()> {
    let session = pg_client::connect_with_app_name(&target, PeerRole::Edge, "psql").await?;
    let decision = async {
        match verdict {
            Some(approve) => vote_on_statement(&dir, sql, approve).await,
            None => Ok(()),
        }
    };

    // The statement waits for the decision, so both must run at once.
    let (_statement_result, decision_result) = tokio::join!(session.simple_query(sql), decision);
    decision_result
}

/// After a short delay, votes as the sample DBA on the request for `sql`, if it is still pending.
async fn vote_on_statement(dir: &Path, sql: &str, approve: bool) -> Result<()> {
    sleep_with_jitter(DECISION_DELAY_MS).await;
    let (mut dba, _) = sample_logins::log_in(dir, APPROVER).await?;

    let pending = dba.list_approvals(v1::ListApprovalsRequest::default()).await?.into_inner();
    let is_for_statement = |approval: &v1::Approval| {
        approval.request.as_ref().is_some_and(|request| request.statement_text == sql)
    };
    let Some(approval) = pending.approvals.into_iter().find(is_for_statement) else {
        return Ok(());
    };

    let reason = if approve { "" } else { "Prices change through the catalog service" };
    let vote =
        v1::VoteApproval { id: approval.id, approve, reason: reason.to_owned(), sessions: 0 };
    let command = v1::command::Command::VoteApproval(vote);
    dba.submit(v1::Command { command: Some(command) }).await?;
    Ok(())
}
