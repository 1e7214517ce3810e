//! Tests of the state of a change.

use writ_edge_mcp::ChangeState;
use writ_edge_mcp::gateway::{HeldRequest, RequestStage};

#[test]
fn only_an_ended_request_proves_that_a_change_did_not_run() {
    let state = |stages: &[RequestStage]| {
        let request = |stage: &RequestStage| HeldRequest {
            id: "apr-1".into(),
            statement: "s-1".into(),
            confirmer: None,
            approvers: String::new(),
            impact: None,
            reason: String::new(),
            seconds_left: 1,
            stage: stage.clone(),
        };
        ChangeState::from_approval_requests(&stages.iter().map(request).collect::<Vec<_>>())
    };
    let ended = || RequestStage::Ended("it expired".into());
    assert!(state(&[ended()]).did_not_run());
    assert_eq!(state(&[]), ChangeState::Unknown);
    assert_eq!(state(&[ended(), RequestStage::MayHaveRun]), ChangeState::Unknown);
    assert_eq!(state(&[RequestStage::Open { is_local: false }]), ChangeState::Held("apr-1".into()));
}
