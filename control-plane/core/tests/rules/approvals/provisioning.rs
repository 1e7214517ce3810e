//! The holder of a SCIM token is not worth two administrators (C7).

use serde_json::{Value, json};
use writ_control_core::federation::FederationCommand;
use writ_control_core::federation::trust::Trust;
use writ_control_core::scim::schema::ResourceKind::{self, Group, User};
use writ_control_core::scim::{ScimCommand, ScimWrite};
use writ_control_core::{ActorName, Command};

use crate::federation::{add, login, mapping_trust, provider};
use crate::invitations::{id, set_groups};
use crate::world::*;

const KIM: &str = "user:kim@example.com";

fn scim(kind: ResourceKind, id: &str, write: ScimWrite) -> Command {
    FederationCommand::Provision {
        request: ScimCommand { token: HASH, kind, id: id.into(), write },
    }
    .into()
}

/// Creates a user for the account with the subject `1`.
pub(super) fn create_user(name: &str) -> Command {
    scim(User, "u", ScimWrite::Create(json!({ "userName": name, "externalId": "1" })))
}

/// Creates a group with that user.
pub(super) fn create_group(name: &str) -> Command {
    scim(
        Group,
        name,
        ScimWrite::Create(json!({ "displayName": name, "members": [{ "value": "u" }] })),
    )
}

/// Has Ada add a provider with three mappings and a SCIM token.
pub(super) fn with_scim(mut world: World) -> World {
    let token = Trust::ScimToken { provider: "okta".parse().expect("name"), hash: HASH };
    for trust in [
        provider("okta"),
        mapping_trust("Engineering", "developers"),
        mapping_trust("Platform", "admins"),
        mapping_trust("Interns", "interns"),
        token,
    ] {
        world.ok(person(ADA), add(trust));
    }
    world
}

fn provision_user(mut world: World) -> World {
    for command in
        [create_user("kim@example.com"), create_group("Engineering"), create_group("Platform")]
    {
        world.ok(ActorName::System, command);
    }
    world
}

fn guarded_world() -> World {
    provision_user(with_scim(World::with_one_administrator()).with_bob_logged_in())
}

fn login_as(name: &str, groups: &Value) -> Command {
    login("okta", &json!({ "email": format!("{name}@example.com"), "groups": groups }))
}

fn is_administrator(world: &World) -> bool {
    world.state.is_member(&id(KIM), &["admins"])
}

#[test]
fn a_guarded_membership_from_scim_lasts_while_the_claims_agree() {
    assert!(
        is_administrator(&provision_user(with_scim(World::with_one_administrator()))),
        "the control"
    );
    let mut world = guarded_world();
    assert_eq!(world.state.principals[&id(KIM)].groups, groups(&["developers"]));
    for (claimed, expected) in [
        (Value::Null, false),
        (json!([]), false),
        (json!(["Platform"]), true),
        (json!([]), false),
        (json!(["Platform"]), true),
        (Value::Null, false),
    ] {
        world.ok(ActorName::System, login_as("kim", &claimed));
        assert_eq!(
            [is_administrator(&world), world.state.withheld_memberships().is_empty()],
            [expected; 2],
            "{claimed}"
        );
    }
}

#[test]
fn an_approved_membership_from_scim_lasts_until_scim_ends_it() {
    let mut world = guarded_world();
    world.run_approved(person(ADA), BOB, set_groups(KIM, &["developers", "admins"]));
    world.refused(
        ActorName::System,
        login("okta", &json!({ "preferred_username": "kim@example.com" })),
    );
    world.ok(ActorName::System, login_as("kim", &json!([])));
    assert!(is_administrator(&world));
    for command in [scim(Group, "Platform", ScimWrite::Delete), create_group("Platform")] {
        world.ok(ActorName::System, command);
        assert!(!is_administrator(&world));
    }
}

#[test]
fn administrator_cannot_self_approve_through_a_scim_alias() {
    let platform = json!(["Platform"]);
    let change = set_groups("user:dana", &["dba"]);
    for administrator in ["ada", "bob"] {
        let refused =
            guarded_world().refused(ActorName::System, login_as(administrator, &platform));
        assert!(refused.to_string().contains("has another name"), "{refused}");
    }
    for (name, may_approve) in [("kimberly", true), ("ada", false)] {
        let mut world = guarded_world();
        let link = Trust::Link {
            provider: "okta".parse().expect("name"),
            subject: "1".into(),
            user: id(KIM),
        };
        world.run_approved(person(ADA), BOB, add(link));
        world.ok(ActorName::System, login_as(name, &platform));
        let request = world.propose(&person(ADA), &change);
        assert_eq!(world.try_run(person(KIM), approve(&request, &change)).is_ok(), may_approve);
    }
}

#[test]
fn a_request_shows_the_providers_name_for_a_user_whom_scim_renamed() {
    let mut world = guarded_world();
    world.ok(ActorName::System, login_as("spare", &json!([])));
    let request = world.propose(&person(ADA), &set_groups(KIM, &["dba"]));
    assert!(
        world.state.approvals[&request].request.reason.contains("the account of spare@example.com")
    );
}
