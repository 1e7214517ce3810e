//! Tests of watching an approval request, against a scripted control plane.

use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::transport::{Identity, Server, ServerTlsConfig};
use tonic::{Request, Response};
use v1::edge_service_server::{EdgeService, EdgeServiceServer};

use super::*;
use crate::open_sessions::mailbox::{EventReceiver, mailbox};

/// A timeout that no passing test reaches.
const PATIENCE: Duration = Duration::from_secs(20);

type Stream<T> = ReceiverStream<Result<T, Status>>;
type Finished = (String, String);

/// The fake control plane's scripted replies, and the calls that it received.
struct Plane {
    /// One status for each `watch_approval` call. Once they are used up, the call returns
    /// `NotFound`.
    states: Mutex<Vec<v1::ApprovalStatus>>,
    /// Number of `finish_approval` calls that fail before one succeeds.
    failures_left: Mutex<u32>,
    watched: mpsc::UnboundedSender<()>,
    finished: mpsc::UnboundedSender<Finished>,
}

#[derive(Clone)]
struct Fake(Arc<Plane>);

fn unimplemented_rpc<T>() -> Result<T, Status> {
    Err(Status::unimplemented("not for these tests"))
}

#[tonic::async_trait]
impl EdgeService for Fake {
    type SubscribeStream = Stream<v1::ControlToEdge>;
    type WatchApprovalStream = Stream<v1::Approval>;

    async fn enroll(
        &self,
        _: Request<v1::EnrollRequest>,
    ) -> Result<Response<v1::Certificate>, Status> {
        unimplemented_rpc()
    }

    async fn publish_flows(
        &self,
        _: Request<v1::PublishFlowsRequest>,
    ) -> Result<Response<v1::PublishFlowsReply>, Status> {
        unimplemented_rpc()
    }

    async fn renew(
        &self,
        _: Request<v1::RenewRequest>,
    ) -> Result<Response<v1::Certificate>, Status> {
        unimplemented_rpc()
    }

    async fn subscribe(
        &self,
        _: Request<Streaming<v1::EdgeToControl>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        unimplemented_rpc()
    }

    async fn report_classification(
        &self,
        _: Request<v1::ReportClassificationRequest>,
    ) -> Result<Response<v1::ReportClassificationReply>, Status> {
        unimplemented_rpc()
    }

    async fn request_approval(
        &self,
        _: Request<v1::ApprovalRequest>,
    ) -> Result<Response<v1::ApprovalTicket>, Status> {
        Ok(Response::new(v1::ApprovalTicket {
            id: "apr-1".into(),
            expires_at_micros: i64::MAX,
            ..Default::default()
        }))
    }

    async fn watch_approval(
        &self,
        _: Request<v1::WatchApprovalRequest>,
    ) -> Result<Response<Self::WatchApprovalStream>, Status> {
        let _ = self.0.watched.send(());
        let status = self.0.states.lock().pop();
        let status = status.ok_or_else(|| Status::not_found("no such approval"))?;
        let (sender, states) = mpsc::channel(1);
        let state =
            v1::Approval { id: "apr-1".into(), status: status.into(), ..v1::Approval::default() };
        // The stream ends after it, as if the connection broke.
        let _ = sender.try_send(Ok(state));
        Ok(Response::new(ReceiverStream::new(states)))
    }

    async fn use_grant(
        &self,
        _: Request<v1::UseGrantRequest>,
    ) -> Result<Response<v1::UseGrantReply>, Status> {
        unimplemented_rpc()
    }

    async fn cancel_approval(
        &self,
        _: Request<v1::CancelApprovalRequest>,
    ) -> Result<Response<v1::CancelApprovalReply>, Status> {
        Ok(Response::new(v1::CancelApprovalReply {}))
    }

    async fn report_script(
        &self,
        _: Request<v1::ReportScriptRequest>,
    ) -> Result<Response<v1::ReportScriptReply>, Status> {
        unimplemented_rpc()
    }

    async fn report_deployment(
        &self,
        _: Request<v1::ReportDeploymentRequest>,
    ) -> Result<Response<v1::ReportDeploymentReply>, Status> {
        unimplemented_rpc()
    }

    async fn suspend_template(
        &self,
        _: Request<v1::SuspendTemplateRequest>,
    ) -> Result<Response<v1::SuspendTemplateReply>, Status> {
        unimplemented_rpc()
    }

    type ServeQueryStream = futures::stream::Empty<Result<v1::QueryJob, Status>>;

    async fn serve_query(
        &self,
        _: Request<Streaming<v1::QueryUpdate>>,
    ) -> Result<Response<Self::ServeQueryStream>, Status> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn find_approvals(
        &self,
        _: Request<v1::FindApprovalsRequest>,
    ) -> Result<Response<v1::FindApprovalsReply>, Status> {
        Err(Status::unimplemented("not used by these tests"))
    }

    async fn finish_approval(
        &self,
        request: Request<v1::FinishApprovalRequest>,
    ) -> Result<Response<v1::FinishApprovalReply>, Status> {
        let v1::FinishApprovalRequest { id, idempotency_key } = request.into_inner();
        let mut deaf = self.0.failures_left.lock();
        if !id.is_empty() && *deaf > 0 {
            *deaf -= 1;
            return Err(Status::unavailable("away"));
        }
        let _ = self.0.finished.send((id, idempotency_key));
        Ok(Response::new(v1::FinishApprovalReply {}))
    }
}

