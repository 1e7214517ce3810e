//! The table of operations is complete, and every method enforces it (C9).

use std::collections::BTreeSet;

use http_body_util::Full;
use prost_reflect::DescriptorPool;
use tonic::codegen::{Service, http};
use tonic::transport::Channel;
use tonic::{Code, Status};
use writ_control_plane::operations::OPERATIONS;
use writ_control_plane::{
    sign_admin_recovery_proof, sign_backup_proof, sign_node_invitation_proof,
    sign_user_invitation_proof,
};
use writ_node::enroll_or_load;
use writ_node::peer::PeerRole;
use writ_proto::v1;

use crate::world::{World, ports};

// These lists repeat the table on purpose: opening a method takes a change in both places.
const ANYBODY: &str = "ShowInvitation UseInvitation LogIn ListProviders StartLogin FinishLogin RefreshLogin LogOut LogInWorkload \
    RedeemConsoleLink ShowCa JoinCluster AdmitWorkload Enroll Renew";
const DELEGATE: &str = "WhoAmI ListDatabases FindEdges ListDelegations ShowApproval";
const USER: &str = "ListReviews DecideMembership ConfirmLoginKey \
    Submit ListEnvironments IssueToken ListTokens StartDelegation CreateConsoleLink ListApprovals \
    WatchApprovals RequestAccess RequestDeployment RunDeployment ListSessions KillSession \
    DescribeAccess IssueConnectionToken RunQuery IssueSlackCode ShowSlackLink RemoveSlackLink StartDisclosureSearch";
const DBA: &str = "ShowClassification ListRules ListEdges ShowPolicies ListIdentities";
const AUDITOR: &str = "ListEvents ListPasswords ListTrusts ListChannels ClusterStatus ShowDisclosureIndex ListDetections \
    ListAlerts ShowAlert CloseAlert";
const ADMINISTRATOR: &str = "Apply Invite ChangeTrust ObserveService AddChannel RemoveChannel TestChannel ShowChannelSecret IssueJoinToken \
    PromoteNode RemoveNode TransferLeadership FinalizeUpgrade RotateKeys RetireKeys SetAdministratorRule SetDisclosureIndex SetDetections \
    StartReview SetReviewSettings";
const EDGE: &str = "Subscribe ReportClassification RequestApproval WatchApproval UseGrant CancelApproval FinishApproval \
    FindApprovals SuspendTemplate ReportDeployment ReportScript ServeQuery PublishFlows";

#[test]
fn the_table_lists_each_method_and_command_once() {
    let pool = DescriptorPool::decode(writ_proto::DESCRIPTORS).expect("descriptors");
    let mut methods = Vec::new();
    for service in pool.services().filter(|it| it.parent_file().name() != "writ/v1/lake.proto") {
        methods
            .extend(service.methods().map(|it| format!("/{}/{}", service.full_name(), it.name())));
    }
    let mut listed: Vec<String> = OPERATIONS.iter().map(|it| it.path()).collect();
    methods.sort();
    listed.sort();
    assert_eq!(listed, methods);

    for (method, message, prefix) in [
        ("Submit", "writ.v1.Command", ""),
        ("ChangeTrust", "writ.v1.FederationChange", ""),
        ("ChangeTrust", "writ.v1.FederationSetting", "add."),
    ] {
        let routes = OPERATIONS.iter().filter(|it| it.method == method).flat_map(|it| it.routes);
        for command in pool
            .get_message_by_name(message)
            .expect("a message")
            .fields()
            .filter(|it| it.name() != "add")
        {
            assert_eq!(
                routes
                    .clone()
                    .filter(|it| it.field.strip_prefix(prefix).and_then(|it| it.split('.').next())
                        == Some(command.name()))
                    .count(),
                1,
                "{}",
                command.name()
            );
        }
    }
}

