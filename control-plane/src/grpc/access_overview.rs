//! Tells a principal what it may do in each database, and which temporary access it may request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tonic::Status;
use writ_control_core::{ApprovalRequest, ControlState};
use writ_decision::access_summary::{
    Activity, ColumnView, Permission, UNMASKED_LABEL, column_views, permission_for, tagged_columns,
};
use writ_decision::simulation::{SimulatedDatabase, SimulatedSession, default_agent_delegation};
use writ_model::config::{ColumnClassification, Environment};
use writ_model::database_reference::qualified_name;
use writ_model::{Actor, ApprovalStep, ColumnMasks, ColumnRef, GroupName};
use writ_policy::{Policies, RequestContext};
use writ_proto::v1;

use crate::auth::caller::{Caller, require_member};
use crate::convert::parse_id;
use crate::grpc::admin_handler::AdminHandler;
use crate::operations::APPROVAL_READERS;

/// The most databases in one reply. Each costs several decisions for each of its tables.
const DATABASES_MAX: usize = 24;

/// A database that the principal may connect to.
struct OpenDatabase<'s> {
    database: SimulatedDatabase,
    environment: &'s Environment,
    columns: Vec<ColumnClassification>,
}

/// The inputs of all decisions for one principal.
struct AccessEvaluator {
    policies: Arc<Policies>,
    actor: Actor,
    context: RequestContext,
}

impl AdminHandler {
    /// Evaluates policy for the caller or, for a caller who may read the configuration, for another principal.
    pub(crate) async fn access_overview(
        &self,
        caller: &Caller,
        request: v1::DescribeAccessRequest,
    ) -> Result<v1::DescribeAccessReply, Status> {
        let state = self.leader.state();
        let now = self.leader.now();

        let id = match request.principal.as_str() {
            "" => caller.id().clone(),
            name => parse_id("principal", name)?,
        };
        let is_own = id == *caller.id();
        if !is_own {
            require_member(&state, caller.id(), &APPROVAL_READERS)?;
        }

        let actor = state
            .resolve_actor_chain(&id)
            .map_err(|it| Status::failed_precondition(it.to_string()))?;
        let authentication = if is_own { caller.authentication_facts() } else { None };
        let context = RequestContext {
            authentication: authentication.cloned().map(Arc::new),
            delegated: default_agent_delegation(&actor).map(Arc::new),
            ..RequestContext::at_time(now)
        };

        let policies = self.visibility.compiled_policies(&state)?;
        let evaluator = AccessEvaluator { policies, actor: actor.with_groups_at(now), context };
        let reply = tokio::task::spawn_blocking(move || evaluator.describe(&state, &request)).await;
        reply.map_err(|error| Status::internal(error.to_string()))
    }

    /// Returns the tags that a request for temporary access would unmask, in any database.
    pub(super) fn tags_unmasked_by_request(
        &self,
        state: &ControlState,
        request: &ApprovalRequest,
    ) -> Option<Vec<String>> {
        if request.is_for_observe_mode() {
            return None;
        }

        let access = request.access()?;
        let evaluator = AccessEvaluator {
            policies: self.visibility.compiled_policies(state).ok()?,
            actor: state.resolve_actor_chain(&request.principal).ok()?,
            context: RequestContext::at_time(self.leader.now()),
        };
        Some(evaluator.tags_unmasked_by(&access.group, state))
    }
}

