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
use writ_model::{Actor, AuthenticationFacts, DurationMs, PrincipalId, Timestamp, Usage};
use writ_policy::{Policies, RequestContext};

/// The most pairs of a database and a kind of principal that are tried. Each takes about two milliseconds.
const SESSIONS_MAX: usize = 10_000;
/// The most principals and databases that a request names for one loss.
const LISTED_NAMES_MAX: usize = 10;
/// An address that is reserved for documentation (RFC 5737).
const TRIAL_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
/// The times after the present at which a connection is also tried. They cover other hours, and a weekend.
const TRIAL_HOURS_LATER: [u64; 4] = [8, 16, 3 * 24, 5 * 24];
/// The attributes of a connection of which only some values are tried.
const SAMPLED_ATTRIBUTES: [&str; 8] =
    [".client", ".application", ".now", ".hour", ".weekday", ".amr", ".acr", ".auth_"];

/// Principals that the policies cannot tell apart: they have the same kind and groups, and no rule names one of them.
struct PrincipalClass<'s> {
    actor: Actor,
    context: RequestContext,
    members: Vec<&'s PrincipalId>,
}

impl PrincipalClass<'_> {
    /// Returns a context that has every optional value. A rule that tests such a value is skipped without it.
    fn full_context(&self) -> RequestContext {
        let authentication = AuthenticationFacts {
            auth_time: self.context.now.seconds() - 60,
            acr: String::new(),
            amr: ["pwd".to_owned(), "mfa".to_owned()].into(),
        };
        RequestContext {
            client_address: Some(TRIAL_ADDRESS),
            application_name: "psql".to_owned(),
            authentication: Some(Arc::new(authentication)),
            usage: Usage { rows: 10, bytes: 1_000, bits: 2 },
            rows_expected: Some(10),
            rows_undone: Some(10),
            ..self.context.clone()
        }
    }

    /// Returns the circumstances in which a connection is tried.
    fn connection_contexts(&self) -> Vec<RequestContext> {
        let full = self.full_context();
        let mut contexts = vec![self.context.clone(), full.clone()];
        for hours in TRIAL_HOURS_LATER {
            let now = full.now.plus(DurationMs::from_seconds(hours * 60 * 60));
            contexts.push(RequestContext { now, ..self.context.clone() });
        }
        contexts
    }
}

/// The extent to which a principal loses `Connect` on a database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Loss {
    /// No connection that was tried succeeds.
    Always,
    /// It depends on the address, the application, the login or the time.
    Sometimes,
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
    /// True if a proposed rule may permit a connection that was not tried.
    tests_sampled_attribute: bool,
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
        let tests_sampled_attribute =
            files.iter().any(|file| SAMPLED_ATTRIBUTES.iter().any(|it| file.text.contains(it)));
        Some(Self { state, proposed, tests_sampled_attribute, classes, databases })
    }

    /// Fails if a rule cannot be evaluated for a connection or for ordinary work. An edge would refuse those (C5).
    pub(crate) fn check_evaluation(&self) -> Result<(), String> {
        for TrialDatabase { name, database, columns } in &self.databases {
            for class in &self.classes {
                let actor = &class.actor;
                let find_error = |context| match SimulatedSession::connect(
                    &self.proposed,
                    actor,
                    database,
                    context,
                ) {
                    Ok(session) => find_evaluation_error(&session, columns),
                    Err(refusal) => describe_evaluation_error(&refusal),
                };

                let full_context = class.full_context();
                if let Some(error) =
                    [&class.context, &full_context].into_iter().find_map(find_error)
                {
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

        let mut databases_by_losers: BTreeMap<(Loss, BTreeSet<String>), Vec<String>> =
            BTreeMap::new();
        for TrialDatabase { name, database, .. } in &self.databases {
            let mut losers: BTreeMap<Loss, BTreeSet<String>> = BTreeMap::new();
            for class in &self.classes {
                if let Some(loss) = self.find_loss(&in_force, class, database) {
                    let members = class.members.iter().map(ToString::to_string);
                    losers.entry(loss).or_default().extend(members);
                }
            }
            for losers in losers {
                databases_by_losers.entry(losers).or_default().push(name.clone());
            }
        }

        let mut descriptions = Vec::new();
        for ((loss, losers), databases) in databases_by_losers {
            let losers = format_truncated_name_list(Vec::from_iter(losers), LISTED_NAMES_MAX);
            let databases = format_truncated_name_list(databases, LISTED_NAMES_MAX);
            let condition = match loss {
                Loss::Always if self.tests_sampled_attribute => {
                    ", unless a rule exempts their address, application, login or time"
                }
                Loss::Always => "",
                Loss::Sometimes => ", depending on the address, application, login or time",
            };
            descriptions.push(format!("take Connect on {databases} from {losers}{condition}"));
        }
        descriptions
    }

    fn find_loss(
        &self,
        in_force: &Policies,
        class: &PrincipalClass<'_>,
        database: &SimulatedDatabase,
    ) -> Option<Loss> {
        let mut has_lost = false;
        let mut still_connects = false;
        for context in class.connection_contexts() {
            let connects = |policies| {
                SimulatedSession::connect(policies, &class.actor, database, &context).is_ok()
            };
            if connects(&self.proposed) {
                still_connects = true;
            } else if connects(in_force) {
                has_lost = true;
            }
        }

        match (has_lost, still_connects) {
            (false, _) => None,
            (true, false) => Some(Loss::Always),
            (true, true) => Some(Loss::Sometimes),
        }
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
