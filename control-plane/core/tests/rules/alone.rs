//! Tests that one administrator cannot act alone by removing the other, or through an environment (C6).

use writ_control_core::cluster::ClusterCommand;
use writ_control_core::identity::invitation::LOGIN_KEY_LIFETIME;
use writ_control_core::{ActorName, Command, databases, identity};
use writ_model::DurationMs;
use writ_model::config::Environment;
use writ_model::login::{CertificateLogin, CertificateNames, LoginOptions, OauthIssuer};

use crate::invitations::{id, set_groups};
use crate::world::*;

fn ada() -> ActorName {
    person("user:ada")
}

fn certificates(pem: &str) -> Option<CertificateLogin> {
    Some(CertificateLogin { ca_pem: pem.to_owned(), names: CertificateNames::Uri })
}

fn set_logins(logins: LoginOptions) -> Command {
    Command::Databases(databases::DatabaseCommand::SetEnvironment {
        environment: Environment { logins, ..environment("prod") },
    })
}

pub(crate) fn trust_ca(pem: &str) -> Command {
    set_logins(LoginOptions { certificates: certificates(pem), oauth: None })
}

fn logins(world: &World) -> &LoginOptions {
    &world.state.environments[&"prod".parse().expect("id")].logins
}

#[test]
fn two_admin_rule_stays_on_when_the_other_admin_is_disabled_or_logged_out() {
    use identity::IdentityCommand::{DisablePrincipal, EndTokens};
    for attack in [Some(DisablePrincipal { id: id(BOB) }), Some(EndTokens { id: id(BOB) }), None] {
        let mut world = World::with_two_administrators();
        world.propose(&ada(), &set_groups(BOB, &[]));
        attack.into_iter().for_each(|it| drop(world.ok(ada(), it.into())));
        for _ in 0..2 {
            world.propose(&ada(), &world.invitation("user:ben", 1));
            world.refused(ada(), world.invitation(BOB, 2));
            world.propose(&ada(), &trust_ca("ada's own"));
            world.advance_ms(2 * LOGIN_KEY_LIFETIME.0);
        }

        // Only a recovery on a control plane machine ends the rule.
        world.ok(ActorName::System, ClusterCommand::SetAdministratorRule { enabled: false }.into());
        world.ok(ada(), set_groups("user:dana", &["admins"]));
    }
}

#[test]
fn a_login_method_is_added_by_two_administrators_and_removed_by_one() {
    let mut world = World::with_one_administrator();
    world.ok(ada(), trust_ca("first"));
    let mut world = world.with_bob_logged_in();
    world.run_approved(ada(), BOB, trust_ca("second"));
    assert_eq!(logins(&world).certificates, certificates("second"));
    let oauth = Some(OauthIssuer { url: "https://id.example".into(), scope: "openid".into() });
    world.propose(&ada(), &set_logins(LoginOptions { certificates: None, oauth }));
    world.ok(ada(), set_logins(LoginOptions::default()));
    assert_eq!(logins(&world), &LoginOptions::default());
}

#[test]
fn staleness_settings_are_relaxed_by_two_administrators_and_tightened_by_one() {
    use writ_model::config::StaleConfigAction::{GoOn, Refuse};
    let set = |ms, when_stale| {
        let environment =
            Environment { staleness_max: DurationMs(ms), when_stale, ..environment("prod") };
        databases::DatabaseCommand::SetEnvironment { environment }.into()
    };
    let mut world = World::with_two_administrators();
    world.propose(&ada(), &set(60_001, Refuse));
    world.propose(&ada(), &set(30_000, GoOn));
    world.propose(&ada(), &set(29_999, Refuse));
    assert!(matches!(
        world.refused(ada(), set(4_999, Refuse)),
        writ_control_core::Refusal::Invalid(_)
    ));
    assert_eq!(kinds(&world.ok(ada(), set(30_000, Refuse))), ["environment_set"]);
}
