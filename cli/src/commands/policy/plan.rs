//! `writ policy plan`: replays recorded statements under a proposed policy.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;

use writ_decision::replay::{
    DecisionChanges, RecordedDecision, ReplayInputs, ReplayObstacle, ReplayPolicies,
    UnrecordedInputs,
};
use writ_decision::simulation::{DatabaseProfile, SimulatedDatabase, default_agent_delegation};
use writ_model::approval::SHOWN_TEXT_BYTES_MAX;
use writ_model::config::{PolicyFile, policy_digest};
use writ_model::{Actor, DurationMs, Principal, Timestamp};
use writ_policy::{Policies, RequestContext, strings_in_rules_with_attributes, with_default_pack};
use writ_proto::v1;

use super::history::PolicyHistory;
use super::report::PlanReport;
use super::traffic::{self, RecordedTraffic, StatementGroup};
use super::{files, installation, names};
use crate::args::{LakeAddress, PlanArgs, PlanFormat};
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::print_note;
use crate::settings::ClientSettings;

/// Context attributes, and the column that tells their values apart. It is read only if a rule needs it.
const CONTEXT_ATTRIBUTE_COLUMNS: [(&[&str], &str); 4] = [
    (&["application"], "application_name"),
    (&["client"], "client_address"),
    (&["purpose"], "purpose"),
    (&["now", "hour", "weekday"], "date_trunc('hour', time) AS hour"),
];
/// The columns that a result depends on, besides the actor and the policy of that time.
const DECISION_INPUT_COLUMNS: [&str; 11] = [
    "facts",
    "environment",
    "database",
    "decision",
    "rules",
    "rows_expected",
    "delegated",
    "application_name",
    "client_address",
    "purpose",
    "hour",
];

/// The period that the plan in an approval request covers.
const APPROVAL_REPLAY_PERIOD: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);

type ReplayResult = std::result::Result<DecisionChanges, ReplayObstacle>;

struct TrafficReplayer<'a> {
    history: &'a PolicyHistory,
    /// The versions that were in force during the period and still compile, by number.
    versions: &'a BTreeMap<usize, Policies>,
    current: &'a Policies,
    proposed: &'a Policies,
    databases: Vec<DatabaseProfile>,
    unrecorded: UnrecordedInputs,
    results: HashMap<String, ReplayResult>,
}