/// Sends a message that cannot be decoded, so that an admitted call has no effect.
async fn call_with_garbage(mut channel: Channel, token: &str, path: &str) -> Code {
    let mut request = http::Request::post(path).header("content-type", "application/grpc");
    if !token.is_empty() {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let body = tonic::body::Body::new(Full::new(bytes::Bytes::from_static(&[0, 0, 0, 0, 1, 0xff])));
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.expect("ready");
    let response = channel.call(request.body(body).expect("a request")).await.expect("a response");
    Status::from_header_map(response.headers()).map_or(Code::Ok, |it| it.code())
}

async fn assert_allowed_methods(role: &str, channel: Channel, token: &str, expected: &[&str]) {
    let mut admitted = BTreeSet::new();
    for operation in OPERATIONS {
        match call_with_garbage(channel.clone(), token, &operation.path()).await {
            Code::Unauthenticated | Code::PermissionDenied => {}
            Code::Internal | Code::Ok => drop(admitted.insert(operation.method)),
            other => panic!("{role}, {}: {other}", operation.method),
        }
    }
    let expected: BTreeSet<&str> =
        expected.iter().chain(&[ANYBODY]).flat_map(|it| it.split_whitespace()).collect();
    assert_eq!(admitted, expected, "{role}");
    for path in
        ["/writ.v1.AdminService/New", "/writ.v1.EdgeService/WhoAmI", "/writ.v1.NewService/LogIn"]
    {
        assert_eq!(call_with_garbage(channel.clone(), token, path).await, Code::Unimplemented);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_can_call_only_its_own_methods() {
    let world = World::new().await;
    world.add_shop().await;
    let bearer = async |role, token: &str, expected: &[&str]| {
        assert_allowed_methods(role, world.channel(), token, expected).await
    };
    bearer("nobody", "", &[]).await;
    bearer("a forged token", &format!("{}A", world.admin_token()), &[]).await;
    let levels = [DELEGATE, USER, DBA, AUDITOR, ADMINISTRATOR];
    bearer("admins", &world.admin_token(), &levels).await;
    for (group, count) in [("developers", 2), ("dba", 3), ("auditors", 4)] {
        let id = format!("user:{group}");
        world.add(&id, &[group], "").await;
        bearer(group, &world.token_of(&id).await, &levels[..count]).await;
    }

    world.add("agent:helper", &["admins"], "user:admin").await;
    let environment = "prod".to_owned();
    let purpose = "a test".to_owned();
    let request = v1::StartDelegationRequest {
        environment,
        purpose,
        valid_ms: 600_000,
        ..Default::default()
    };
    let delegated = world.admin().start_delegation(request).await.expect("started").into_inner();
    bearer("an administrator's delegate", &delegated.token, &[DELEGATE]).await;
    let for_edges =
        world.admin().issue_token(v1::IssueTokenRequest::default()).await.expect("issued");
    bearer("an administrator's token for edges", &for_edges.get_ref().token, &[]).await;

    let dir = world.running.ca_file.parent().expect("the data directory");
    let now = ports().clock;
    bearer(
        "a backup",
        &sign_backup_proof(dir, now(), &writ_node::KeyFiles::PLAIN).expect("a proof"),
        &["Backup"],
    )
    .await;
    bearer(
        "a join",
        &sign_node_invitation_proof(dir, now(), &writ_node::KeyFiles::PLAIN).expect("a proof"),
        &["InviteNode PromoteNode"],
    )
    .await;
    bearer(
        "a recovery",
        &sign_admin_recovery_proof(dir, now(), &writ_node::KeyFiles::PLAIN).expect("a proof"),
        &["SetAdministratorRule"],
    )
    .await;
    let invited = "user:dba".parse().expect("an id");
    bearer(
        "an invitation",
        &sign_user_invitation_proof(dir, &invited, now(), &writ_node::KeyFiles::PLAIN)
            .expect("a proof"),
        &["Invite ConfirmLoginKey"],
    )
    .await;

    for (name, kind, expected) in
        [("edge-1", v1::NodeKind::Edge, EDGE), ("lake-1", v1::NodeKind::Lake, "Subscribe")]
    {
        let config = world.node_config(name, kind).await;
        let identity = enroll_or_load(&config).await.expect("enrolled");
        let channel =
            identity.channel(&config.control_plane, PeerRole::ControlPlane).expect("a channel");
        assert_allowed_methods(name, channel, "", &[expected]).await;
    }
}
