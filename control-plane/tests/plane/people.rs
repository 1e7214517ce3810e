//! Tests of authorization in the admin API.

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use tonic::Code;
use writ_proto::v1;
use writ_proto::v1::command::Command;

use crate::world::*;

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_has_an_administrator_and_a_single_leading_node() {
    let world = World::new().await;
    let me = world.admin().who_am_i(v1::Empty {}).await.expect("known").into_inner();
    let principal = me.principal.expect("a principal");
    assert_eq!(
        (principal.id.as_str(), &principal.groups[..]),
        ("user:admin", &["admins".to_owned()][..])
    );
    let status = world.admin().cluster_status(v1::Empty {}).await.expect("status").into_inner();
    assert_eq!((status.node, status.leader, status.members.len()), (1, 1, 1));
    assert!(status.members[0].voter && status.last_event > 0 && status.epoch == 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_forged_and_disabled_users_tokens_are_unauthenticated() {
    let world = World::new().await;
    let mut forged = world.admin_token();
    let last = if forged.ends_with("AA") { "BB" } else { "AA" };
    forged.replace_range(forged.len() - 2.., last);
    for token in ["", "hunter2", &forged] {
        let refused = world.with_token(token).who_am_i(v1::Empty {}).await.expect_err("refused");
        assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
        let refused = submit(&mut world.with_token(token), policies("x")).await;
        assert_eq!(refused.expect_err("refused").code(), Code::Unauthenticated);
    }
    let mut dana = world.person("user:dana", &["admins"], "").await;
    let disable = v1::DisablePrincipal { id: "user:dana".into() };
    world.run(Command::DisablePrincipal(disable)).await;
    let refused = dana.who_am_i(v1::Empty {}).await.expect_err("disabled");
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn developers_dbas_and_auditors_can_make_only_their_permitted_calls() {
    let world = World::new().await;
    world.add_shop().await;
    let mut dana = world.person("user:dana", &["developers"], "").await;
    let mut ben = world.person("user:ben", &["dba"], "").await;
    let mut ada = world.person("user:ada", &["auditors"], "").await;
    for (who, client, may_read, may_see_approvals) in [
        ("dana", &mut dana, false, false),
        ("ben", &mut ben, false, true),
        ("ada", &mut ada, true, true),
    ] {
        let is = |allowed: bool| if allowed { Code::Ok } else { Code::PermissionDenied };
        let code = |result: Result<(), tonic::Status>| result.err().map_or(Code::Ok, |s| s.code());
        let listed = client.list_databases(v1::Empty {}).await.expect("listed").into_inner();
        assert_eq!(
            listed.databases.len(),
            usize::from(who != "ada"),
            "{who}: auditors connect to none"
        );
        let got = code(client.list_identities(v1::Empty {}).await.map(|_| ()));
        assert_eq!(got, is(may_see_approvals), "{who} identities");
        let from_start = v1::ListEventsRequest { from: 1, follow: false };
        let got = code(client.list_events(from_start).await.map(|_| ()));
        assert_eq!(got, is(may_read), "{who} events");
        let got = code(client.list_edges(v1::Empty {}).await.map(|_| ()));
        assert_eq!(got, is(may_see_approvals), "{who} edges");
        let show = v1::ShowClassificationRequest { database: "shop".into() };
        let got = code(client.show_classification(show).await.map(|_| ()));
        assert_eq!(got, is(may_see_approvals), "{who} classification");
        let got = code(submit(client, policies("x")).await.map(|_| ()));
        assert_eq!(got, Code::PermissionDenied, "{who} policies");
        let join = v1::IssueJoinTokenRequest {
            kind: v1::NodeKind::Edge.into(),
            environment: "prod".into(),
            valid_ms: 0,
            replaces: String::new(),
        };
        let got = code(client.issue_join_token(join).await.map(|_| ()));
        assert_eq!(got, Code::PermissionDenied, "{who} join token");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_that_does_not_compile_changes_nothing() {
    let world = World::new().await;
    world.run(policies("permit(principal, action, resource);")).await;
    let refused = submit(&mut world.admin(), policies("nonsense")).await.expect_err("refused");
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.message().contains("a.cedar: nonsense"), "{refused}");
    let shown = world.admin().show_policies(v1::Empty {}).await.expect("shown").into_inner();
    assert_eq!(shown.files[0].text, "permit(principal, action, resource);");
    let same = world.run(policies("permit(principal, action, resource);")).await;
    assert_eq!((same.first_event, same.last_event), (0, 0), "the same again is no event");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invitation_is_issued_once_to_its_author_after_the_approval() {
    let world = World::new().await;
    world.add("user:dana", &["developers"], "").await;
    let mut bob = world.person("user:bob", &["admins"], "").await;
    let mut ada = world.person("user:ada", &["admins"], "").await;
    let request = || v1::InviteRequest { principal: "user:dana".into(), valid_ms: 0 };
    let waiting = ada.invite(request()).await.expect_err("not approved");
    submit(&mut bob, approve(&waiting)).await.expect("approved");
    bob.invite(request()).await.expect_err("not the author");
    ada.invite(request()).await.expect("issued");
    ada.invite(request()).await.expect_err("already issued");
}

fn request_id(waiting: &tonic::Status) -> String {
    let id =
        waiting.metadata().get(writ_proto::approvals::APPROVAL_METADATA_KEY).expect("a request");
    id.to_str().expect("ASCII").to_owned()
}

pub(crate) fn approve(waiting: &tonic::Status) -> Command {
    Command::VoteApproval(v1::VoteApproval {
        id: request_id(waiting),
        approve: true,
        ..Default::default()
    })
}

fn generate_ca_pem() -> String {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().expect("a key");
    params.self_signed(&key).expect("a certificate").pem()
}

#[tokio::test(flavor = "multi_thread")]
async fn trusting_a_client_ca_requires_a_second_administrator() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    let mut audrey = world.person("user:audrey", &["auditors"], "").await;
    let mut bob = world.person("user:bob", &["admins"], "").await;
    let mut ada = world.person("user:ada", &["admins"], "").await;
    let ca_pem = generate_ca_pem();
    let certificates =
        v1::CertificateLogin { ca_pem: ca_pem.clone(), names: v1::CertificateNames::Uri.into() };
    let environment = v1::Environment {
        name: "prod".into(),
        staleness_max_ms: 30_000,
        when_stale: v1::WhenStale::Refuse.into(),
        protected: Some(true),
        console_connect: None,
        console_query: false,
        logins: Some(v1::LoginOptions { certificates: Some(certificates), oauth: None }),
    };
    let add = Command::AddEnvironment(v1::AddEnvironment { environment: Some(environment) });
    let waiting = submit(&mut ada, add).await.expect_err("not approved");
    let trusted = |config: &writ_model::config::EdgeConfig| {
        let logins = config.environment.as_ref().map(|environment| environment.logins.clone());
        logins.unwrap_or_default().certificates.map(|certificates| certificates.ca_pem)
    };
    let digest = String::from(writ_control_core::EventHash::digest(ca_pem.as_bytes()));
    let sees_the_ca = async |client: &mut Admin| {
        let shown =
            client.show_approval(v1::ShowApprovalRequest { id: request_id(&waiting) }).await;
        format!("{:?}", shown.expect("shown")).contains(&digest)
    };
    assert!(sees_the_ca(&mut bob).await && !sees_the_ca(&mut audrey).await);
    let refused = submit(&mut ada, approve(&waiting)).await.expect_err("herself");
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    submit(&mut bob, approve(&waiting)).await.expect("approved");
    edge.wait_until(|config| trusted(config).as_deref() == Some(ca_pem.as_str())).await;
}

/// Logins use the same path: a repeated request id must not skip a decision or its event.
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_recorded_each_time_although_the_request_id_is_the_same() {
    let world = World::new().await;
    let mut dana = world.person("user:dana", &["developers"], "").await;
    for _ in 0..2 {
        let mut request = tonic::Request::new(v1::Command { command: Some(policies("// mine")) });
        let header = writ_node::idempotent_retry::REQUEST_ID_HEADER;
        request.metadata_mut().insert(header, "the same".parse().expect("ASCII"));
        dana.submit(request).await.expect_err("not an administrator");
    }
    let all = v1::ListEventsRequest { from: 1, follow: false };
    let mut events = world.admin().list_events(all).await.expect("listed").into_inner();
    let mut refusals = 0;
    while let Some(event) = events.message().await.expect("an event") {
        refusals += usize::from(event.kind == "command_refused");
    }
    assert_eq!(refusals, 2);
}
