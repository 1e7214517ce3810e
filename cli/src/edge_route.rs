//! The way to one database: an edge that serves it, and a token that is kept valid.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use tokio::net::TcpStream;
use writ_model::config::DatabaseEngine;
use writ_proto::v1;

use crate::failure::{Failure, Result};
use crate::pg_client::PgTarget;
use crate::settings::{ClientSettings, UnverifiedClaims, decode_claims};
use crate::token_exchange::ServiceCredentials;
use crate::{client, token_exchange};

/// The timeout for connecting to an edge.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of edges that are tried at once.
const CANDIDATE_EDGES_MAX: usize = 8;
/// The interval at which the token's age is checked.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The wait after a failed renewal.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The edge and the credentials for one database.
pub(crate) struct EdgeRoute {
    pub(crate) settings: ClientSettings,
    /// The database as the user named it, possibly with its environment.
    pub(crate) reference: String,
    pub(crate) database: String,
    pub(crate) engine: DatabaseEngine,
    pub(crate) principal: String,
    /// True if the user chose the edge. Otherwise another one is found when it fails.
    is_pinned: bool,
    renews_token: bool,
    edge: Mutex<String>,
    token: Mutex<String>,
}

fn clone_from_mutex(cell: &Mutex<String>) -> String {
    cell.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

fn store_in_mutex(cell: &Mutex<String>, value: &str) {
    value.clone_into(&mut cell.lock().unwrap_or_else(PoisonError::into_inner));
}

/// Returns the edge that the user chose, unless it comes from `WRIT_EDGE`, which names the edge's main port.
pub(crate) fn edge_for_engine(edge: Option<&str>, engine: DatabaseEngine) -> Option<&str> {
    edge.filter(|it| {
        engine.properties().uses_main_port
            || !std::env::var("WRIT_EDGE").is_ok_and(|own| own == *it)
    })
}

impl EdgeRoute {
    /// Prepares the route to `database`: gets a login token for it, and selects the edge (Writ's
    /// proxy) to connect through.
    ///
    /// `edge` is the address that the user chose, if any. The control plane normally reports the
    /// database's engine. `engine` is the fallback for a user whose token is valid only at an edge.
    pub(crate) async fn find(
        settings: &ClientSettings,
        database: &str,
        engine: DatabaseEngine,
        edge: Option<&str>,
    ) -> Result<Self> {
        // Reject a malformed address before making any request.
        if let Some(edge) = edge {
            split_edge_address(edge)?;
        }

        let credentials = token_exchange::for_database(settings, database).await?;
        let engine = credentials.engine.unwrap_or(engine);

        // The user's choice takes precedence, provided that it applies to this engine.
        let pinned_edge = edge_for_engine(edge, engine);
        let address = match pinned_edge {
            Some(address) => address.to_owned(),
            None => find_fastest_edge(settings, database).await?,
        };

        Ok(Self {
            settings: settings.clone(),
            reference: database.to_owned(),
            database: credentials.database,
            engine,
            principal: credentials.principal,
            is_pinned: pinned_edge.is_some(),
            renews_token: true,
            edge: Mutex::new(address),
            token: Mutex::new(credentials.token),
        })
    }

    /// Makes the route use a deployment's token, which is never replaced by one of the user's own.
    pub(crate) async fn for_deployment(
        settings: &ClientSettings,
        database: &str,
        engine: DatabaseEngine,
        edge: Option<&str>,
        token: String,
    ) -> Result<Self> {
        let address = match edge {
            Some(edge) => edge.to_owned(),
            None => find_fastest_edge(settings, database).await?,
        };
        let route =
            Self::find(&settings.with_token(token), database, engine, Some(&address)).await?;
        Ok(Self {
            settings: settings.clone(),
            is_pinned: edge.is_some(),
            renews_token: false,
            ..route
        })
    }

    /// Returns the current edge's `host:port`.
    pub(crate) fn current_edge(&self) -> String {
        clone_from_mutex(&self.edge)
    }

    /// Connects to the current edge, or to another one if that fails. Also returns its address.
    pub(crate) async fn connect(&self) -> Result<(String, TcpStream)> {
        match connect_tcp(self.current_edge()).await {
            Err(_) if !self.is_pinned => {
                store_in_mutex(
                    &self.edge,
                    &find_fastest_edge(&self.settings, &self.reference).await?,
                );
                connect_tcp(self.current_edge()).await
            }
            connected => connected,
        }
    }

    /// Returns a valid token. It contacts the control plane only if the current one has expired.
    pub(crate) async fn valid_token(&self) -> Result<String> {
        self.renew_token_unless(UnverifiedClaims::is_unexpired).await
    }

    async fn renew_token_unless(&self, is_enough: fn(&UnverifiedClaims) -> bool) -> Result<String> {
        let current = clone_from_mutex(&self.token);
        if !self.renews_token || decode_claims(&current).as_ref().is_some_and(is_enough) {
            return Ok(current);
        }
        let renewed = token_exchange::for_database(&self.settings, &self.reference).await?.token;
        store_in_mutex(&self.token, &renewed);
        Ok(renewed)
    }

    /// Renews the token in the background for ever. Errors are shown to the next client that needs
    /// a token.
    pub(crate) async fn keep_token_fresh(&self) {
        loop {
            let renewed = self.renew_token_unless(UnverifiedClaims::is_before_half_lifetime).await;
            let is_fresh = renewed.is_ok_and(|token| {
                decode_claims(&token).is_some_and(|it| it.is_before_half_lifetime())
            });
            tokio::time::sleep(if is_fresh { TOKEN_CHECK_INTERVAL } else { RETRY_AFTER }).await;
        }
    }
}

pub(crate) async fn connect_tcp(edge: String) -> Result<(String, TcpStream)> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&edge)).await;
    match connected.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into())) {
        Ok(stream) => Ok((edge, stream)),
        Err(error) => Err(Failure::other(format!(
            "the edge at {edge} cannot be reached: {error}; pass another address with --edge"
        ))),
    }
}

