//! Queries the lake as the signed-in user. The lake filters the rows, and records each query.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_postgres::SimpleQueryRow;
use writ_lake_client::traffic::CONSOLE_APPLICATION_NAME;
use writ_lake_client::{LakeConnection, LakeReader, RustlsConnector, columns};
use writ_node::peer::PeerRole;
use writ_proto::v1;

use crate::error::{PageError, PageResult};
use crate::user::SignedInUser;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of one query. The listener closes a connection that is silent for a minute.
const QUERY_TIMEOUT: Duration = Duration::from_secs(25);
/// The lake allows only 128 sessions, so few connections are kept, and not for long.
const IDLE_CONNECTIONS_MAX: usize = 2;
const IDLE_TIME_MAX: Duration = Duration::from_secs(40);
/// A connection is not reused if its token expires within this time, in microseconds.
const TOKEN_MARGIN_MICROS: i64 = 30_000_000;

/// Quotes text as an SQL string literal.
pub(crate) fn sql_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''").replace('\0', "\u{fffd}"))
}

/// Returns an SQL literal for a time in microseconds since the Unix epoch.
pub(crate) fn sql_timestamp(micros: i64) -> String {
    format!("'{}'", writ_evidence::Moment::from_micros(micros))
}

/// A row of a query's result. NULL reads as empty text or 0.
pub(crate) struct LakeRow {
    values: SimpleQueryRow,
    /// Values that replace those of the lake, by column.
    replaced: Vec<(&'static str, String)>,
}

impl LakeRow {
    pub(crate) fn text(&self, column: &str) -> &str {
        let replaced =
            self.replaced.iter().find(|(name, _)| *name == column).map(|(_, it)| it.as_str());
        replaced.or_else(|| self.values.try_get(column).ok().flatten()).unwrap_or_default()
    }

    pub(crate) fn set_text(&mut self, column: &'static str, text: &str) {
        self.replaced.insert(0, (column, text.to_owned()));
    }

    pub(crate) fn number(&self, column: &str) -> u64 {
        self.text(column).parse().unwrap_or_default()
    }

    /// Returns a time in microseconds since the Unix epoch.
    pub(crate) fn time(&self, column: &str) -> Option<i64> {
        columns::parse_timestamp(&self.values, column).ok().map(|at| at.0)
    }
}

struct UserConnection {
    lake: LakeConnection,
    /// The records that the user may read, such as "of user:dana". `None` means all.
    scope: Option<String>,
    /// The user's groups at the login, which determine the scope.
    groups: Vec<String>,
    token_expires_at: i64,
}

type IdleConnections = Mutex<Vec<(Instant, UserConnection)>>;

/// The idle connections of one browser session.
#[derive(Default)]
pub(crate) struct LakePool(Arc<IdleConnections>);

/// A connection that one request uses. It returns to the pool unless a query failed or was cancelled.
pub(crate) struct LakeSession {
    connection: Option<UserConnection>,
    scope: Option<String>,
    pool: Weak<IdleConnections>,
}

impl SignedInUser {
    /// Logs in to the lake with a new token.
    pub(crate) async fn log_in_to_lake(&self) -> PageResult<(LakeConnection, v1::IssueTokenReply)> {
        let addresses = self.console.settings.lake.as_ref().ok_or_else(|| {
            PageError::lake_failure(
                "no lake is configured; set `lake_sql` in the control plane's configuration",
            )
        })?;
        let request = v1::IssueTokenRequest { audience: "lake".to_owned(), ..Default::default() };
        let login = self.control_plane_client().issue_token(request).await?.into_inner();
        let tls = RustlsConnector::new(&self.console.settings.ca_file, PeerRole::Lake)
            .map_err(PageError::lake_failure)?;
        let opening = LakeConnection::open(
            addresses,
            &tls,
            &self.principal.id,
            &login.token,
            CONSOLE_APPLICATION_NAME,
        );
        let lake = tokio::time::timeout(CONNECT_TIMEOUT, opening)
            .await
            .map_err(|_| PageError::lake_failure("the lake did not answer in time"))?;
        Ok((lake.map_err(PageError::lake_failure)?, login))
    }

