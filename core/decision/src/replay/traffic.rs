//! Replays the recorded statements of a period, for `writ policy plan` and for access reviews.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use writ_model::config::{DatabaseEngine, PolicyFile};
use writ_model::{
    Actor, DatabaseName, EnvironmentName, GroupName, Principal, PrincipalId, StatementFacts,
    Timestamp,
};
use writ_policy::{
    ColumnSensitivity, Policies, RequestContext, strings_in_rules_with_attributes,
    with_default_pack,
};

use super::history::PolicyHistory;
use super::{
    DecisionChanges, RecordedDecision, ReplayInputs, ReplayObstacle, ReplayPolicies,
    ServerActivityLookup, UnrecordedInputs,
};
use crate::simulation::{DatabaseProfile, SimulatedDatabase, default_agent_delegation};

/// Context attributes, and the lake's column that tells their values apart. It is read only if a rule needs it.
const CONTEXT_ATTRIBUTE_COLUMNS: [(&[&str], &str); 4] = [
    (&["application"], "application_name"),
    (&["client"], "client_address"),
    (&["purpose"], "purpose"),
    (&["now", "hour", "weekday"], "date_trunc('hour', time) AS hour"),
];

/// The changes to a group's statements, or the reason why they are unknown.
pub type ReplayResult = Result<DecisionChanges, ReplayObstacle>;

/// The values that a result depends on, besides the actor and the policy of that time. Unread columns are empty.
#[allow(missing_docs)] // the columns of the lake's table `statements`
#[derive(Debug, Clone, Default)]
pub struct DecisionInputs {
    pub facts: String,
    pub environment: String,
    pub database: String,
    pub decision: String,
    pub rules: String,
    pub rows_expected: Option<u64>,
    pub is_delegated: bool,
    pub application_name: String,
    pub client_address: String,
    pub purpose: String,
    pub hour: String,
}

/// Statements that differ in nothing that policy reads.
#[derive(Debug, Clone, Default)]
pub struct StatementGroup {
    /// The inputs of their decision.
    pub inputs: DecisionInputs,
    /// The principal that sent them.
    pub actor: String,
    /// The principals that it acted for, separated by commas.
    pub on_behalf_of: String,
    /// The epoch in which they were decided.
    pub epoch: u64,
    /// Their number.
    pub count: u64,
    /// The time of the first one.
    pub first_at: Timestamp,
    /// The time of the last one.
    pub last_at: Timestamp,
    /// The texts of two of them.
    pub examples: [String; 2],
}

fn split_list(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|it| !it.is_empty())
}

impl StatementGroup {
    /// Returns the rules that decided the statements.
    pub fn rules(&self) -> impl Iterator<Item = &str> {
        split_list(&self.inputs.rules)
    }

    /// Returns the actor, and then the principals that it acted for.
    pub fn chain(&self) -> impl Iterator<Item = &str> {
        split_list(&self.actor).chain(split_list(&self.on_behalf_of))
    }

    /// Returns the part of the statements' context that the lake has.
    fn request_context(&self, actor: &Actor, at: Timestamp) -> RequestContext {
        let DecisionInputs { client_address: address, purpose, .. } = &self.inputs;
        let mut delegated =
            if self.inputs.is_delegated { default_agent_delegation(actor) } else { None };
        if let Some(delegated) = &mut delegated {
            Arc::make_mut(&mut delegated.delegation).purpose.clone_from(purpose);
        }
        RequestContext {
            client_address: address
                .parse()
                .ok()
                .or_else(|| address.parse::<SocketAddr>().ok().map(|it| it.ip())),
            application_name: self.inputs.application_name.clone(),
            rows_expected: self.inputs.rows_expected,
            delegated: delegated.map(Into::into),
            ..RequestContext::at_time(at)
        }
    }
}

/// The recorded statements of a period.
#[derive(Debug, Default)]
pub struct RecordedTraffic {
    /// The statements.
    pub groups: Vec<StatementGroup>,
    /// Their facts and the sensitive columns that they use, by the digest of the facts.
    pub facts: BTreeMap<String, (StatementFacts, Vec<ColumnSensitivity>)>,
}

impl RecordedTraffic {
    /// Returns the facts of a group's statements, and the sensitive columns that they use.
    #[must_use]
    pub fn facts_for_group(
        &self,
        group: &StatementGroup,
    ) -> Option<&(StatementFacts, Vec<ColumnSensitivity>)> {
        self.facts.get(&group.inputs.facts)
    }
}

/// The end of a permanent membership.
#[derive(Debug, Clone, Copy)]
pub struct GroupRemoval<'a> {
    /// The member.
    pub member: &'a PrincipalId,
    /// The group that the member leaves.
    pub group: &'a GroupName,
    /// The groups that the member is assumed to have left before.
    pub already_left: &'a BTreeSet<GroupName>,
}