impl TrafficReplayer<'_> {
    /// Returns the actor of a group as it was at `at`, and with the permanent groups that it has now.
    fn past_and_current_actor(
        &self,
        group: &StatementGroup,
        at: Timestamp,
    ) -> Option<(Actor, Actor)> {
        let ids = group
            .column_list("actor_user")
            .chain(group.column_list("on_behalf_of"))
            .map(|id| id.parse().ok());
        let ids: Vec<writ_model::PrincipalId> = ids.collect::<Option<_>>()?;
        let actor = |groups_of: u64| {
            let member = |(place, id)| {
                let then =
                    self.history.principal_at_epoch(id, group.column_number("epoch"))?.clone();
                let groups = self.history.principal_at_epoch(id, groups_of)?.groups.clone();
                Some(Principal { groups, on_behalf_of: ids.get(place + 1_usize).cloned(), ..then })
            };
            let mut chain =
                ids.iter().enumerate().map(member).collect::<Option<Vec<_>>>()?.into_iter();
            Some(Actor { principal: chain.next()?, chain: chain.collect() }.with_groups_at(at))
        };
        Some((actor(group.column_number("epoch"))?, actor(u64::MAX)?))
    }

    /// Returns the database's entry as it is now. One that was removed has no owner and no tags.
    fn current_database_for_group(&self, group: &StatementGroup) -> Option<SimulatedDatabase> {
        let (name, environment) = (
            group.column_text("database").parse().ok()?,
            group.column_text("environment").parse().ok()?,
        );
        let known = self
            .databases
            .iter()
            .find(|it| it.name == name && it.environment == environment)
            .cloned();
        let sibling = self.databases.iter().find(|it| it.environment == environment);
        let removed = DatabaseProfile {
            protected: sibling.map_or(Some(true), |it| it.protected),
            name,
            environment,
            engine: Default::default(),
            owner: String::new(),
            tags: BTreeMap::new(),
            roles: Vec::new(),
        };
        Some(known.unwrap_or(removed).into())
    }

    fn replay_statement_group(
        &mut self,
        traffic: &RecordedTraffic,
        group: &StatementGroup,
    ) -> ReplayResult {
        let (facts, sensitive) = traffic.facts_for_group(group).ok_or(ReplayObstacle::NoFacts)?;
        let number = self.history.version_at_epoch(group.column_number("epoch"));
        let recorded = self.versions.get(&number).ok_or(ReplayObstacle::NoHistory)?;
        // Temporary access can end, and `context.now` can pass a limit, between a group's statements.
        let moment = |column| {
            let at = Timestamp(group.column_number(column));
            self.past_and_current_actor(group, at)
                .map(|actors| (at, actors))
                .ok_or(ReplayObstacle::NoHistory)
        };
        let mut moments = vec![moment("first_at")?, moment("last_at")?];
        moments.dedup_by(|one, other| one.1 == other.1 && group.column_text("hour").is_empty());
        let actors: Vec<_> = moments.iter().map(|(_, actors)| actors).collect();
        let key = format!(
            "{:?}",
            (number, actors, DECISION_INPUT_COLUMNS.map(|column| group.column_text(column)))
        );
        if let Some(known) = self.results.get(&key) {
            return known.clone();
        }
        let mut inputs = Vec::new();
        for (at, (actor_then, actor_now)) in moments {
            let contexts = self.unrecorded.possible_contexts(
                recorded_request_context(group, &actor_then, at),
                actor_then.principal.id.kind(),
                facts,
            );
            let with_actors = |context| ReplayInputs {
                past_actor: actor_then.clone(),
                current_actor: actor_now.clone(),
                context,
            };
            inputs.extend(contexts.into_iter().map(with_actors));
        }
        let database = &self.current_database_for_group(group).ok_or(ReplayObstacle::NoHistory)?;
        let statement = RecordedDecision {
            facts,
            sensitive,
            database,
            decision: group.column_text("decision"),
            rules: group.column_text("rules"),
        };
        let result = statement.replay(
            ReplayPolicies { recorded, current: self.current, proposed: self.proposed },
            &inputs,
        );
        self.results.insert(key, result.clone());
        result
    }
}

/// Returns the part of a group's context that the lake has.
fn recorded_request_context(
    group: &StatementGroup,
    actor: &Actor,
    at: Timestamp,
) -> RequestContext {
    let address = group.column_text("client_address");
    let mut delegated =
        default_agent_delegation(actor).filter(|_| group.column_text("delegated").starts_with('t'));
    if let Some(delegated) = &mut delegated {
        group
            .column_text("purpose")
            .clone_into(&mut std::sync::Arc::make_mut(&mut delegated.delegation).purpose);
    }
    RequestContext {
        client_address: address
            .parse()
            .ok()
            .or_else(|| address.parse::<SocketAddr>().ok().map(|it| it.ip())),
        application_name: group.column_text("application_name").to_owned(),
        rows_expected: group.column_text("rows_expected").parse().ok(),
        delegated: delegated.map(Into::into),
        ..RequestContext::at_time(at)
    }
}

/// Runs `writ policy plan`.
pub(super) async fn run(settings: &ClientSettings, arguments: &PlanArgs) -> Result<CommandOutcome> {
    let files = match arguments.request.clone() {
        Some(id) => fetch_proposed_files(settings, id).await?,
        None => files::read(&arguments.paths)?,
    };
    let report =
        replay_traffic((settings, &arguments.lake), &files, DurationMs(arguments.since)).await?;
    report.print(settings.format, arguments.format);
    Ok(if report.widens_access() || report.replayed_count() == 0 {
        CommandOutcome::No
    } else {
        CommandOutcome::Done
    })
}