    /// Connects to the lake, or reuses an idle connection.
    pub(crate) async fn lake_session(&self) -> PageResult<LakeSession> {
        let connection = match self.take_idle_connection() {
            Some(connection) => connection,
            None => tokio::time::timeout(CONNECT_TIMEOUT, self.connect_to_lake())
                .await
                .map_err(|_| PageError::lake_failure("the lake did not answer in time"))??,
        };

        Ok(LakeSession {
            scope: connection.scope.clone(),
            connection: Some(connection),
            pool: Arc::downgrade(&self.session.lake.0),
        })
    }

    /// Takes a usable connection from the session's pool. Unusable ones are dropped on the way.
    fn take_idle_connection(&self) -> Option<UserConnection> {
        loop {
            let (_, connection) = self.session.lake.0.lock().pop()?;

            // The user's groups at the login determine which records the connection may read.
            let is_usable = !connection.lake.reader.is_closed()
                && connection.groups == self.principal.groups
                && connection.token_expires_at > self.now() + TOKEN_MARGIN_MICROS;
            if is_usable {
                return Some(connection);
            }
        }
    }

    async fn connect_to_lake(&self) -> PageResult<UserConnection> {
        let (lake, login) = self.log_in_to_lake().await?;
        let rows = lake
            .reader
            .query_rows("SELECT session_scope()")
            .await
            .map_err(PageError::lake_failure)?;
        Ok(UserConnection {
            scope: rows.first().and_then(|row| row.get(0)).map(str::to_owned),
            groups: self.principal.groups.clone(),
            token_expires_at: login.expires_at_micros,
            lake,
        })
    }
}

impl LakeSession {
    /// Returns the records that the user may read, such as "of user:dana". `None` means all.
    pub(crate) fn readable_record_scope(&self) -> Option<&str> {
        self.scope.as_deref()
    }

    /// Runs `work` on the connection, with the query timeout.
    pub(crate) async fn with_reader<T>(
        &mut self,
        work: impl for<'r> FnOnce(
            &'r LakeReader,
        )
            -> futures::future::BoxFuture<'r, writ_lake_client::Result<T>>,
    ) -> PageResult<T> {
        let connection = self
            .connection
            .take()
            .ok_or_else(|| PageError::lake_failure("an earlier query failed"))?;
        let result = tokio::time::timeout(QUERY_TIMEOUT, work(&connection.lake.reader)).await;
        let result = result.map_err(|_| {
            PageError::lake_failure("the query took too long; choose a shorter period")
        })?;
        let value = result.map_err(PageError::lake_failure)?;
        self.connection = Some(connection);
        Ok(value)
    }

    pub(crate) async fn query_rows(&mut self, query: String) -> PageResult<Vec<LakeRow>> {
        let rows = self
            .with_reader(|reader| Box::pin(async move { reader.query_rows(&query).await }))
            .await?;
        Ok(rows.into_iter().map(|values| LakeRow { values, replaced: Vec::new() }).collect())
    }

    /// Returns the first row of a query.
    pub(crate) async fn query_row(&mut self, query: String) -> PageResult<Option<LakeRow>> {
        Ok(self.query_rows(query).await?.into_iter().next())
    }

    /// Returns the number of rows in `source`, which is a table with an optional WHERE clause.
    pub(crate) async fn count_rows(&mut self, source: &str) -> PageResult<u64> {
        let row = self.query_row(format!("SELECT count(*) AS n FROM {source}")).await?;
        Ok(row.map_or(0, |row| row.number("n")))
    }
}

impl Drop for LakeSession {
    fn drop(&mut self) {
        let Some((connection, pool)) = self.connection.take().zip(self.pool.upgrade()) else {
            return;
        };
        let mut idle = pool.lock();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push((Instant::now(), connection));
        }
        let pool = Weak::clone(&self.pool);
        tokio::spawn(async move {
            tokio::time::sleep(IDLE_TIME_MAX).await;
            if let Some(pool) = pool.upgrade() {
                pool.lock().retain(|(since, _)| since.elapsed() < IDLE_TIME_MAX);
            }
        });
    }
}
