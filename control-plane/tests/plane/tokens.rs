//! Tests of tokens: what they grant, who can get them, and when they end (C6).

use tonic::Code;
use writ_node::idempotent_retry::REQUEST_ID_HEADER;
use writ_node::key_proof::ProofPurpose;
use writ_node::token::{TokenError, TokenVerifier};
use writ_proto::v1;
use writ_proto::v1::command::Command;

use crate::people::approve;
use crate::world::*;

async fn issue(
    client: &mut Admin,
    principal: &str,
    audience: &str,
    valid_ms: u64,
) -> Result<v1::IssueTokenReply, Code> {
    let request = v1::IssueTokenRequest { valid_ms, ..token_for(principal, audience) };
    client.issue_token(request).await.map(tonic::Response::into_inner).map_err(|s| s.code())
}

async fn events(reader: &mut Admin) -> Vec<v1::Event> {
    let request = v1::ListEventsRequest { from: 1, follow: false };
    let mut stream = reader.list_events(request).await.expect("listed").into_inner();
    let mut events = Vec::new();
    while let Some(event) = stream.message().await.expect("read") {
        events.push(event);
    }
    events
}

async fn expires_at(client: &mut Admin) -> i64 {
    let me = client.who_am_i(v1::Empty {}).await.expect("known").into_inner();
    me.token_expires_at_micros
}

#[tokio::test(flavor = "multi_thread")]
async fn user_can_issue_tokens_only_for_themselves_and_their_agents() {
    let world = World::new().await;
    let mut dana = world.person("user:dana", &["developers"], "").await;
    world.add("user:eve", &["developers"], "").await;
    world.add("agent:copilot", &[], "user:dana").await;
    world.add("agent:other", &[], "user:eve").await;
    world.add("service:batch", &[], "").await;
    for (principal, code) in [
        ("", None),
        ("user:dana", None),
        ("agent:copilot", None),
        ("agent:other", Some(Code::PermissionDenied)),
        ("service:batch", Some(Code::PermissionDenied)),
        ("user:eve", Some(Code::InvalidArgument)),
        ("user:nobody", Some(Code::NotFound)),
        ("dana", Some(Code::InvalidArgument)),
    ] {
        assert_eq!(
            issue(&mut dana, principal, "edge/prod", 60_000).await.err(),
            code,
            "{principal}"
        );
    }
    let token = issue(&mut dana, "agent:copilot", "control-plane", 0).await.expect("a token").token;
    let me = world.with_token(&token).who_am_i(v1::Empty {}).await.expect("known").into_inner();
    assert_eq!(me.on_behalf_of, ["user:dana"]);
    let mut admin = world.admin();
    // Nobody gets another person's, or what acts for another person.
    for principal in ["user:dana", "agent:copilot"] {
        assert!(issue(&mut admin, principal, "lake", 0).await.is_err(), "{principal}");
    }
    let week = issue(&mut admin, "service:batch", "edge/prod", 7 * 24 * 3_600_000).await;
    week.expect("what a service is given lasts");
    let events = events(&mut world.admin()).await;
    let issued: Vec<_> = events.iter().filter(|e| e.kind == "token_issued").collect();
    let by: Vec<&str> = issued.iter().map(|e| e.actor.as_str()).collect();
    assert_eq!(by, ["user:dana", "user:dana", "user:admin"], "each is in the log, with who did it");
    assert_eq!(issue(&mut dana, "", "moon", 0).await.err(), Some(Code::InvalidArgument));
}

/// A client that misses a reply retries with the same idempotency key. The key must not return the
/// reply to a different request.
#[tokio::test(flavor = "multi_thread")]
async fn reused_request_id_does_not_replay_the_reply_to_a_different_request() {
    let world = World::new().await;
    let mut dana = world.person("user:dana", &["developers"], "").await;
    world.add("agent:copilot", &[], "user:dana").await;
    let mut ask = async |principal: &str, audience: &str| {
        let mut request = tonic::Request::new(token_for(principal, audience));
        request.metadata_mut().insert(REQUEST_ID_HEADER, "by-one-name".parse().expect("ascii"));
        dana.issue_token(request).await.map(|reply| reply.into_inner().token)
    };
    ask("agent:copilot", "edge/prod").await.expect("her own agent's");
    ask("agent:copilot", "edge/prod").await.expect("once more");
    for (principal, audience) in [("user:admin", "control-plane"), ("user:admin", "edge/prod")] {
        let refused = ask(principal, audience).await.expect_err("not hers");
        assert_ne!(refused.code(), Code::Internal, "{refused}");
    }
    let listed = dana.list_tokens(v1::Empty {}).await.expect("listed").into_inner().tokens;
    assert_eq!(listed.len(), 1, "the same one twice");
}

