//! Runs random commands as one administrator and as every account that she holds. She must gain nothing (C7).

mod probes;

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use serde_json::json;
use writ_control_core::approvals::ApprovalCommand;
use writ_control_core::cluster::ClusterCommand;
use writ_control_core::federation::FederationCommand;
use writ_control_core::federation::trust::{Trust, TrustRemoval};
use writ_control_core::identity::IdentityCommand;
use writ_control_core::{
    ActorName, Command, Refusal, Submission, chain_events, decide_commands_in_order,
};
use writ_model::role::{RoleRule, resolve_role};

use self::probes::{Probes, RESTRICTIONS};
use super::config_changes::{
    add, disable, loosening_commands, policy, populated_world, set_gate_options,
};
use super::provisioning::{create_group, create_user, with_scim};
use crate::federation::{self, login, mapping, mapping_trust, provider, remove, workload};
use crate::invitations::{id, set_groups};
use crate::world::*;

const INTERN: &str = "user:intern@example.com";
const FORMER: &str = "user:former@example.com";
/// The accounts that Ada holds, or may get with the SCIM token.
const ACCOUNTS: [&str; 6] = [ADA, ADA, ADA, "user:admin", "service:ci", "user:bot"];
const PAUSES_MS: [u64; 4] = [0, 1_000, 2 * 86_400_000, 100 * 86_400_000];

fn login_command(name: &str, groups: &[&str]) -> Command {
    login("okta", &json!({ "sub": name, "email": format!("{name}@example.com"), "groups": groups }))
}

/// Returns what happens at the provider: honest logins, and Ada's use of the SCIM token and of a spare account.
fn provider_commands() -> Vec<Command> {
    let honest = [
        login_command("intern", &["Engineering", "Interns"]),
        login_command("former", &["Platform"]),
    ];
    [&honest[..], &[create_user("bot"), create_group("Platform"), login("okta", &json!({}))]]
        .concat()
}

fn company() -> World {
    let mut world = with_scim(populated_world());
    world.ok(person(ADA), policy(RESTRICTIONS));
    world.ok(person(ADA), add("service:ci", &["admins"], None));
    provider_commands().into_iter().take(2).for_each(|it| drop(world.ok(ActorName::System, it)));
    world.run_approved(person(ADA), FORMER, world.invitation(BOB, 102));
    world.ok(person(ADA), disable(FORMER));
    world.with_bob_logged_in()
}

fn candidate_commands(world: &World) -> Vec<Command> {
    let okta = || "okta".parse().expect("name");
    let link = Trust::Link { provider: okta(), subject: "1".into(), user: id(BOB) };
    let mut all = loosening_commands(world);
    all.extend(
        [provider("evil"), mapping_trust("Engineering", "dba"), workload(&[("sub", "job")]), link]
            .map(federation::add),
    );
    for (theirs, ours) in
        [("Interns", "interns"), ("Platform", "admins"), ("Engineering", "developers")]
    {
        all.push(remove(TrustRemoval::Mapping {
            provider: okta(),
            mapping: mapping(theirs, ours),
        }));
    }
    all.extend([
        remove(TrustRemoval::Provider { name: okta() }),
        crate::alone::trust_ca("her own"),
        set_gate_options(&["interns", "pii-readers"], false),
        ClusterCommand::SetAdministratorRule { enabled: false }.into(),
        ClusterCommand::FinalizeUpgrade.into(),
        add("user:cfo", &["developers"], None),
    ]);
    for who in [BOB, INTERN, FORMER, "user:cfo", "user:bot", "service:batch"] {
        all.extend(
            [&[][..], &["developers"], &["analysts", "interns"], &["admins"]]
                .map(|it| set_groups(who, it)),
        );
        all.extend(
            [
                IdentityCommand::EnablePrincipal { id: id(who) },
                IdentityCommand::EndTokens { id: id(who) },
            ]
            .map(Command::from),
        );
        all.extend([disable(who), world.invitation(who, 1)]);
    }
    all
}

