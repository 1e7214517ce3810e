//! Evaluates what a principal may do, with the code that the edge and the lake use.

use std::collections::BTreeMap;

use serde_json::json;
use writ_control_core::ControlState;
use writ_decision::simulation::{CatalogSnapshot, SimulatedDatabase, SimulatedSession};
use writ_engines::SimulatedCatalog;
use writ_model::config::EdgeConfig;
use writ_model::principal::lake_reach::PrincipalReach;
use writ_model::{Actor, Column, Relation, RelationKind, Timestamp};
use writ_policy::{Policies, RequestContext, with_default_pack};

/// Rules under which leaving a group widens access.
pub(super) const RESTRICTIONS: &str = r#"
@id("interns.no-writes") forbid (principal in Group::"interns", action == Action::"Write", resource);
@id("interns.rows") @max_rows("10") permit (principal in Group::"interns", action == Action::"Read", resource);"#;

const STATEMENTS: [&str; 4] = [
    "SELECT * FROM people",
    "INSERT INTO people (city) VALUES ('Oslo')",
    "DELETE FROM people",
    "DROP TABLE people",
];

fn catalog() -> CatalogSnapshot {
    let column = |(number, name): (i16, &str)| Column {
        number,
        name: name.into(),
        type_name: "text".into(),
        type_category: 'S',
        not_null: false,
        generated: false,
    };
    let people = Relation {
        oid: 20_000,
        schema: "public".into(),
        name: "people".into(),
        kind: RelationKind::Table,
        owner: "owner".into(),
        columns: (1..).zip(["ssn", "city", "code"]).map(column).collect(),
        definition: None,
        parents: Vec::new(),
        has_triggers: false,
        row_security: false,
        row_estimate: 100.0,
    };
    CatalogSnapshot {
        server_version: 160_000,
        search_path: vec!["public".into()],
        relations: vec![people],
        ..Default::default()
    }
}

fn decisions(state: &ControlState, config: &EdgeConfig, actor: &Actor) -> Vec<String> {
    let policies = Policies::compile(&with_default_pack(&state.policies)).expect("valid");
    let context = RequestContext::at_time(Timestamp(0));
    let mut all = Vec::new();
    for entry in state.databases.values() {
        let is_protected = state.environments.get(&entry.environment).is_none_or(|it| it.protected);
        let database = SimulatedDatabase { entry: entry.clone(), is_protected };
        let Ok(session) = SimulatedSession::connect(&policies, actor, &database, &context) else {
            continue;
        };
        let catalog = SimulatedCatalog::new(
            entry.engine,
            catalog(),
            config.classifications.get(&entry.name).map_or(&[], |it| it),
        );
        let masks = catalog.masks(&session);
        all.extend(STATEMENTS.map(|sql| {
            let outcome = catalog.decide(&session, &masks, sql);
            let verdict = outcome.decision.verdict;
            let limits = outcome.decision.limits;
            format!(
                "{sql} in {}: {verdict:?} with {limits:?}, as {:?}",
                entry.name, outcome.rewritten
            )
        }));
    }
    all
}

/// The results so far, by their inputs. Most commands change none of those.
#[derive(Default)]
pub(super) struct Probes(std::cell::RefCell<BTreeMap<String, Vec<String>>>);

impl Probes {
    /// Returns the decisions, limits, masks and lake scope of `actor`, as if it were in all open groups.
    pub(super) fn results(&self, state: &ControlState, mut actor: Actor) -> Vec<String> {
        for principal in actor.chain.iter_mut().chain([&mut actor.principal]) {
            principal.groups.extend(crate::world::groups(&["developers", "analysts"]));
            principal.token_generation = 0;
        }
        let config = state.edge_config("prod".parse().ok().as_ref());
        let inputs = json!([
            state.policies,
            state.databases,
            state.environments,
            config.classifications,
            actor.principal,
            actor.chain
        ]);
        let mut all = self
            .0
            .borrow_mut()
            .entry(inputs.to_string())
            .or_insert_with(|| decisions(state, &config, &actor))
            .clone();
        all.push(format!(
            "reads the lake: {:?}",
            PrincipalReach::for_principal(&actor.principal, &state.base_config(None))
        ));
        all.iter().map(|it| format!("{} {it}", actor.principal.id)).collect()
    }
}
