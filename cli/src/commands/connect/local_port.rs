//! A local port for tools that store a password. It checks the local password, logs in
//! at the edge with the current token, and then copies bytes in both directions.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};

use crate::edge_route::EdgeRoute;
use crate::engines;
use crate::engines::connect::LocalAccess;

/// The time that a client has to log in.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after `accept` fails, which usually means that file descriptors ran out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Serves clients for ever, and keeps the route's token fresh.
pub(super) async fn serve(listener: TcpListener, route: Arc<EdgeRoute>, access: LocalAccess) {
    let access = Arc::new(access);
    let accept = async {
        loop {
            match listener.accept().await {
                Ok((client, _)) => {
                    tokio::spawn(relay_client_to_edge(
                        client,
                        Arc::clone(&route),
                        Arc::clone(&access),
                    ));
                }
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    };
    tokio::join!(accept, route.keep_token_fresh());
}

async fn relay_client_to_edge(
    mut client: TcpStream,
    route: Arc<EdgeRoute>,
    access: Arc<LocalAccess>,
) {
    let _ = client.set_nodelay(true);
    let connector = engines::commands_for(route.engine).connect;
    let login = connector.log_in(&mut client, &route, &access);
    if let Ok(Some(mut edge)) = tokio::time::timeout(LOGIN_TIMEOUT, login).await {
        let _ = tokio::io::copy_bidirectional(&mut client, &mut edge).await;
    }
}