/// A replayed reply is as old as the original, so it must not revive anything that has since been
/// revoked.
#[tokio::test(flavor = "multi_thread")]
async fn retried_token_request_fails_after_revocation_or_loss_of_rights() {
    let world = World::new().await;
    world.add("service:batch", &[], "").await;
    world.add("user:first", &["admins"], "").await;
    let first = world.token_of("user:first").await;
    world.add("user:ada", &["admins"], "").await;
    let adas_token = world.token_of("user:ada").await;
    let mut ada = world.with_token(&adas_token);
    let approve_one = async || {
        let waiting = world
            .with_token(&adas_token)
            .issue_token(token_for("service:batch", "edge/prod"))
            .await
            .expect_err("it waits");
        submit(&mut world.with_token(&first), approve(&waiting)).await.expect("approved");
    };
    let mut ask = async |name: &str| {
        let mut request = tonic::Request::new(token_for("service:batch", "edge/prod"));
        request.metadata_mut().insert(REQUEST_ID_HEADER, name.parse().expect("ascii"));
        ada.issue_token(request).await.map(drop).map_err(|status| status.code())
    };
    for name in ["first", "second"] {
        approve_one().await;
        assert_eq!((ask(name).await, ask(name).await), (Ok(()), Ok(())), "control: it stands");
    }
    let end = v1::RevokeAllTokens { principal: "service:batch".into() };
    world.run(Command::RevokeAllTokens(end)).await;
    approve_one().await;
    assert_eq!(ask("first").await, Err(Code::FailedPrecondition), "its token has ended");
    ask("third").await.expect("control: she may have a new one");
    let groups = v1::SetGroups { id: "user:ada".into(), groups: vec!["developers".into()] };
    let waiting = submit(&mut world.with_token(&adas_token), Command::SetGroups(groups))
        .await
        .expect_err("it waits");
    submit(&mut world.with_token(&first), approve(&waiting)).await.expect("approved");
    assert_eq!(ask("third").await, Err(Code::PermissionDenied), "she is no administrator now");
}

#[tokio::test(flavor = "multi_thread")]
async fn retried_invite_returns_the_same_invitation() {
    let world = World::new().await;
    world.add("user:eve", &["developers"], "").await;
    let mut admin = world.admin();
    let mut invite = async |name: &str| {
        let invite = v1::InviteRequest { principal: "user:eve".into(), valid_ms: 0 };
        let mut request = tonic::Request::new(invite);
        request.metadata_mut().insert(REQUEST_ID_HEADER, name.parse().expect("ascii"));
        admin.invite(request).await.expect("invited").into_inner().invitation
    };
    let first = invite("first").await;
    assert_eq!(invite("first").await, first);
    assert_ne!(invite("second").await, first);
}

