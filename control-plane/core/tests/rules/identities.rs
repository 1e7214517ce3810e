//! Tests of principals, groups and permissions.

use writ_control_core::{ActorName, Command, Refusal, RefusalKind, databases, identity, policy};
use writ_model::config::{PolicyFile, TokenKey};

use crate::world::*;

#[test]
fn only_administrators_can_add_principals() {
    let mut world = World::new();
    let add = || {
        Command::Identity(identity::IdentityCommand::AddPrincipal {
            principal: principal("user:eve", &["x"], None),
        })
    };
    for actor in [person("user:dana"), person("user:ben"), node("edge-1"), ActorName::System] {
        let refusal = world.refused(actor, add());
        assert_eq!(refusal.kind(), RefusalKind::Forbidden, "{refusal}");
    }
    let unknown = world.refused(person("user:nobody"), add());
    assert_eq!(unknown.kind(), RefusalKind::NotFound, "{unknown}");
    let events = world.ok(person("user:admin"), add());
    assert_eq!(kinds(&events), ["group_added", "principal_added"]);
    assert!(world.ok(person("user:admin"), add()).is_empty(), "the same again is no change");
}

#[test]
fn agents_require_a_valid_sponsor_and_other_principals_cannot_have_one() {
    let mut world = World::new();
    for (id, behind) in [
        ("agent:x", None),
        ("agent:x", Some("user:nobody")),
        ("agent:x", Some("agent:x")),
        ("user:x", Some("user:dana")),
        ("service:x", Some("user:dana")),
    ] {
        let add = Command::Identity(identity::IdentityCommand::AddPrincipal {
            principal: principal(id, &[], behind),
        });
        world.refused(person("user:admin"), add);
    }
}

#[test]
fn delegation_chain_depth_is_limited() {
    let mut world = World::new();
    let mut behind = "user:dana".to_owned();
    let mut depth = 0;
    let refusal = loop {
        let id = format!("agent:n{depth}");
        let add = Command::Identity(identity::IdentityCommand::AddPrincipal {
            principal: principal(&id, &[], Some(&behind)),
        });
        match world.try_run(person("user:admin"), add) {
            Ok(_) => behind = id,
            Err(refusal) => break refusal,
        }
        depth += 1;
    };
    assert_eq!(depth, writ_model::principal::DELEGATION_DEPTH_MAX);
    assert!(matches!(refusal, Refusal::Actor(_)), "{refusal}");
}

#[test]
fn last_administrator_cannot_be_disabled_or_demoted() {
    let mut world = World::new();
    let id = || "user:admin".parse().expect("id");
    let disable = || Command::Identity(identity::IdentityCommand::DisablePrincipal { id: id() });
    let demote = || {
        Command::Identity(identity::IdentityCommand::SetGroups {
            id: id(),
            groups: groups(&["dba"]),
        })
    };
    assert!(matches!(world.refused(person("user:admin"), disable()), Refusal::Conflict(_)));
    assert!(matches!(world.refused(person("user:admin"), demote()), Refusal::Conflict(_)));
    // An agent of the same person would fall with it.
    let agent = principal("agent:ops", &["admins"], Some("user:admin"));
    world.ok(
        person("user:admin"),
        Command::Identity(identity::IdentityCommand::AddPrincipal { principal: agent }),
    );
    assert!(matches!(world.refused(person("user:admin"), disable()), Refusal::Conflict(_)));
    let second = Command::Identity(identity::IdentityCommand::SetGroups {
        id: "user:ben".parse().expect("id"),
        groups: groups(&["dba", "admins"]),
    });
    world.ok(person("user:admin"), second);
    world.ok(person("user:admin"), disable());
    let enable = Command::Identity(identity::IdentityCommand::EnablePrincipal { id: id() });
    let refusal = world.refused(person("user:admin"), enable.clone());
    assert!(matches!(refusal, Refusal::Actor(_)), "disabled is refused everywhere: {refusal}");
    world.ok(person("user:ben"), enable);
}

#[test]
fn policies_that_do_not_compile_change_nothing() {
    let mut world = World::new();
    let apply = |text: &str| {
        Command::Policy(policy::PolicySetCommand::ApplyPolicies {
            files: vec![PolicyFile { name: "a.cedar".into(), text: text.into() }],
        })
    };
    let refusal = world.refused(person("user:admin"), apply("nonsense"));
    assert_eq!(
        refusal.to_string(),
        "the policies are invalid: a.cedar: line 1: nonsense; nothing changed"
    );
    let epoch = world.state.epoch;
    world.ok(person("user:admin"), apply("permit(principal, action, resource);"));
    assert_eq!(world.state.epoch.0, epoch.0 + 1);
    let too_large = "x".repeat(writ_control_core::policy::POLICY_BYTES_MAX + 1);
    assert!(matches!(world.refused(person("user:admin"), apply(&too_large)), Refusal::Invalid(_)));
}

#[test]
fn bootstrap_runs_only_once_and_only_as_the_system() {
    let mut world = World::new();
    let bootstrap = |actor| {
        (
            actor,
            Command::Bootstrap {
                cluster: "c2".into(),
                admin: principal("user:eve", &["admins"], None),
                token_key: TokenKey { id: "t2".into(), ed25519_public: vec![2; 32] },
            },
        )
    };
    let (actor, command) = bootstrap(ActorName::System);
    assert!(matches!(world.refused(actor, command), Refusal::Conflict(_)));
    let (actor, command) = bootstrap(person("user:admin"));
    assert!(matches!(World::empty().refused(actor, command), Refusal::Forbidden { .. }));
}

#[test]
fn lookalike_user_group_environment_and_database_names_are_refused() {
    let mut world = World::new();
    let add = |name: &str| {
        Command::Identity(identity::IdentityCommand::AddPrincipal {
            principal: principal(name, &[], None),
        })
    };
    let refused = world.refused(person("user:admin"), add("user:b\u{435}n"));
    assert!(refused.to_string().contains("mixes letters of several scripts"), "{refused}");
    let groups = ["db\u{430}".parse().expect("a group")].into();
    let id = "user:dana".parse().expect("id");
    world.refused(
        person("user:admin"),
        Command::Identity(identity::IdentityCommand::SetGroups { id, groups }),
    );
    world.refused(
        person("user:admin"),
        Command::Databases(databases::DatabaseCommand::SetEnvironment {
            environment: environment("pr\u{43e}d"),
        }),
    );
    world.refused(
        person("user:admin"),
        Command::Databases(databases::DatabaseCommand::SetDatabase {
            database: database("sh\u{43e}p"),
        }),
    );
    world.ok(person("user:admin"), add("user:анна"));
}