/// Decides recorded statements before and after a change, and remembers the results.
#[derive(Debug)]
pub struct TrafficReplayer {
    history: PolicyHistory,
    /// The versions that were in force during the period and still compile, by number.
    versions: BTreeMap<usize, Arc<Policies>>,
    current: Arc<Policies>,
    proposed: Arc<Policies>,
    databases: Vec<DatabaseProfile>,
    server_activity: ServerActivityLookup,
    unrecorded: UnrecordedInputs,
    context_columns: Vec<&'static str>,
    results: BTreeMap<String, ReplayResult>,
}

impl TrafficReplayer {
    /// Prepares to evaluate the policies again on the statements that were recorded from `since`
    /// on.
    ///
    /// That needs each policy version that was in force during the period, from `history`.
    /// `proposed` has the source files and the compiled form of a policy to compare with the
    /// current one, if there is one. Returns `None` if the current policy does not compile.
    #[must_use]
    pub fn new(
        history: PolicyHistory,
        since: Timestamp,
        databases: Vec<DatabaseProfile>,
        proposed: Option<(&[PolicyFile], Arc<Policies>)>,
        server_activity: ServerActivityLookup,
    ) -> Option<Self> {
        // The version in force at `since` is `earlier_count - 1`. An edge proxy can lag behind, so
        // start one version before that.
        let earlier_count =
            history.versions.partition_point(|version| version.applied_at <= since.0);
        let first_number = earlier_count.saturating_sub(2);

        // Compile the versions of the period. One that no longer compiles is left out.
        let mut versions = BTreeMap::new();
        let mut all_files: Vec<PolicyFile> = Vec::new();
        for (number, version) in history.versions.iter().enumerate().skip(first_number) {
            all_files.extend_from_slice(&version.files);
            if let Ok(policies) = Policies::compile(&with_default_pack(&version.files)) {
                versions.insert(number, Arc::new(policies));
            }
        }
        let current = Arc::clone(versions.get(&history.current_version())?);

        let proposed_policies = match proposed {
            Some((files, policies)) => {
                all_files.extend_from_slice(files);
                policies
            }
            None => Arc::clone(&current),
        };
        all_files.extend(writ_policy::default_pack());

        // Statements are read from the audit store in groups with equal inputs. To keep the groups
        // few, group only by the attributes that some rule in `all_files` reads.
        let mut context_columns = Vec::new();
        for (attributes, column) in CONTEXT_ATTRIBUTE_COLUMNS {
            if strings_in_rules_with_attributes(&all_files, attributes).is_some() {
                context_columns.push(column);
            }
        }

        Some(Self {
            proposed: proposed_policies,
            context_columns,
            unrecorded: UnrecordedInputs::new(&all_files),
            results: BTreeMap::new(),
            history,
            versions,
            current,
            databases,
            server_activity,
        })
    }

    /// Returns the further columns by which the lake must group the statements.
    #[must_use]
    pub fn context_columns(&self) -> &[&'static str] {
        &self.context_columns
    }

    /// Returns the policy in force.
    #[must_use]
    pub fn current_policies(&self) -> &Arc<Policies> {
        &self.current
    }

    /// Returns the history that the replay uses.
    #[must_use]
    pub fn history(&self) -> &PolicyHistory {
        &self.history
    }

    /// Returns three versions of the actor (the principal and those it acts for) that ran
    /// `statements`: as it was then, as it is now, and as it would be after `removal` takes a
    /// member out of a group. Temporary memberships count as of the time `at`.
    ///
    /// Returns `None` if the history lacks one of the principals.
    fn actors(
        &self,
        statements: &StatementGroup,
        at: Timestamp,
        removal: Option<GroupRemoval<'_>>,
    ) -> Option<[Actor; 3]> {
        const LATEST_EPOCH: u64 = u64::MAX;

        let past_chain = self.principal_chain(statements, statements.epoch)?;

        // `already_left` are groups to leave out of both versions, so that the two differ only in
        // `group`.
        let mut current_chain = self.principal_chain(statements, LATEST_EPOCH)?;
        let mut proposed_chain = current_chain.clone();
        if let Some(GroupRemoval { member, group, already_left }) = removal {
            for principal in current_chain.iter_mut().chain(&mut proposed_chain) {
                if principal.id == *member {
                    principal.groups.retain(|name| !already_left.contains(name));
                }
            }
            for principal in &mut proposed_chain {
                if principal.id == *member {
                    principal.groups.remove(group);
                }
            }
        }

        let to_actor = |chain: Vec<Principal>| {
            let mut principals = chain.into_iter();
            let principal = principals.next()?;
            Some(Actor { principal, chain: principals.collect() }.with_groups_at(at))
        };
        Some([to_actor(past_chain)?, to_actor(current_chain)?, to_actor(proposed_chain)?])
    }

    /// Returns the principal that sent `statements`, followed by those that it acted for. Each is
    /// as it was then, except that it has the permanent groups of `groups_epoch`.
    fn principal_chain(
        &self,
        statements: &StatementGroup,
        groups_epoch: u64,
    ) -> Option<Vec<Principal>> {
        let ids: Vec<PrincipalId> =
            statements.chain().map(|id| id.parse().ok()).collect::<Option<_>>()?;

        let mut chain = Vec::new();
        for (index, id) in ids.iter().enumerate() {
            let past = self.history.principal_at_epoch(id, statements.epoch)?;
            let groups = self.history.principal_at_epoch(id, groups_epoch)?.groups.clone();
            let on_behalf_of = ids.get(index + 1).cloned();
            chain.push(Principal { groups, on_behalf_of, ..past.clone() });
        }
        Some(chain)
    }

