//! Tests that only the control plane can read back the events that it shipped.

use tokio_stream::StreamExt;
use tonic::transport::Channel;
use tonic::{Code, Status};
use writ_audit::ChainedRecord;
use writ_proto::v1;
use writ_proto::v1::control_log_service_client::ControlLogServiceClient;
use writ_proto::v1::ingest_service_client::IngestServiceClient;

use crate::service::{Service, batch, ship};
use crate::support::source::{Source, event};

const OWN: &str = "control-plane:1";

type Read = (Option<v1::LogHead>, Vec<v1::FramedRecord>);

async fn read(
    client: &mut ControlLogServiceClient<Channel>,
    source: &str,
    after: u64,
) -> Result<Read, Status> {
    let request = v1::ReadBackRequest { source: source.into(), after };
    let mut replies = client.read_back(request).await?.into_inner();
    let mut all: Read = (None, Vec::new());
    while let Some(reply) = replies.next().await {
        let v1::ReadBackReply { head, records } = reply?;
        all.0 = all.0.or(head);
        all.1.extend(records);
    }
    Ok(all)
}

#[tokio::test]
async fn control_plane_can_read_back_only_its_own_events() {
    let service = Service::start().await;
    let own = service.authority.certify(&["writ://control-plane/1"]);
    let mut control_plane = IngestServiceClient::new(service.channel(Some(own.clone())));
    let mut log = Source::new(OWN);
    let mut other = Source::new("edge-1");
    let mut shipped: Vec<ChainedRecord> = Vec::new();
    for round in 0..4_u64 {
        let numbers = 3 * round + 1..=3 * round + 3;
        let events = log.records(numbers.map(|n| event(n, "policies_applied", "{}")));
        let (_, error) = ship(&mut control_plane, vec![batch(OWN, &events)]).await;
        assert!(error.is_none(), "{error:?}");
        shipped.extend(events);
        // Each in a file of its own, with an edge's records between them.
        let mut edge = service.edge("edge-1").await;
        let (_, error) = ship(&mut edge, vec![batch("edge-1", &other.statements(2))]).await;
        assert!(error.is_none(), "{error:?}");
    }
    let mut client = ControlLogServiceClient::new(service.channel(Some(own)));
    let (head, records) = read(&mut client, OWN, 4).await.expect("its own");
    assert_eq!((head, records), (None, batch(OWN, &shipped[4..]).records));
    let head = v1::LogHead { source: OWN.into(), event: 12, hash: vec![1; 32], signature: vec![2] };
    client.store_head(head.clone()).await.expect("kept");
    assert_eq!(read(&mut client, OWN, 12).await.expect("nothing new"), (Some(head), Vec::new()));
    assert_eq!(read(&mut client, OWN, 0).await.expect("all").1.len(), 12);
    let refused = read(&mut client, "edge-1", 0).await.expect_err("an edge's");
    assert_eq!(refused.code(), Code::PermissionDenied);
    let edge = service.authority.enrolled_certificate("edge-1");
    let mut edge = ControlLogServiceClient::new(service.channel(Some(edge)));
    for source in [OWN, "edge-1"] {
        let refused = read(&mut edge, source, 0).await.expect_err("edges have no such log");
        assert_eq!(refused.code(), Code::PermissionDenied);
    }
}