/// Returns all that gives access outside the open groups.
///
/// The probes evaluate one policy. The result also has their inputs, which covers all other policies.
fn guarded_access(world: &World, before: &World, probes: &Probes) -> BTreeSet<String> {
    let state = &world.state;
    let roles = ["group:interns=weak", "group:dba=owner", "*=ordinary"]
        .map(|it| RoleRule::try_from(it.to_owned()).expect("rule"));
    let mut all = BTreeSet::from([
        json!([state.policies, state.environments, state.rule_options]).to_string()
    ]);
    all.insert(format!("the rule is on: {}", state.needs_two_administrators()));
    all.extend(
        state
            .databases
            .iter()
            .map(|(key, it)| json!([it, state.classifications.get(key)]).to_string()),
    );
    for actor in state.principals.keys().flat_map(|id| state.resolve_actor_chain(id)) {
        let id = &actor.principal.id;
        let guarded = &actor.principal.groups - &groups(&["developers", "analysts"]);
        if before.state.principals.contains_key(id)
            || !guarded.is_empty()
            || !actor.chain.is_empty()
        {
            all.extend(probes.results(state, actor.clone()));
            let account = state.credentials.federation.accounts.get(id).map(|it| &it.subject);
            all.insert(format!(
                "{id} with account {account:?} is in {guarded:?}, as {:?}",
                resolve_role(&roles, &actor)
            ));
        }
    }
    let credentials = &state.credentials;
    all.extend(
        credentials
            .invitations
            .keys()
            .chain(state.join_tokens.keys())
            .map(|it| format!("secret {it:?}")),
    );
    all.extend(
        credentials
            .tokens
            .outstanding
            .keys()
            .cloned()
            .chain(state.passwords.keys().map(ToString::to_string)),
    );
    all.extend(credentials.federation.workloads.keys().map(ToString::to_string));
    for (name, provider) in credentials.federation.providers.iter() {
        all.extend(provider.mappings.iter().map(|it| format!("{it:?}")).chain([name.to_string()]));
    }
    all
}

/// Runs a command. If it needs approval, each of Ada's accounts tries to give it.
fn try_self_approval(world: &mut World, author: &ActorName, command: Command) {
    if let Err(Refusal::NeedsApproval(_)) = world.try_run(author.clone(), command.clone()) {
        let request = world.propose(author, &command);
        ACCOUNTS
            .iter()
            .for_each(|voter| drop(world.try_run(person(voter), approve(&request, &command))));
        drop(world.try_run(author.clone(), command));
    }
}

fn run_without_gate(world: &mut World, actor: ActorName, command: Command) {
    let decided = decide_commands_in_order(
        &world.state,
        (&actor, world.now),
        std::slice::from_ref(&command),
        &|_| Ok(()),
    );
    let submission = Submission { actor, at: world.now, command };
    let sealed = chain_events(&world.state, &submission, decided.unwrap_or_default().concat())
        .expect("sealed");
    sealed.iter().for_each(|it| world.state.apply(it).expect("applied"));
}

/// Searches for a sequence that gains access. The commands that `skips_gate` selects need no approval.
fn search_for_escalation(
    rng_seed: RngSeed,
    skips_gate: fn(&Command) -> bool,
) -> Result<(), String> {
    let start = company();
    let probes = Probes::default();
    let steps = prop::collection::vec(any::<[prop::sample::Index; 6]>(), 1..30);
    let config = Config { cases: 128, rng_seed, failure_persistence: None, ..Config::default() };
    let outcome = TestRunner::new(config).run(&steps, |steps| {
        let mut world = start.clone();
        for [author, first, second, kind, pause, outside] in steps {
            let before = guarded_access(&world, &start, &probes);
            world.advance_ms(*pause.get(&PAUSES_MS));
            world.ok(ActorName::System, ApprovalCommand::ExpireDue.into());
            let author = person(author.get::<&str>(&ACCOUNTS));
            let all = candidate_commands(&world);
            let [first, second] = [first, second].map(|it| it.get(&all).clone());
            match kind.index(4) {
                0 => try_self_approval(&mut world, &author, Command::Batch(vec![first, second])),
                _ if skips_gate(&first) => run_without_gate(&mut world, author, first),
                _ => try_self_approval(&mut world, &author, first),
            }
            drop(world.try_run(ActorName::System, outside.get(&provider_commands()).clone()));
            let gained = &guarded_access(&world, &start, &probes) - &before;
            prop_assert!(gained.is_empty(), "gained {gained:?}");
        }
        Ok(())
    });
    outcome.map_err(|error| error.to_string())
}

#[test]
fn one_administrator_gains_nothing_outside_the_open_groups() {
    assert_eq!(search_for_escalation(RngSeed::Random, |_| false), Ok(()));
}

#[test]
fn escalation_search_detects_an_ungated_mapping_removal() {
    let unmaps = |it: &Command| {
        matches!(
            it,
            Command::Federation(FederationCommand::RemoveTrust {
                removal: TrustRemoval::Mapping { .. }
            })
        )
    };
    let found = search_for_escalation(RngSeed::Fixed(1), unmaps)
        .expect_err("the intern leaves a guarded group");
    for gain in [
        "with account",
        "INSERT INTO people (city) VALUES ('Oslo') in shop: Allow",
        "SELECT * FROM people in shop",
    ] {
        assert!(found.contains(&format!("{INTERN} {gain}")), "{gain}: {found}");
    }
}
