//! A session's connections to its server, and the work that it does on others.

use std::sync::Arc;

use bytes::BytesMut;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use writ_decision::limited_roles::LimitedRole;
use writ_edge_mysql::CatalogCheck;
use writ_edge_mysql::settings::{ReaderSettings, SETTINGS_QUERY};
use writ_edge_mysql::wire::command;
use writ_edge_mysql::wire::handshake::LoginRequest;
use writ_edge_mysql::wire::packet::put_packet;
use writ_model::server::ServerAddress;
use writ_mysql::EdgeCall;
use writ_mysql::catalog::ViewDefinition;

use super::MysqlTask;
use crate::database::registry::DatabaseHandle;
use crate::database::registry::served::refresh_database;
use crate::engines::mysql::database::read_catalog_snapshot;
use crate::engines::mysql::upstream::{MysqlConnection, internal_login};
use crate::supervision::FINAL_FLUSH_TIMEOUT;
use crate::upstream::UpstreamStream;
use crate::upstream::buffering::buffered_peer::BufferedPeer;

/// One connection on which a session exchanges packets.
pub(super) struct ServerLink {
    pub(super) peer: BufferedPeer<UpstreamStream>,
    pub(super) address: Box<ServerAddress>,
    /// The id that the server gave the connection.
    pub(super) connection_id: u32,
    /// Its account, or `None` for the main login.
    pub(super) role: Option<Arc<LimitedRole>>,
}

impl ServerLink {
    pub(super) fn new(connection: MysqlConnection, role: Option<Arc<LimitedRole>>) -> Self {
        let MysqlConnection { packets, server, greeting, .. } = connection;
        Self {
            peer: BufferedPeer::new(packets.stream, packets.inbox),
            address: Box::new(server),
            connection_id: greeting.connection_id,
            role,
        }
    }
}

/// The result of work that a session has waited for.
pub(super) enum FinishedWork {
    Call(Result<String, String>),
    MainLogin(Result<Box<MysqlConnection>, String>),
    ViewCheck(CatalogCheck),
}

/// Returns the settings of a connection.
pub(crate) async fn read_settings(
    connection: &mut MysqlConnection,
) -> Result<ReaderSettings, String> {
    let row = connection.query(&*SETTINGS_QUERY).await.map_err(|it| it.to_string())?.pop();
    row.and_then(ReaderSettings::from_row)
        .ok_or_else(|| "the settings query returned no row".to_owned())
}

/// Opens a connection of the main login that reads SQL as a session with `settings` does.
async fn connect_as_main(
    database: &DatabaseHandle,
    settings: &ReaderSettings,
    has_extended_metadata: bool,
) -> Result<Box<MysqlConnection>, String> {
    let default = settings.database.as_deref().unwrap_or_default();
    let login = LoginRequest { has_extended_metadata, ..internal_login(default) };
    let mut connection = MysqlConnection::open(database.main_login_target(), &login)
        .await
        .map_err(|it| it.to_string())?;
    let own = read_settings(&mut connection).await?;
    connection.query(settings.copying_statement(&own)).await.map_err(|it| it.to_string())?;
    Ok(Box::new(connection))
}

impl MysqlTask {
    pub(super) fn open_main_login(&mut self, settings: ReaderSettings) {
        let database = Arc::clone(&self.database);
        let has_extended_metadata = self.session.has_extended_metadata;
        self.pending = Some(Box::pin(async move {
            FinishedWork::MainLogin(
                connect_as_main(&database, &settings, has_extended_metadata).await,
            )
        }));
    }

    pub(super) fn leave_main_login(&mut self) {
        let Some(own) = self.parked.take() else { return };
        let mut stream = std::mem::replace(&mut self.server, *own).peer.stream;
        let mut quit = BytesMut::new();
        put_packet(&mut quit, &mut 0, &[command::QUIT]);
        tokio::spawn(tokio::time::timeout(FINAL_FLUSH_TIMEOUT, async move {
            stream.write_all(&quit).await?;
            stream.shutdown().await
        }));
    }

    pub(super) fn start_call(&mut self, call: EdgeCall) {
        let database = Arc::clone(&self.database);
        let gate = self.session.gate();
        let reads_masked = gate.limited_role().map(|role| role.describe_masked());
        let login = json!([
            gate.login_kind().as_str(),
            gate.account_name(),
            reads_masked.unwrap_or_default()
        ]);
        let document = async move {
            let target = database.main_login_target();
            let document = match call {
                EdgeCall::CatalogSnapshot => {
                    read_catalog_snapshot(target).await.map(|it| serde_json::to_string(&it))
                }
                EdgeCall::SessionLogin => Ok(Ok(login.to_string())),
            };
            document.map_err(|it| it.to_string())?.map_err(|it| it.to_string())
        };

        // Building a catalog would delay the other sessions of this thread.
        let task = self.supervisor.services.background_runtime.spawn(document);
        self.pending = Some(Box::pin(async {
            FinishedWork::Call(task.await.unwrap_or_else(|it| Err(it.to_string())))
        }));
    }

    pub(super) fn start_view_check(&mut self, views: Vec<ViewDefinition>) {
        let database = Arc::clone(&self.database);
        let server = self.server.address.clone();
        let check = async move {
            if database.view_reader.confirm(database.main_login_target(), &server, &views).await {
                return CatalogCheck::ViewsConfirmed;
            }

            // The client's next attempt is then decided under the new definitions.
            refresh_database(&*database).await;
            CatalogCheck::ViewsUnconfirmed
        };

        let task = self.supervisor.services.background_runtime.spawn(check);
        self.pending = Some(Box::pin(async {
            FinishedWork::ViewCheck(task.await.unwrap_or(CatalogCheck::ViewsUnconfirmed))
        }));
    }

    pub(super) fn on_work_finished(&mut self, finished: FinishedWork) {
        match finished {
            FinishedWork::Call(document) => {
                self.step(|session, cx| session.on_call_result(document, cx))
            }
            FinishedWork::ViewCheck(check) => self.session.on_catalog_checked(check),
            FinishedWork::MainLogin(opened) => {
                let result = opened.map(|connection| {
                    let main = ServerLink::new(*connection, None);
                    self.parked = Some(Box::new(std::mem::replace(&mut self.server, main)));
                });
                self.session.on_main_login(result);
            }
        }
    }
}