/// Returns the address of the edge of `database` that accepts a connection first.
pub(crate) async fn find_fastest_edge(settings: &ClientSettings, database: &str) -> Result<String> {
    let request = v1::FindEdgesRequest { database: database.to_owned(), main_port: false };
    find_fastest_port(settings, request).await
}

/// Like [`find_fastest_edge`], but returns the edge's main port whatever the database's engine is.
pub(crate) async fn find_fastest_main_port(
    settings: &ClientSettings,
    database: &str,
) -> Result<String> {
    let request = v1::FindEdgesRequest { database: database.to_owned(), main_port: true };
    find_fastest_port(settings, request).await
}

async fn find_fastest_port(
    settings: &ClientSettings,
    request: v1::FindEdgesRequest,
) -> Result<String> {
    let database = request.database.clone();
    let reply = client::connect(settings).await?.find_edges(request).await?;
    let mut addresses = reply.into_inner().addresses;
    if addresses.is_empty() {
        return Err(Failure::other(format!(
            "no edge of {database} is connected to the control plane; start an edge in its environment (with mysql_listen for a MySQL database), or pass an address with --edge"
        )));
    }
    // A random sample spreads the clients over a large fleet.
    rand::seq::SliceRandom::shuffle(addresses.as_mut_slice(), &mut rand::rng());
    let attempts =
        addresses.into_iter().take(CANDIDATE_EDGES_MAX).map(|edge| connect_tcp(edge).boxed());
    Ok(futures::future::select_ok(attempts).await?.0.0)
}

/// Returns the settings with which `login` connects to the main port of `edge`.
pub(crate) fn edge_target(
    settings: &ClientSettings,
    edge: &str,
    login: &ServiceCredentials,
) -> Result<PgTarget> {
    let (host, port) = split_edge_address(edge)?;
    Ok(PgTarget {
        host: host.to_owned(),
        port,
        user: name_without_kind(&login.principal).to_owned(),
        password: login.token.clone(),
        dbname: login.database.clone(),
        ca: Some(settings.ca_path()?.into()),
    })
}

/// Splits an edge's address into host and port.
pub(crate) fn split_edge_address(edge: &str) -> Result<(&str, u16)> {
    let parts = edge.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parts.ok_or_else(|| {
        Failure::usage("invalid edge address; use HOST:PORT, such as edge.example.org:5432")
    })
}

/// Returns a principal's name without its kind, which is the user name that goes with its token.
pub(crate) fn name_without_kind(principal: &str) -> &str {
    principal.split_once(':').map_or(principal, |(_, name)| name)
}