impl AccessEvaluator {
    fn connect<'a>(
        &'a self,
        actor: &'a Actor,
        database: &'a SimulatedDatabase,
    ) -> Option<SimulatedSession<'a>> {
        SimulatedSession::connect(&self.policies, actor, database, &self.context).ok()
    }

    fn describe(
        &self,
        state: &ControlState,
        request: &v1::DescribeAccessRequest,
    ) -> v1::DescribeAccessReply {
        let search = request.search.trim().to_lowercase();
        let mut found: Vec<_> = state
            .databases
            .iter()
            .filter(|(_, it)| {
                qualified_name(it.environment.as_str(), it.name.as_str())
                    .to_lowercase()
                    .contains(&search)
            })
            .filter_map(|(key, it)| {
                let environment = state.environments.get(&it.environment)?;
                let database =
                    SimulatedDatabase { entry: it.clone(), is_protected: environment.protected };
                self.connect(&self.actor, &database)?;
                Some((key, environment, database))
            })
            .collect();
        found.sort_by_key(|(_, environment, it)| (&environment.name, it.entry.name.clone()));

        let database_count = u32::try_from(found.len()).unwrap_or(u32::MAX);
        let page = found.into_iter().skip(request.skip as usize).take(DATABASES_MAX);
        let page: Vec<OpenDatabase<'_>> = page
            .map(|(key, environment, database)| {
                let columns =
                    state.classifications.get(key).map(|it| it.effective_classifications());
                OpenDatabase { database, environment, columns: columns.unwrap_or_default() }
            })
            .collect();

        v1::DescribeAccessReply {
            databases: page
                .iter()
                .filter_map(|it| self.describe_database(it, request.with_columns))
                .collect(),
            database_count,
            offers: self.offers(state),
        }
    }

    fn describe_database(
        &self,
        open: &OpenDatabase<'_>,
        with_columns: bool,
    ) -> Option<v1::DatabaseAccess> {
        let OpenDatabase { database, environment, columns } = open;
        let session = self.connect(&self.actor, database)?;

        // An edge refuses every statement of a session whose masks cannot be determined.
        let views = column_views(&session, columns);
        let permission = |activity| match permission_for(&session, columns, activity) {
            _ if views.is_err() => v1::Permission::Denied,
            None => v1::Permission::Unspecified,
            Some(Permission::Allowed) => v1::Permission::Allowed,
            Some(Permission::SomeTables) => v1::Permission::SomeTables,
            Some(Permission::NeedsApproval) => v1::Permission::NeedsApproval,
            Some(Permission::Denied) => v1::Permission::Denied,
        };

        let views = || views.iter().flatten();
        let is_listed = |it: &&ColumnView<'_>| {
            with_columns && (it.found.tag.is_some() || it.sees != UNMASKED_LABEL)
        };
        let column = |it: &ColumnView<'_>| v1::ColumnAccess {
            column: it.found.column.to_string(),
            tag: it.found.tag.as_ref().map(ToString::to_string).unwrap_or_default(),
            sees: it.sees.to_owned(),
            reason: it.reason.clone(),
        };

        Some(v1::DatabaseAccess {
            environment: environment.name.to_string(),
            name: database.entry.name.to_string(),
            engine: database.entry.engine.as_str().to_owned(),
            is_protected: database.is_protected,
            read: permission(Activity::Read).into(),
            export: permission(Activity::Export).into(),
            change_rows: permission(Activity::ChangeRows).into(),
            change_schema: permission(Activity::ChangeSchema).into(),
            masked_tags: count_tags(views().filter(|it| it.is_masked)),
            unmasked_tags: count_tags(views().filter(|it| it.sees == UNMASKED_LABEL)),
            columns: views().filter(is_listed).map(column).collect(),
            console_connect: environment.console.connect,
            console_query: environment.console.query,
        })
    }

    fn offers(&self, state: &ControlState) -> Vec<v1::AccessOffer> {
        // A request is decided on the permanent groups.
        let Some(user) = state.principals.get(&self.actor.principal.id) else { return Vec::new() };
        let methods: Vec<String> =
            self.context.authentication.iter().flat_map(|it| it.amr.iter().cloned()).collect();
        let offers =
            self.policies.access_offers(user, state.groups.iter(), self.context.now, &methods);
        let offers = offers.into_iter().filter(|(access, _)| !user.groups.contains(&access.group));
        offers
            .map(|(access, terms)| v1::AccessOffer {
                unmasks: self.tags_unmasked_by(&access.group, state),
                group: access.group.to_string(),
                emergency: access.emergency,
                duration_max_ms: access.duration.0,
                approvers: ApprovalStep::describe_all(&terms.steps()),
                ticket_patterns: terms.ticket_patterns,
            })
            .collect()
    }

    /// Returns the tags of the columns that are masked or out of reach without `group`, and unmasked with it.
    fn tags_unmasked_by(&self, group: &GroupName, state: &ControlState) -> Vec<String> {
        let mut outsider = self.actor.clone();
        let mut member = self.actor.clone();
        outsider.principal.groups.remove(group);
        member.principal.groups.insert(group.clone());

        let mut tags = BTreeSet::new();
        for (key, entry) in state.databases.iter() {
            let known = state
                .classifications
                .get(key)
                .map(|it| it.effective_classifications())
                .unwrap_or_default();
            let mut columns = tagged_columns(&known);
            columns.retain(|it| !tags.contains(it.tag.as_str()));

            let is_protected =
                state.environments.get(&entry.environment).is_none_or(|it| it.protected);
            let database = SimulatedDatabase { entry: entry.clone(), is_protected };
            let masks = |actor| self.connect(actor, &database)?.masks_for_columns(&columns).ok();
            let is_unmasked = |masks: &Option<ColumnMasks>, it: &ColumnRef| {
                let of_table =
                    masks.as_ref().map(|masks| masks.masks_of_relation(&it.schema, &it.relation));
                of_table.is_some_and(|masked| {
                    masked.is_none_or(|masked| !masked.contains_key(&it.column))
                })
            };

            let before = masks(&outsider);
            let after = masks(&member);
            let lifted = columns
                .iter()
                .filter(|it| is_unmasked(&after, &it.column) && !is_unmasked(&before, &it.column));
            tags.extend(lifted.map(|it| it.tag.to_string()));
        }

        tags.into_iter().collect()
    }
}

fn count_tags<'a>(views: impl Iterator<Item = &'a ColumnView<'a>>) -> BTreeMap<String, u32> {
    let mut counts = BTreeMap::new();
    for tag in views.filter_map(|it| it.found.tag.as_ref()) {
        *counts.entry(tag.to_string()).or_default() += 1;
    }
    counts
}