/// Returns a certificate for localhost, its key and the certificate of its new CA, all in PEM
/// format.
fn localhost_certificate() -> (String, String, String) {
    let ca_key = KeyPair::generate().expect("a key");
    let mut ca = CertificateParams::new(vec![]).expect("params");
    ca.distinguished_name.push(DnType::CommonName, "Test CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_pem = ca.self_signed(&ca_key).expect("signed").pem();
    let issuer = Issuer::new(ca, ca_key);
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("params");
    let uri = "writ://control-plane/1".try_into().expect("ASCII");
    params.subject_alt_names.push(SanType::URI(uri));
    let certificate = params.signed_by(&key, &issuer).expect("signed");
    (certificate.pem(), key.serialize_pem(), ca_pem)
}

/// An approval client connected to a fake control plane.
struct World {
    approvals: ApprovalClient,
    watched: mpsc::UnboundedReceiver<()>,
    finished: mpsc::UnboundedReceiver<Finished>,
}

impl World {
    /// Starts a control plane that reports `states` in order.
    async fn new(states: &[v1::ApprovalStatus], deaf: u32) -> Self {
        // Another test of this process may have been first.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let (certificate_pem, key_pem, ca_pem) = localhost_certificate();
        let (watch, watched) = mpsc::unbounded_channel();
        let (finish, finished) = mpsc::unbounded_channel();
        let plane = Plane {
            states: Mutex::new(states.iter().rev().copied().collect()),
            failures_left: Mutex::new(deaf),
            watched: watch,
            finished: finish,
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let tls = ServerTlsConfig::new().identity(Identity::from_pem(&certificate_pem, &key_pem));
        let server = Server::builder()
            .tls_config(tls)
            .expect("TLS")
            .add_service(EdgeServiceServer::new(Fake(Arc::new(plane))))
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(server);
        let identity = NodeIdentity {
            certificate_pem,
            key_pem,
            ca_pem,
            expires_at: Timestamp(0),
            config_key_id: String::new(),
            config_key: Vec::new(),
            event: 0,
            key_version: 0,
            endpoints: writ_node::endpoints::KnownEndpoints::default(),
        };
        let (_, identity) = watch::channel(Arc::new(identity));
        let url = format!("https://localhost:{port}");
        let clock: Clock = Arc::new(|| Timestamp(0));
        let approvals =
            ApprovalClient::new(url, identity, clock, Handle::current(), false, "unused".as_ref());
        Self { approvals, watched, finished }
    }

    /// Watches one request. Returns the sender for the session's instructions, and the session's
    /// mailbox.
    fn watch_request(&self) -> (watch::Sender<WatchInstruction>, EventReceiver) {
        let (wish, wishes) = watch::channel(WatchInstruction::Follow);
        let (events, session) = mailbox();
        let approvals = self.approvals.clone();
        tokio::spawn(async move {
            let request =
                v1::ApprovalRequest { idempotency_key: "st-1".into(), ..Default::default() };
            let news = ApprovalNotifier { number: 1, events };
            if let Err(reason) = approvals.submit_and_watch(request, wishes, &news).await {
                news.notify(ApprovalUpdate::Ended(reason));
            }
        });
        (wish, session)
    }
}

async fn next_update(session: &mut EventReceiver) -> ApprovalUpdate {
    let event = tokio::time::timeout(PATIENCE, session.recv()).await.expect("in time");
    match event {
        Some(SessionEvent::Approval(1, news)) => news,
        other => panic!("{other:?}"),
    }
}

async fn next<T>(heard: &mut mpsc::UnboundedReceiver<T>) -> T {
    tokio::time::timeout(PATIENCE, heard.recv()).await.expect("in time").expect("more")
}

fn finished(id: &str, key: &str) -> Finished {
    (id.to_owned(), key.to_owned())
}

#[tokio::test]
async fn finished_statement_is_reported_after_a_control_plane_outage() {
    let states = [v1::ApprovalStatus::Granted, v1::ApprovalStatus::Used];
    let mut world = World::new(&states, 2).await;
    let (wish, mut session) = world.watch_request();
    assert!(matches!(next_update(&mut session).await, ApprovalUpdate::Pending { .. }));
    assert_eq!(next(&mut world.finished).await, finished("", ""), "what ran before is over");
    assert_eq!(next_update(&mut session).await, ApprovalUpdate::Granted);
    wish.send_replace(WatchInstruction::Forget);
    assert_eq!(next(&mut world.finished).await, finished("apr-1", "st-1"));
    // A second request does not report the process start again.
    let (_wish, mut session) = world.watch_request();
    assert!(matches!(next_update(&mut session).await, ApprovalUpdate::Pending { .. }));
    assert!(world.finished.try_recv().is_err());
}

#[tokio::test]
async fn revoked_statement_is_reported_finished_only_when_its_session_is_done() {
    let states = [v1::ApprovalStatus::Granted, v1::ApprovalStatus::Revoked];
    let mut world = World::new(&states, 0).await;
    let (wish, mut session) = world.watch_request();
    for _ in 0..2 {
        next_update(&mut session).await;
    }
    assert!(matches!(next_update(&mut session).await, ApprovalUpdate::Ended(_)));
    assert_eq!(next(&mut world.finished).await, finished("", ""));
    assert!(world.finished.try_recv().is_err(), "it may still run");
    drop(wish);
    assert_eq!(next(&mut world.finished).await, finished("apr-1", "st-1"));
}

/// Regression test: the edge used to retry twice a second, forever.
#[tokio::test]
async fn request_unknown_to_the_control_plane_ends_without_retries() {
    let mut world = World::new(&[v1::ApprovalStatus::Pending], 0).await;
    let (_wish, mut session) = world.watch_request();
    next_update(&mut session).await;
    let ApprovalUpdate::Ended(reason) = next_update(&mut session).await else { panic!("goes on") };
    assert!(reason.contains("run the statement again"), "{reason}");
    for _ in 0..2 {
        next(&mut world.watched).await;
    }
    assert!(world.watched.try_recv().is_err(), "not asked again");
}
