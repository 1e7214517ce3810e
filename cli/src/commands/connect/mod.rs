//! `writ connect`: finds an edge, and then runs the database's client or opens a local port.

mod local_port;
pub(crate) mod migrate;

use std::io::Write;
use std::net::Ipv4Addr;
use std::sync::Arc;

use aws_lc_rs::hmac;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use writ_model::config::DatabaseEngine;
use writ_node::platform;

use crate::args::ConnectArgs;
use crate::edge_route::{EdgeRoute, name_without_kind};
use crate::engines::connect::{ClientProgram, LocalAccess};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::federated_login::lock_saved_login;
use crate::output::print_result;
use crate::settings::{ClientSettings, path_beside_saved_login, read_or_create_secret};
use crate::{engines, planes};

/// Runs `writ connect`.
pub(crate) async fn run(settings: &ClientSettings, args: &ConnectArgs) -> Result<CommandOutcome> {
    let route = Arc::new(
        EdgeRoute::find(settings, &args.database, args.engine, args.edge.as_deref()).await?,
    );
    if let Some(port) = args.listen {
        return serve_local_port(settings, route, port, args.any_local_user).await;
    }

    let connector = engines::commands_for(route.engine).connect;
    if !settings.is_federated()
        && let Some(mut client) = connector.direct_client_command(&route).await?
    {
        client.args(&args.client_arguments);
        return Err(client_start_error(route.engine, &platform::exec(&mut client)));
    }

    run_through_local_port(route, &args.client_arguments).await
}

fn client_start_error(engine: DatabaseEngine, error: &std::io::Error) -> Failure {
    let ClientProgram { name, packages } = engines::commands_for(engine).connect.client_program();
    Failure::other(format!(
        "could not run {name}: {error}; install it ({packages}), or use --listen"
    ))
}

async fn bind_local_port(port: u16) -> Result<(TcpListener, u16)> {
    let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let bound = bound.and_then(|listener| listener.local_addr().map(|at| (listener, at.port())));
    bound.map_err(|error| Failure::other(format!("cannot listen on port {port}: {error}")))
}

/// Serves a local port until the user interrupts the command. If `allows_any_user` is set, other
/// users of this machine may connect too.
async fn serve_local_port(
    settings: &ClientSettings,
    route: Arc<EdgeRoute>,
    port: u16,
    allows_any_user: bool,
) -> Result<CommandOutcome> {
    // Other users can be kept out only if the system reports who owns a socket.
    if !allows_any_user && !platform::KNOWS_SOCKET_OWNERS {
        return Err(Failure::usage(
            "on this system, only the password protects a local port from the machine's other users; add --any-local-user",
        ));
    }
    let (listener, port) = bind_local_port(port).await?;

    // The password is derived from a saved secret, so it stays the same between runs.
    let secret_path = path_beside_saved_login("local-password-key")?;
    let secret = read_or_create_secret(&secret_path)?;
    let principal = &route.principal;
    let password = derive_local_password(&secret, principal, &route.reference);

    // Tell the user how to connect.
    let database = &route.database;
    let user = name_without_kind(principal);
    let text = format!(
        "Connect your tool to {database} as {principal} with these settings:\n\n    \
         host      127.0.0.1\n    port      {port}\n    database  {database}\n    \
         user      {user}\n    password  {password}\n    SSL       off (Writ uses TLS from here to the edge)\n\n\
         Press Ctrl-C to stop."
    );
    let value = json!({
        "host": "127.0.0.1",
        "port": port,
        "database": database,
        "user": user,
        "password": password,
    });
    print_result(settings.format, &text, &value);
    let _ = std::io::stdout().flush();

    // While the port is open, print this principal's approval requests for this database.
    let own_principal = principal.clone();
    let own_database = database.clone();
    let is_own_request = move |request: &writ_proto::v1::ApprovalRequest| {
        request.principal == own_principal && request.database == own_database
    };
    let _announcer = super::approvals::announce::spawn_approval_announcer(settings, is_own_request);

    let access = LocalAccess { password, allows_any_user, was_used: Arc::default() };
    let server = tokio::spawn(local_port::serve(listener, route, access));
    planes::wait_for_stop_signal().await?;
    stop_local_port(server).await;
    Ok(CommandOutcome::Done)
}

/// Derives the password for one principal and database, so that a captured password opens no other.
fn derive_local_password(secret: &str, principal: &str, database: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let tag = hmac::sign(&key, format!("{principal}\0{database}").as_bytes());
    hex::encode(tag.as_ref().get(..16).unwrap_or(tag.as_ref()))
}

/// Stops the local port after any refresh in progress. An interrupted refresh would lose the new
/// refresh token, and with it the login.
async fn stop_local_port(server: JoinHandle<()>) {
    let _lock = lock_saved_login().await;
    server.abort();
    let _ = server.await;
}

/// Runs a client against a private local port, and exits with its status. It can then connect again after its first token
/// has expired.
async fn run_through_local_port(
    route: Arc<EdgeRoute>,
    client_arguments: &[String],
) -> Result<CommandOutcome> {
    let (listener, port) = bind_local_port(0).await?;
    let password = hex::encode(writ_node::random::bytes::<16>());

    let engine = route.engine;
    let command =
        engines::commands_for(engine).connect.local_client_command(&route, port, &password);
    let mut client = tokio::process::Command::from(command);
    client.args(client_arguments);

    // Nobody else can have this password, because it is new.
    let access = LocalAccess { password, allows_any_user: true, was_used: Arc::default() };
    let server = tokio::spawn(local_port::serve(listener, route, access));
    // Ctrl-C is for the client, which then cancels its statement through this process.
    let _ignored = platform::ignore_interrupts();
    let status = client.status().await.map_err(|e| client_start_error(engine, &e))?;
    stop_local_port(server).await;
    std::process::exit(status.code().unwrap_or(1))
}

#[cfg(test)]
mod tests {
    use super::derive_local_password;

    #[test]
    fn each_database_and_principal_has_its_own_stable_password() {
        let password = derive_local_password("secret", "user:dana", "prod/shop");
        assert_eq!(password, derive_local_password("secret", "user:dana", "prod/shop"));
        assert_ne!(password, derive_local_password("secret", "user:dana", "staging/shop"));
        assert_ne!(password, derive_local_password("secret", "user:ada", "prod/shop"));
        assert_ne!(password, derive_local_password("other", "user:dana", "prod/shop"));
    }
}
