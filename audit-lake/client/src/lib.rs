//! A client of the lake's SQL endpoint, for the CLI, the console and the detections. It reads rows, checkpoints and
//! inclusion proofs with the rights of the token that it connected with.

mod checkpoints;
pub mod columns;
pub mod detections;
pub mod disclosures;
mod proof;
mod tls;
pub mod traffic;
pub mod verification;

use std::pin::pin;

use futures::{TryFutureExt, TryStreamExt};
use tokio_postgres::config::SslMode;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow};
use tokio_util::task::AbortOnDropHandle;
use writ_node::{endpoints, error_chain};

pub use proof::{RecordProof, SubtreeCache};
pub use tls::RustlsConnector;

/// An error from the lake, or about its response. The text is one line for a user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LakeError(pub String);

/// The result of reading from the lake.
pub type Result<T, E = LakeError> = std::result::Result<T, E>;

/// Formats a server error as message, detail, hint and SQLSTATE, or any other error with its
/// sources.
#[must_use]
pub fn format_error(error: &tokio_postgres::Error) -> String {
    let Some(db_error) = error.as_db_error() else { return error_chain(error) };
    let more = [db_error.detail(), db_error.hint()].into_iter().flatten();
    let text = more.fold(db_error.message().to_owned(), |text, more| format!("{text}; {more}"));
    format!("{text} ({})", db_error.code().code())
}

/// A connection that ends when it is dropped. The lake then cancels its running query.
pub struct LakeConnection {
    /// The connection's reader.
    pub reader: LakeReader,
    /// The `HOST:PORT` of the lake that answered.
    pub address: String,
    _socket: AbortOnDropHandle<Result<(), tokio_postgres::Error>>,
}

impl LakeConnection {
    /// Logs in to the writer among the comma-separated `HOST:PORT` `addresses`. `tls` checks its certificate.
    pub async fn open(
        addresses: &str,
        tls: &RustlsConnector,
        user: &str,
        token: &str,
        application_name: &str,
    ) -> Result<Self> {
        let mut attempts = Vec::new();
        for address in endpoints::split_urls(addresses) {
            attempts.push((
                address.to_owned(),
                Self::open_one(address, tls, user, token, application_name)
                    .map_err(|LakeError(reason)| reason),
            ));
        }
        endpoints::first_to_answer(attempts).await.map_err(|error| LakeError(error.to_string()))
    }

    async fn open_one(
        address: &str,
        tls: &RustlsConnector,
        user: &str,
        token: &str,
        application_name: &str,
    ) -> Result<Self> {
        let (host, port) = endpoints::split_host_and_port(address)
            .ok_or_else(|| LakeError(format!("invalid lake address `{address}`; use HOST:PORT")))?;
        let mut config = tokio_postgres::Config::new();
        config.host(host).port(port).ssl_mode(SslMode::Require).dbname("lake");
        config.user(user).password(token).application_name(application_name);
        let (client, socket) =
            config.connect(tls.clone()).await.map_err(|error| LakeError(format_error(&error)))?;
        Ok(Self {
            reader: LakeReader::new(client),
            address: address.to_owned(),
            _socket: AbortOnDropHandle::new(tokio::spawn(socket)),
        })
    }
}

/// Reads from a lake.
pub struct LakeReader {
    client: tokio_postgres::Client,
}

impl LakeReader {
    /// Wraps a connection to the lake's SQL endpoint.
    #[must_use]
    pub fn new(client: tokio_postgres::Client) -> Self {
        Self { client }
    }

    /// Returns true if the connection has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Returns all rows of a query.
    pub async fn query_rows(&self, query: &str) -> Result<Vec<SimpleQueryRow>> {
        let messages =
            self.client.simple_query(query).await.map_err(|e| LakeError(format_error(&e)))?;
        let row = |message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        };
        Ok(messages.into_iter().filter_map(row).collect())
    }

    /// Streams the rows of a query to `take`.
    pub async fn for_each_row<E: From<LakeError>>(
        &self,
        query: &str,
        mut take: impl FnMut(&SimpleQueryRow) -> Result<(), E>,
    ) -> Result<(), E> {
        let failed = |error: tokio_postgres::Error| LakeError(format_error(&error));
        let mut answer = pin!(self.client.simple_query_raw(query).await.map_err(failed)?);
        while let Some(message) = answer.try_next().await.map_err(failed)? {
            if let SimpleQueryMessage::Row(row) = message {
                take(&row)?;
            }
        }
        Ok(())
    }

    /// Returns the first number in the query's result, if any.
    pub async fn query_number(&self, query: &str) -> Result<Option<u64>> {
        let mut found = None;
        let take = |row: &SimpleQueryRow| {
            found = found.or(row.get(0).and_then(|number| number.parse().ok()));
            Ok::<_, LakeError>(())
        };
        self.for_each_row(query, take).await?;
        Ok(found)
    }
}