    /// Returns the database's entry as it is now. One that was removed has no owner and no tags. Its engine is not
    /// recorded, so there is an entry for each engine.
    fn possible_databases(&self, inputs: &DecisionInputs) -> Option<Vec<SimulatedDatabase>> {
        let name: DatabaseName = inputs.database.parse().ok()?;
        let environment: EnvironmentName = inputs.environment.parse().ok()?;
        let known =
            self.databases.iter().find(|it| it.name == name && it.environment == environment);
        if let Some(known) = known {
            return Some(vec![known.clone().into()]);
        }

        let sibling = self.databases.iter().find(|it| it.environment == environment);
        let removed = DatabaseEngine::ALL.map(|engine| DatabaseProfile {
            protected: sibling.is_none_or(|it| it.protected),
            name: name.clone(),
            environment: environment.clone(),
            engine,
            owner: String::new(),
            tags: BTreeMap::new(),
            roles: Vec::new(),
        });
        Some(removed.into_iter().map(SimulatedDatabase::from).collect())
    }

    /// Returns how the decision on a `group` of similar past statements would change under the
    /// proposed policy, and with `removal`, which takes a member out of an access group.
    ///
    /// Fails with the obstacle if the recorded decision cannot be reproduced.
    pub fn replay(
        &mut self,
        traffic: &RecordedTraffic,
        group: &StatementGroup,
        removal: Option<GroupRemoval<'_>>,
    ) -> ReplayResult {
        // Collect what the decision was based on: the statement's analysis, the policy of that
        // time, and the times to test, each with the principals as they were then.
        let (facts, sensitive) = traffic.facts_for_group(group).ok_or(ReplayObstacle::NoFacts)?;
        let version = self.history.version_at_epoch(group.epoch);
        let recorded = self.versions.get(&version).ok_or(ReplayObstacle::NoHistory)?;
        let moments = self.moments_to_replay(group, removal).ok_or(ReplayObstacle::NoHistory)?;

        // Groups with the same policy version, actors and inputs have the same result.
        let actors: Vec<_> = moments.iter().map(|(_, actors)| actors).collect();
        let cache_key = format!("{:?}", (version, actors, &group.inputs));
        if let Some(cached) = self.results.get(&cache_key) {
            return cached.clone();
        }

        let inputs = self.possible_inputs(group, moments, facts);
        let databases = self.possible_databases(&group.inputs).ok_or(ReplayObstacle::NoHistory)?;
        let DecisionInputs { decision, rules, .. } = &group.inputs;
        let policies =
            ReplayPolicies { recorded, current: &self.current, proposed: &self.proposed };

        // The engine of a removed database is unknown, so there may be several candidates. The
        // first one that explains the recorded decision counts.
        let mut result = Err(ReplayObstacle::NotReproduced);
        for database in &databases {
            let server_activity = (self.server_activity)(database.entry.engine, facts);
            let statement =
                RecordedDecision { facts, sensitive, server_activity, database, decision, rules };
            result = statement.replay(policies, &inputs);
            if result != Err(ReplayObstacle::NotReproduced) {
                break;
            }
        }

        self.results.insert(cache_key, result.clone());
        result
    }

    /// Lists all inputs that the decisions of `group` may have had, because the lake does not
    /// record every input. Each of `moments` has a time and the past, current and proposed actor.
    fn possible_inputs(
        &self,
        group: &StatementGroup,
        moments: Vec<(Timestamp, [Actor; 3])>,
        facts: &StatementFacts,
    ) -> Vec<ReplayInputs> {
        let mut inputs = Vec::new();
        for (at, [past, current, proposed]) in moments {
            let recorded_context = group.request_context(&past, at);
            let kind = past.principal.id.kind();
            for context in self.unrecorded.possible_contexts(recorded_context, kind, facts) {
                inputs.push(ReplayInputs {
                    past_actor: past.clone(),
                    current_actor: current.clone(),
                    proposed_actor: proposed.clone(),
                    context,
                });
            }
        }
        inputs
    }

    /// Returns the times at which the statements of `group` must be decided, each with its actors.
    fn moments_to_replay(
        &self,
        group: &StatementGroup,
        removal: Option<GroupRemoval<'_>>,
    ) -> Option<Vec<(Timestamp, [Actor; 3])>> {
        let first_actors = self.actors(group, group.first_at, removal)?;
        let last_actors = self.actors(group, group.last_at, removal)?;

        // Between the first and the last statement, temporary access can end, and `context.now`
        // can pass a limit.
        let may_differ = first_actors != last_actors || !group.inputs.hour.is_empty();
        let mut moments = vec![(group.first_at, first_actors)];
        if may_differ {
            moments.push((group.last_at, last_actors));
        }
        Some(moments)
    }
}