#[tokio::test(flavor = "multi_thread")]
async fn token_exchange_cannot_extend_lifetime_or_widen_scope() {
    let world = World::new().await;
    let mut dana = world.person("user:dana", &["developers"], "").await;
    world.add("agent:copilot", &[], "user:dana").await;
    let end = expires_at(&mut dana).await;
    // Her own session is not traded for another.
    assert_eq!(issue(&mut dana, "", "control-plane", 0).await.err(), Some(Code::PermissionDenied));
    // What she gets for elsewhere, and for her agent, ends with it at the latest.
    let mut agents = String::new();
    for (principal, audience) in [
        ("", "edge/prod"),
        ("", "lake"),
        ("agent:copilot", "edge/prod"),
        ("agent:copilot", "control-plane"),
    ] {
        let longer = issue(&mut dana, principal, audience, 13 * 3_600_000).await;
        assert_eq!(longer.err(), Some(Code::InvalidArgument), "{principal} {audience}");
        let token = issue(&mut dana, principal, audience, 0).await.expect("a token");
        assert!(token.expires_at_micros <= end, "{principal} {audience}");
        agents = token.token;
    }
    // Agents get none at all.
    let mut copilot = world.with_token(&agents);
    assert_eq!(expires_at(&mut copilot).await, end, "control: it is a token");
    for audience in ["edge/prod", "lake", "control-plane"] {
        let got = issue(&mut copilot, "", audience, 1_000).await;
        assert_eq!(got.err(), Some(Code::PermissionDenied), "{audience}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn control_plane_rejects_tokens_issued_for_edges_or_lakes() {
    let world = World::new().await;
    let mut dana = world.person("user:dana", &["admins"], "").await;
    for audience in ["edge/prod", "lake"] {
        let token = issue(&mut dana, "", audience, 0).await.expect("a token").token;
        let refused = world.with_token(&token).who_am_i(v1::Empty {}).await.expect_err("refused");
        assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
        assert!(refused.message().contains(&format!("is for {audience}")), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_tokens_stay_invalid_after_a_user_is_re_enabled() {
    let world = World::new().await;
    let mut stolen = world.person("user:dana", &["developers"], "").await;
    world.add("agent:copilot", &[], "user:dana").await;
    let agents = issue(&mut stolen, "agent:copilot", "control-plane", 0).await.expect("a token");
    let mut agent = world.with_token(&agents.token);
    agent.who_am_i(v1::Empty {}).await.expect("control: it is good");
    let id = || "user:dana".to_owned();
    world.run(Command::DisablePrincipal(v1::DisablePrincipal { id: id() })).await;
    world.run(Command::EnablePrincipal(v1::EnablePrincipal { id: id() })).await;
    for client in [&mut stolen, &mut agent] {
        let refused = client.who_am_i(v1::Empty {}).await.expect_err("over");
        assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
    }
    let mut fresh = world.with_token(&world.token_of("user:dana").await);
    fresh.who_am_i(v1::Empty {}).await.expect("a new one is good");
}

#[tokio::test(flavor = "multi_thread")]
async fn event_stream_ends_when_the_reader_loses_permission() {
    let world = World::new().await;
    for (id, end) in [
        ("user:ada", Command::SetGroups(v1::SetGroups { id: "user:ada".into(), groups: vec![] })),
        ("user:eve", Command::DisablePrincipal(v1::DisablePrincipal { id: "user:eve".into() })),
    ] {
        let mut auditor = world.person(id, &["auditors"], "").await;
        let from_start = v1::ListEventsRequest { from: 1, follow: true };
        let mut events = auditor.list_events(from_start).await.expect("listed").into_inner();
        assert_eq!(events.message().await.expect("read").expect("an event").seq, 1, "control");
        let ended = world.run(end).await;
        let after =
            world.run(policies(&format!("// {id}\npermit(principal, action, resource);"))).await;
        assert!(after.first_event > ended.last_event, "control: more happened");
        let refused = loop {
            match events.message().await {
                Ok(event) => {
                    let seq = event.expect("an error ends it").seq;
                    assert!(seq < ended.first_event, "{id} read event {seq}");
                }
                Err(status) => break status,
            }
        };
        let codes = [Code::PermissionDenied, Code::Unauthenticated];
        assert!(codes.contains(&refused.code()), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_administrators_see_database_connection_details() {
    let world = World::new().await;
    world.add_shop().await;
    let listed = async |client: &mut Admin| {
        client.list_databases(v1::Empty {}).await.expect("listed").into_inner().databases
    };
    let known = listed(&mut world.admin()).await;
    assert_eq!((known.len(), known[0].host.as_str()), (1, "127.0.0.1"), "control");
    assert_eq!(known[0].tls(), v1::UpstreamTls::Disable, "control");
    let mut dana = world.person("user:dana", &["developers"], "").await;
    let seen = listed(&mut dana).await.pop().expect("one that she may connect to");
    assert_eq!((seen.name.as_str(), seen.environment.as_str()), ("shop", "prod"));
    assert_eq!((seen.host.as_str(), seen.port, seen.username.as_str()), ("", 0, ""));
    assert_eq!(seen.tls(), v1::UpstreamTls::Unspecified, "not told, which is no wrong answer");
    let text = format!("{seen:?}");
    assert!(!text.contains("SHOP_PASSWORD") && !text.contains("127.0.0.1"), "{text}");
    let mut guest = world.person("user:guest", &["guests"], "").await;
    assert_eq!(listed(&mut guest).await, []);
    // Environments are known to who knows a database there.
    let environments = async |client: &mut Admin| {
        let listed = client.list_environments(v1::Empty {}).await.expect("listed").into_inner();
        listed.environments.into_iter().map(|environment| environment.name).collect::<Vec<_>>()
    };
    for (client, seen) in [(&mut world.admin(), 1), (&mut dana, 1), (&mut guest, 0)] {
        assert_eq!(environments(client).await, vec!["prod"; seen]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn auditors_read_events_with_database_connection_details_redacted() {
    let world = World::new().await;
    world.add_shop().await;
    let mut auditor = world.person("user:audrey", &["auditors"], "").await;
    let whole = events(&mut world.admin()).await;
    let read = events(&mut auditor).await;
    assert_eq!(read.len(), whole.len(), "every event is there");
    let place = |event: &v1::Event| {
        let hidden = ["127.0.0.1", "SHOP_PASSWORD", "5432", "credential"];
        hidden.into_iter().filter(|word| event.payload_json.contains(word)).count()
    };
    for (whole, read) in whole.iter().zip(&read) {
        assert_eq!((read.seq, &read.hash), (whole.seq, &whole.hash));
        assert_eq!(place(read), 0, "{}", read.payload_json);
        if whole.kind == "database_set" {
            assert_eq!(place(whole), 4, "control: {}", whole.payload_json);
            assert!(read.payload_json.contains(r#""name":"shop""#), "{}", read.payload_json);
        } else {
            assert_eq!(read.payload_json, whole.payload_json);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invitation_registers_the_login_key_of_exactly_one_machine() {
    let world = World::new().await;
    world.add("user:dana", &["developers"], "").await;
    let request = || v1::InviteRequest { principal: "user:dana".into(), valid_ms: 0 };
    let invited = world.admin().invite(request()).await.expect("invited").into_inner();
    let hers = Machine::new();
    let another = Machine::new();
    let borrowed_key = v1::UseInvitationRequest {
        public_key: hers.public_key(),
        ..another.sign_invitation(&invited.invitation, Vec::new())
    };
    world.anonymous_client().use_invitation(borrowed_key).await.expect_err("the key is not theirs");

    // A relay can neither pass on nor remove the CA with which it has intercepted the call.
    let real_ca = invited.cluster.clone().expect("an address").ca_sha256;
    let relayed = hers.sign_invitation(&invited.invitation, vec![real_ca.clone(), vec![7; 32]]);
    let edited = v1::UseInvitationRequest { trusted_cas: vec![real_ca.clone()], ..relayed.clone() };
    for request in [relayed, edited] {
        world.anonymous_client().use_invitation(request).await.expect_err("intercepted");
    }

    let direct = hers.sign_invitation(&invited.invitation, vec![real_ca]);
    let session =
        world.anonymous_client().use_invitation(direct).await.expect("let in").into_inner();
    let me = world.with_token(&session.token).who_am_i(v1::Empty {}).await.expect("known");
    assert_eq!(me.into_inner().principal.expect("a principal").id, "user:dana");
    for machine in [&hers, &another] {
        let again = world.redeem(&invited.invitation, machine).await.expect_err("once");
        assert_eq!(again.code(), Code::Unauthenticated, "{again}");
    }
    // From now on it logs itself in, and nobody else.
    let log_in = async |machine: &Machine, who: &str, purpose| {
        world.anonymous_client().log_in(machine.proof(who, purpose)).await.map_err(|s| s.code())
    };
    log_in(&hers, "user:dana", ProofPurpose::Login).await.expect("a new session");
    let refused = Some(Code::Unauthenticated);
    assert_eq!(log_in(&another, "user:dana", ProofPurpose::Login).await.err(), refused);
    assert_eq!(log_in(&hers, "user:admin", ProofPurpose::Login).await.err(), refused);
    let other = ProofPurpose::ControlPlaneMachine;
    assert_eq!(log_in(&hers, "user:dana", other).await.err(), refused);
    let kinds: Vec<String> = events(&mut world.admin()).await.into_iter().map(|e| e.kind).collect();
    assert!(
        kinds.ends_with(
            &["invitation_issued", "invitation_used", "login_key_used"].map(String::from)
        ),
        "{kinds:?}"
    );
    // Disabled and enabled again, she needs another one.
    for command in [
        Command::DisablePrincipal(v1::DisablePrincipal { id: "user:dana".into() }),
        Command::EnablePrincipal(v1::EnablePrincipal { id: "user:dana".into() }),
    ] {
        world.run(command).await;
    }
    assert_eq!(log_in(&hers, "user:dana", ProofPurpose::Login).await.err(), refused);
}

#[tokio::test(flavor = "multi_thread")]
async fn machine_proof_recovers_admin_access_with_a_logged_invitation() {
    let world = World::new().await;
    let admin = "user:admin".parse().expect("an id");
    let data_dir = world.dir.path().join("control");
    let proof = writ_control_plane::sign_user_invitation_proof(
        &data_dir,
        &admin,
        (ports().clock)(),
        &writ_node::KeyFiles::PLAIN,
    );
    let mut machine = world.with_token(&proof.expect("the keys are there"));
    let invite = |who: &str| v1::InviteRequest { principal: who.into(), valid_ms: 0 };
    let invited = machine.invite(invite("user:admin")).await.expect("invited").into_inner();
    let last = events(&mut world.admin()).await.pop().expect("an event");
    assert_eq!((last.kind.as_str(), last.actor.as_str()), ("invitation_issued", "system"));
    let session = world.redeem(&invited.invitation, &Machine::new()).await.expect("let in");
    world.with_token(&session.token).cluster_status(v1::Empty {}).await.expect("administers");
    // It is a proof for this alone, and only that machine has it.
    assert!(machine.who_am_i(v1::Empty {}).await.is_err());
    world.add("user:dana", &[], "").await;
    assert!(machine.invite(invite("user:dana")).await.is_err(), "made for somebody else");
    let elsewhere = Machine::new().proof("user:admin", ProofPurpose::ControlPlaneMachine).proof;
    assert!(world.with_token(&elsewhere).invite(invite("user:admin")).await.is_err());
    let nowhere = tempfile::tempdir().expect("a directory");
    let none = writ_control_plane::sign_user_invitation_proof(
        nowhere.path(),
        &admin,
        (ports().clock)(),
        &writ_node::KeyFiles::PLAIN,
    );
    assert!(none.is_err() && !nowhere.path().join("keys").exists(), "no key is made for it");
}

#[tokio::test(flavor = "multi_thread")]
async fn issued_token_can_be_listed_and_revoked_by_its_issuer() {
    let world = World::new().await;
    world.add_shop().await;
    let mut dana = world.person("user:dana", &["developers"], "").await;
    let mut eve = world.person("user:eve", &["developers"], "").await;
    world.add("agent:copilot", &[], "user:dana").await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|c| c.databases.len() == 1).await;
    let mut given = Vec::new();
    for audience in ["edge/prod", "control-plane"] {
        given.push(
            issue(&mut dana, "agent:copilot", audience, 0).await.expect("hers to give").token,
        );
    }
    let list = async |reader: &mut Admin| {
        reader.list_tokens(v1::Empty {}).await.expect("listed").into_inner().tokens
    };
    let tokens = list(&mut dana).await;
    let seen = |t: &v1::IssuedToken| (t.principal.clone(), t.audience.clone(), t.issued_by.clone());
    let hers = |audience: &str| ("agent:copilot".into(), audience.into(), "user:dana".into());
    assert_eq!(
        tokens.iter().map(seen).collect::<Vec<_>>(),
        [hers("edge/prod"), hers("control-plane")]
    );
    assert_eq!(list(&mut eve).await, [], "not hers to know");
    assert_eq!(list(&mut world.admin()).await, tokens);
    let verify = |config: &writ_model::config::EdgeConfig| {
        let prod = "edge/prod".parse().expect("an audience");
        TokenVerifier::from(config).verify(&given[0], &prod, (ports().clock)())
    };
    let before = verify(&edge.follower.config.borrow()).expect("control: it is good");
    world.with_token(&given[1]).who_am_i(v1::Empty {}).await.expect("control: this one too");
    for token in &tokens {
        let revoke = Command::RevokeToken(v1::RevokeToken { id: token.id.clone() });
        submit(&mut eve, revoke.clone()).await.expect_err("not hers to end");
        submit(&mut dana, revoke).await.expect("ended");
    }
    let config = edge.wait_until(|c| c.revoked_tokens.len() == 2).await;
    assert_eq!(verify(&config).expect_err("it is over"), TokenError::Ended);
    assert_eq!(before.check_not_revoked(&*config), Err(TokenError::Ended), "and what it opened");
    let refused = world.with_token(&given[1]).who_am_i(v1::Empty {}).await.expect_err("over");
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
    assert_eq!(list(&mut dana).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_whose_rate_limit_is_used_up_can_still_revoke_all_own_tokens() {
    let world = World::new().await;
    let mut dana = world.person("user:dana", &["developers"], "").await;
    let revoke_all =
        |id: &str| Command::RevokeAllTokens(v1::RevokeAllTokens { principal: id.to_owned() });

    let mut codes = Vec::new();
    while codes.last() != Some(&Code::ResourceExhausted) {
        let refused = submit(&mut dana, revoke_all("user:admin")).await.expect_err("not her own");
        codes.push(refused.code());
        assert!(codes.len() < 2_000, "control: other commands are limited");
    }

    submit(&mut dana, revoke_all("user:dana")).await.expect("it has its own limit");
    let ended = dana.who_am_i(v1::Empty {}).await.expect_err("revoked");
    assert_eq!(ended.code(), Code::Unauthenticated);
}
