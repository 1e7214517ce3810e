//! Compares the definitions of views with the server's, on one connection that all sessions of a database share.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use writ_model::server::ServerAddress;
use writ_mysql::catalog::ViewDefinition;

use super::{CATALOG_TIMEOUT_SECONDS, MysqlReadError, open_reader};
use crate::engines::mysql::upstream::MysqlConnection;
use crate::upstream::ConnectTarget;

/// The time after which the connection is closed, so that a database without clients has none.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(10);
/// The time limit of a check, which includes its wait for the connection.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// A reader of the definitions of single views.
#[derive(Default)]
pub(crate) struct ViewReader {
    connection: Arc<Mutex<Option<MysqlConnection>>>,
}

impl ViewReader {
    /// Returns true if `server` has these definitions now. Returns false if it has others, or does not answer.
    pub(crate) async fn confirm(
        &self,
        main_login: ConnectTarget<'_>,
        server: &ServerAddress,
        views: &[ViewDefinition],
    ) -> bool {
        let check = self.compare_on_server(main_login, server, views);
        let reason = match tokio::time::timeout(CHECK_TIMEOUT, check).await {
            Ok(Ok(is_confirmed)) => return is_confirmed,
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(reason, "could not read the definitions of a statement's views");
        false
    }

    async fn compare_on_server(
        &self,
        main_login: ConnectTarget<'_>,
        server: &ServerAddress,
        views: &[ViewDefinition],
    ) -> Result<bool, MysqlReadError> {
        // The connection is taken out while it is in use, so that it is not reused after an error or a timeout.
        let mut idle = self.connection.lock().await;
        if let Some(mut connection) = idle.take() {
            if connection.server == *server
                && let Ok(is_confirmed) = compare(&mut connection, views).await
            {
                *idle = Some(connection);
                return Ok(is_confirmed);
            }
            connection.close().await;
        }

        let database = &main_login.database.with_server(server);
        let target = ConnectTarget { database, ..main_login };
        let mut connection = open_reader(target, "", CATALOG_TIMEOUT_SECONDS).await?;
        let is_confirmed = compare(&mut connection, views).await?;

        *idle = Some(connection);
        tokio::spawn(close_later(Arc::clone(&self.connection)));
        Ok(is_confirmed)
    }
}

async fn compare(
    connection: &mut MysqlConnection,
    views: &[ViewDefinition],
) -> Result<bool, MysqlReadError> {
    for view in views {
        if !view.is_confirmed_by(&connection.query(&view.query).await?) {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn close_later(shared: Arc<Mutex<Option<MysqlConnection>>>) {
    tokio::time::sleep(CONNECTION_LIFETIME).await;

    let idle = shared.lock().await.take();
    if let Some(connection) = idle {
        connection.close().await;
    }
}