/// Returns the files that an approval request proposes.
async fn fetch_proposed_files(settings: &ClientSettings, id: String) -> Result<Vec<PolicyFile>> {
    let missing = Failure::other(format!("{id} does not propose a policy"));
    let approval = client::connect(settings)
        .await?
        .show_approval(v1::ShowApprovalRequest { id })
        .await?
        .into_inner();
    let set = approval.config_change().and_then(|it| it.policies.clone()).ok_or(missing)?;
    Ok(set.files.into_iter().map(Into::into).collect())
}

/// Returns the plan for an approval request, or the reason why there is none. A lake that is down must not
/// block a change of policy.
pub(crate) async fn plan_text_for_approver(
    lake: (&ClientSettings, &LakeAddress),
    files: &[PolicyFile],
) -> String {
    print_note("replaying recent statements for the approver");
    let mut text = match replay_traffic(lake, files, APPROVAL_REPLAY_PERIOD).await {
        Ok(report) => report.render_paragraphs(PlanFormat::List).join("\n\n"),
        Err(failure) => format!("The effect is unknown, because there is no plan: {failure}"),
    };
    text.truncate(text.floor_char_boundary(SHOWN_TEXT_BYTES_MAX));
    text
}

async fn replay_traffic(
    (settings, lake): (&ClientSettings, &LakeAddress),
    files: &[PolicyFile],
    period: DurationMs,
) -> Result<PlanReport> {
    let (proposed, mut admin) = (files::compile(files)?, client::connect(settings).await?);
    let unknown = names::find_unknown_names_online(settings, &mut admin, files, &[]).await?;
    let history = PolicyHistory::load(&mut admin).await?;
    // An edge can lag behind, so the version before the one in force at the start counts too.
    let first = history
        .versions
        .partition_point(|it| it.applied_at <= traffic::period_start(period).0)
        .saturating_sub(2);
    let past = || history.versions.iter().map(|it| &it.files).enumerate().skip(first);
    let all: Vec<PolicyFile> = past()
        .flat_map(|(_, files)| files.clone())
        .chain(with_default_pack(files))
        .chain(writ_policy::default_pack())
        .collect();
    let keys = CONTEXT_ATTRIBUTE_COLUMNS
        .into_iter()
        .filter(|(attributes, _)| strings_in_rules_with_attributes(&all, attributes).is_some());
    let keys: Vec<&str> = keys.map(|(_, column)| column).collect();
    let traffic = RecordedTraffic::load((settings, lake), period, None, &keys).await?;
    if traffic.groups.is_empty() {
        return Err(Failure::other(format!(
            "no statement was recorded in the last {}; use a longer --since",
            period.describe()
        )));
    }
    let versions: BTreeMap<usize, Policies> =
        past().filter_map(|(number, files)| Some((number, files::compile(files).ok()?))).collect();
    let current = versions
        .get(&history.current_version())
        .ok_or_else(|| Failure::other("the policy in force does not compile; upgrade writ"))?;
    let mut report = PlanReport::new(
        period,
        (current, &proposed),
        policy_digest(&history.versions[history.current_version()].files),
    );
    report.warnings =
        unknown.into_iter().chain(proposed.warnings().iter().map(ToString::to_string)).collect();
    let mut replayer = TrafficReplayer {
        history: &history,
        versions: &versions,
        current,
        proposed: &proposed,
        databases: installation::fetch_databases(&mut admin).await?,
        unrecorded: UnrecordedInputs::new(&all),
        results: HashMap::new(),
    };
    for (done, group) in traffic.groups.iter().enumerate() {
        if done % 5_000 == 4_999 {
            print_note(&format!(
                "replayed {} of {} distinct cases",
                done + 1,
                traffic.groups.len()
            ));
        }
        report.add(group, replayer.replay_statement_group(&traffic, group));
    }
    Ok(report)
}
