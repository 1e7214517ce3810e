//! Opens and closes the connection on which a session of the writer role runs approved work.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use writ_edge_postgres::{SessionNames, login_change};

use super::{PostgresTask, UpstreamLink};
use crate::engines::postgres::database::session_connection::connect;
use crate::engines::postgres::upstream::UpstreamConnection;
use crate::refusal::ClientRefusal;
use crate::upstream::buffering::buffered_peer::BufferedPeer;

/// Timeout for sending Terminate.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(5);

pub(crate) type ConnectResult = Result<(UpstreamConnection, SessionNames), ClientRefusal>;

/// A session's way to the main login. That connection is never pooled.
pub struct MainLoginLink {
    /// The startup parameters.
    parameters: Vec<(String, String)>,
    connecting: Option<BoxFuture<'static, ConnectResult>>,
    /// The writer role's connection, while the session uses the main login.
    writer_link: Option<Box<UpstreamLink>>,
}

impl MainLoginLink {
    /// Creates a link that is not connected.
    #[must_use]
    pub fn new(parameters: Vec<(String, String)>) -> Box<Self> {
        Box::new(Self { parameters, connecting: None, writer_link: None })
    }

    pub(crate) fn is_in_use(&self) -> bool {
        self.writer_link.is_some()
    }

    pub(crate) fn poll_connected(&mut self, cx: &mut Context<'_>) -> Poll<ConnectResult> {
        let Some(connecting) = &mut self.connecting else { return Poll::Pending };
        let connected = ready!(connecting.as_mut().poll(cx));
        self.connecting = None;
        Poll::Ready(connected)
    }
}

impl PostgresTask {
    pub(crate) fn connect_main_login(&mut self) {
        let Some(main_login) = &mut self.main_login else { return };
        let served = Arc::clone(&self.database);
        let parameters = main_login.parameters.clone();
        main_login.connecting = Some(async move { connect(&served, &parameters).await }.boxed());
    }

    pub(crate) fn on_main_login_connected(&mut self, connected: ConnectResult) {
        let Some(main_login) = &mut self.main_login else { return };
        let names =
            connected.map(|(UpstreamConnection { stream, leftover, cancel_key, .. }, names)| {
                let link =
                    UpstreamLink::Own { peer: BufferedPeer::new(stream, leftover), cancel_key };
                main_login.writer_link = Some(Box::new(std::mem::replace(&mut self.link, link)));
                names
            });
        let names = names
            .as_ref()
            .map_err(|refusal| format!("the main login could not connect: {}", refusal.reason));
        self.step(|session, cx| login_change::on_main_login_connect_result(session, names, cx));
    }

    pub(crate) fn return_to_writer_role(&mut self) {
        let Some(writer) = self.main_login.as_mut().and_then(|it| it.writer_link.take()) else {
            return;
        };
        let mut main = std::mem::replace(&mut self.link, *writer);
        tokio::spawn(async move { tokio::time::timeout(CLOSE_WAIT_MAX, main.terminate()).await });
        self.step(login_change::on_returned_to_writer);
    }
}
