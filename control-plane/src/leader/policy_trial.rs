//! Tries a proposed policy on the existing principals and databases, before any edge gets it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use writ_control_core::ControlState;
use writ_control_core::approvals::summary::format_truncated_name_list;
use writ_decision::access_summary::{describe_evaluation_error, find_evaluation_error};
use writ_decision::simulation::{SimulatedDatabase, SimulatedSession, default_agent_delegation};
use writ_model::config::{ColumnClassification, PolicyFile};
use writ_model::database_reference::qualified_name;
use writ_model::{Actor, PrincipalId, Timestamp};
use writ_policy::{Policies, RequestContext};

/// The most pairs of a database and a kind of principal that are tried. Each takes about a millisecond.
const SESSIONS_MAX: usize = 20_000;
/// The most principals and databases that a request names for one loss.
const LISTED_NAMES_MAX: usize = 10;
/// An address that is reserved for documentation (RFC 5737).
const TRIAL_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// Principals that the policies cannot tell apart: they have the same kind and groups, and no rule names one of them.
struct PrincipalClass<'s> {
    actor: Actor,
    context: RequestContext,
    members: Vec<&'s PrincipalId>,
}

struct TrialDatabase {
    name: String,
    database: SimulatedDatabase,
    /// The columns of one table, which has a sensitive one if any table does.
    columns: Vec<ColumnClassification>,
}

/// A proposed policy, with the sessions on which it is tried.
pub(crate) struct PolicyTrial<'s> {
    state: &'s ControlState,
    proposed: Policies,
    classes: Vec<PrincipalClass<'s>>,
    databases: Vec<TrialDatabase>,
}

impl<'s> PolicyTrial<'s> {
    /// Returns `None` if the policy does not compile, which another check reports.
    pub(crate) fn new(
        state: &'s ControlState,
        files: &[PolicyFile],
        now: Timestamp,
    ) -> Option<Self> {
        let proposed = Policies::compile(&writ_policy::with_default_pack(files)).ok()?;
        let classes = classify_principals(state, files, now);
        let databases = trial_databases(state, SESSIONS_MAX.div_ceil(classes.len().max(1)));
        Some(Self { state, proposed, classes, databases })
    }

    /// Fails if a rule cannot be evaluated for a connection or for ordinary work. An edge would refuse those (C5).
    pub(crate) fn check_evaluation(&self) -> Result<(), String> {
        for TrialDatabase { name, database, columns } in &self.databases {
            for PrincipalClass { actor, context, .. } in &self.classes {
                let find_error = |context| match SimulatedSession::connect(
                    &self.proposed,
                    actor,
                    database,
                    context,
                ) {
                    Ok(session) => find_evaluation_error(&session, columns),
                    Err(refusal) => describe_evaluation_error(&refusal),
                };

                // A rule that tests the client's address is skipped without one.
                let with_address =
                    RequestContext { client_address: Some(TRIAL_ADDRESS), ..context.clone() };
                if let Some(error) = [context, &with_address].into_iter().find_map(find_error) {
                    return Err(format!("it fails for {} in {name}: {error}", actor.principal.id));
                }
            }
        }
        Ok(())
    }

    /// Describes who can connect under the policy in force, and could not under the proposed one.
    pub(crate) fn describe_lost_connections(&self) -> Vec<String> {
        let Ok(in_force) = Policies::compile(&writ_policy::with_default_pack(&self.state.policies))
        else {
            return Vec::new();
        };

        let mut databases_by_losers: BTreeMap<BTreeSet<String>, Vec<String>> = BTreeMap::new();
        for TrialDatabase { name, database, .. } in &self.databases {
            let mut losers = BTreeSet::new();
            for PrincipalClass { actor, context, members } in &self.classes {
                let connects = |policies| {
                    SimulatedSession::connect(policies, actor, database, context).is_ok()
                };
                if connects(&in_force) && !connects(&self.proposed) {
                    losers.extend(members.iter().map(ToString::to_string));
                }
            }
            if !losers.is_empty() {
                databases_by_losers.entry(losers).or_default().push(name.clone());
            }
        }

        let describe = |(losers, databases): (BTreeSet<String>, Vec<String>)| {
            let losers = format_truncated_name_list(Vec::from_iter(losers), LISTED_NAMES_MAX);
            let databases = format_truncated_name_list(databases, LISTED_NAMES_MAX);
            format!("take Connect on {databases} from {losers}")
        };
        databases_by_losers.into_iter().map(describe).collect()
    }
}

/// Groups the enabled principals into classes under `files` and the policy in force.
fn classify_principals<'s>(
    state: &'s ControlState,
    files: &[PolicyFile],
    now: Timestamp,
) -> Vec<PrincipalClass<'s>> {
    let all_files = files.iter().chain(state.policies.iter());
    let quoted: BTreeSet<&str> = all_files.flat_map(|file| file.text.split('"')).collect();

    let mut classes = BTreeMap::new();
    for id in state.principals.keys() {
        let Ok(actor) = state.resolve_actor_chain(id) else { continue };
        let actor = actor.with_groups_at(now);

        let mut key = Vec::new();
        for principal in std::iter::once(&actor.principal).chain(&actor.chain) {
            let is_named = quoted.contains(principal.id.name())
                || quoted.contains(principal.id.to_string().as_str());
            key.push((
                principal.id.kind(),
                principal.groups.clone(),
                is_named.then(|| principal.id.clone()),
            ));
        }

        let class = classes.entry(key).or_insert_with(|| {
            let delegated = default_agent_delegation(&actor).map(Arc::new);
            let context = RequestContext { delegated, ..RequestContext::at_time(now) };
            PrincipalClass { actor, context, members: Vec::new() }
        });
        class.members.push(id);
    }
    classes.into_values().collect()
}

fn trial_databases(state: &ControlState, count_max: usize) -> Vec<TrialDatabase> {
    let mut databases = Vec::new();
    for (key, entry) in state.databases.iter().take(count_max) {
        let is_protected = state.environments.get(&entry.environment).is_none_or(|it| it.protected);

        let mut columns = state
            .classifications
            .get(key)
            .map(|it| it.effective_classifications())
            .unwrap_or_default();
        if let Some(sensitive) =
            columns.iter().find(|it| it.tag.is_some()).map(|it| it.column.clone())
        {
            columns.retain(|it| {
                it.column.schema == sensitive.schema && it.column.relation == sensitive.relation
            });
        }

        databases.push(TrialDatabase {
            name: qualified_name(entry.environment.as_str(), entry.name.as_str()),
            database: SimulatedDatabase { entry: entry.clone(), is_protected },
            columns,
        });
    }
    databases
}
