//! Tells a principal what it may do in each database, and which temporary access it may request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tonic::Status;
use writ_control_core::approvals::summary::{format_truncated_name_list, principal_label};
use writ_control_core::{ApprovalRequest, ClassifiedColumns, ControlState};
use writ_decision::access_summary::{
    Activity, ColumnView, Permission, UNMASKED_LABEL, column_views, permission_for, tagged_columns,
};
use writ_decision::simulation::{SimulatedDatabase, SimulatedSession, default_agent_delegation};
use writ_model::config::{ColumnClassification, Environment};
use writ_model::database_reference::qualified_name;
use writ_model::flow::ColumnFlow;
use writ_model::{Actor, ApprovalStep, ColumnMasks, ColumnRef, GroupName};
use writ_policy::{Policies, RequestContext};
use writ_proto::v1;

use crate::auth::caller::{Caller, require_member};
use crate::convert::parse_id;
use crate::grpc::admin_handler::AdminHandler;
use crate::operations::APPROVAL_READERS;

/// The most databases in one reply. Each costs several decisions for each of its tables.
const DATABASES_MAX: usize = 24;
/// The most principals for which the effect of a copy is evaluated. Each costs a few decisions.
const EVALUATED_PRINCIPALS_MAX: usize = 1_000;
/// The most readers of a copy that are named.
const LISTED_READERS_MAX: usize = 10;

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
    /// Describes what a principal may do in each database, by evaluating the policies.
    pub(crate) async fn access_overview(
        &self,
        caller: &Caller,
        request: v1::DescribeAccessRequest,
    ) -> Result<v1::DescribeAccessReply, Status> {
        let state = self.leader.state();
        let now = self.leader.now();

        // The default is the caller. Asking about anybody else needs a privileged group.
        let id = match request.principal.as_str() {
            "" => caller.id().clone(),
            name => parse_id("principal", name)?,
        };
        let is_caller = id == *caller.id();
        if !is_caller {
            require_member(&state, caller.id(), &APPROVAL_READERS)?;
        }

        // Simulate a request by that principal. How they logged in is known only for the caller.
        let actor = state
            .resolve_actor_chain(&id)
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        let authentication = if is_caller { caller.authentication_facts() } else { None };
        let context = RequestContext {
            authentication: authentication.cloned().map(Arc::new),
            delegated: default_agent_delegation(&actor).map(Arc::new),
            ..RequestContext::at_time(now)
        };

        // The evaluation covers every database, so it runs on a blocking thread.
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

    /// Says who could read the data of a held copy if its targets get no tag, although they cannot read its sources.
    pub(super) fn describe_exposed_readers(
        &self,
        state: &ControlState,
        request: &ApprovalRequest,
    ) -> Option<String> {
        if request.exposures().is_empty() {
            return None;
        }

        let (key, entry) =
            state.database_in_environment(&request.environment, &request.database)?;
        let is_protected = state.environments.get(&entry.environment)?.protected;
        let database = SimulatedDatabase { entry: entry.clone(), is_protected };
        let columns = columns_of_flows(state.classifications.get(&key)?, request.exposures());
        let policies = self.visibility.compiled_policies(state).ok()?;
        let now = self.leader.now();

        let mut readers = Vec::new();
        for id in state.principals.keys().take(EVALUATED_PRINCIPALS_MAX) {
            let Ok(actor) = state.resolve_actor_chain(id) else { continue };
            let delegated = default_agent_delegation(&actor).map(Arc::new);
            let evaluator = AccessEvaluator {
                policies: Arc::clone(&policies),
                actor: actor.with_groups_at(now),
                context: RequestContext { delegated, ..RequestContext::at_time(now) },
            };
            if evaluator.gains_access_through(request.exposures(), &columns, &database) {
                readers.push(principal_label(id));
            }
        }

        let mut text = match readers.len() {
            0 => "nobody who cannot read the source already".to_owned(),
            _ => format_truncated_name_list(readers, LISTED_READERS_MAX),
        };
        if state.principals.size() > EVALUATED_PRINCIPALS_MAX {
            text.push_str(&format!(", among the first {EVALUATED_PRINCIPALS_MAX} principals"));
        }
        Some(text)
    }
}

/// Returns the classifications of the sources and the targets of `flows`, sorted by column.
fn columns_of_flows(known: &ClassifiedColumns, flows: &[ColumnFlow]) -> Vec<ColumnClassification> {
    let mut columns = known.with_inherited_tags();
    columns
        .retain(|it| flows.iter().any(|flow| flow.source == it.column || flow.target == it.column));
    columns
}

impl AccessEvaluator {
    fn connect<'a>(
        &'a self,
        actor: &'a Actor,
        database: &'a SimulatedDatabase,
    ) -> Option<SimulatedSession<'a>> {
        SimulatedSession::connect(&self.policies, actor, database, &self.context).ok()
    }

    /// Returns true if the actor can read the target of one of `flows`, but not its source. A column that is missing
    /// from `columns` counts as a readable target, or as a source that cannot be read.
    fn gains_access_through(
        &self,
        flows: &[ColumnFlow],
        columns: &[ColumnClassification],
        database: &SimulatedDatabase,
    ) -> bool {
        let Some(session) = self.connect(&self.actor, database) else { return false };
        let Ok(views) = column_views(&session, columns) else { return false };

        let is_readable = |column: &ColumnRef| {
            let view = views.iter().find(|view| view.found.column == *column)?;
            Some(view.sees == UNMASKED_LABEL)
        };
        flows.iter().any(|flow| {
            is_readable(&flow.target) != Some(false) && is_readable(&flow.source) != Some(true)
        })
    }

    /// Describes the actor's access to one page of the databases that match the request's search.
    fn describe(
        &self,
        state: &ControlState,
        request: &v1::DescribeAccessRequest,
    ) -> v1::DescribeAccessReply {
        // Find the matching databases that the actor may connect to.
        let search = request.search.trim().to_lowercase();
        let mut reachable = Vec::new();
        for (key, entry) in state.databases.iter() {
            let name = qualified_name(entry.environment.as_str(), entry.name.as_str());
            if !name.to_lowercase().contains(&search) {
                continue;
            }
            let Some(environment) = state.environments.get(&entry.environment) else { continue };

            let database =
                SimulatedDatabase { entry: entry.clone(), is_protected: environment.protected };
            if self.connect(&self.actor, &database).is_some() {
                reachable.push((key, environment, database));
            }
        }
        reachable.sort_by_key(|(_, environment, database)| {
            (&environment.name, database.entry.name.clone())
        });

        // The count covers all of them, but only the requested page is described in detail.
        let database_count = u32::try_from(reachable.len()).unwrap_or(u32::MAX);
        let page = reachable.into_iter().skip(request.skip as usize).take(DATABASES_MAX);
        let mut databases = Vec::new();
        for (key, environment, database) in page {
            let classifications = state.classifications.get(key);
            let columns = classifications.map(|stored| stored.with_inherited_tags());
            let open = OpenDatabase { database, environment, columns: columns.unwrap_or_default() };
            if let Some(access) = self.describe_database(&open, request.with_columns) {
                databases.push(access);
            }
        }

        v1::DescribeAccessReply { databases, database_count, offers: self.offers(state) }
    }

    /// Describes what the actor may do in one database, by evaluating the policies for a simulated
    /// session. Returns `None` if the actor may not connect. With `with_columns`, the result lists
    /// the columns that are sensitive or not fully readable.
    fn describe_database(
        &self,
        open: &OpenDatabase<'_>,
        with_columns: bool,
    ) -> Option<v1::DatabaseAccess> {
        let OpenDatabase { database, environment, columns } = open;
        let session = self.connect(&self.actor, database)?;

        // A view tells how one column appears to the session, for example masked. If the views
        // cannot be determined, an edge proxy would refuse every statement, so all is denied.
        let views = column_views(&session, columns);
        let are_masks_unknown = views.is_err();
        let views = views.unwrap_or_default();
        let permission = |activity| {
            let granted = permission_for(&session, columns, activity);
            if are_masks_unknown {
                v1::Permission::Denied
            } else {
                Self::permission_to_proto(granted)
            }
        };

        let mut listed_columns = Vec::new();
        for view in &views {
            let is_sensitive = view.found.tag.is_some();
            let is_restricted = view.sees != UNMASKED_LABEL;
            if with_columns && (is_sensitive || is_restricted) {
                listed_columns.push(column_view_to_proto(view));
            }
        }

        Some(v1::DatabaseAccess {
            environment: environment.name.to_string(),
            name: database.entry.name.to_string(),
            engine: database.entry.engine.as_str().to_owned(),
            is_protected: database.is_protected,
            read: permission(Activity::Read).into(),
            export: permission(Activity::Export).into(),
            change_rows: permission(Activity::ChangeRows).into(),
            change_schema: permission(Activity::ChangeSchema).into(),
            masked_tags: count_tags(views.iter().filter(|view| view.is_masked)),
            unmasked_tags: count_tags(views.iter().filter(|view| view.sees == UNMASKED_LABEL)),
            columns: listed_columns,
            console_connect: environment.console.connect,
            console_query: environment.console.query,
        })
    }

    /// Converts a permission. `None` means that it is unknown.
    fn permission_to_proto(permission: Option<Permission>) -> v1::Permission {
        match permission {
            None => v1::Permission::Unspecified,
            Some(Permission::Allowed) => v1::Permission::Allowed,
            Some(Permission::SomeTables) => v1::Permission::SomeTables,
            Some(Permission::NeedsApproval) => v1::Permission::NeedsApproval,
            Some(Permission::Denied) => v1::Permission::Denied,
        }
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

    /// Returns the kinds of sensitive data (the column tags) that joining `group` would reveal to
    /// the actor. A tag counts if some column with it is masked or out of reach without the group,
    /// and readable in the clear with it.
    fn tags_unmasked_by(&self, group: &GroupName, state: &ControlState) -> Vec<String> {
        // Compare two versions of the actor that differ only in this group.
        let mut outsider = self.actor.clone();
        let mut member = self.actor.clone();
        outsider.principal.groups.remove(group);
        member.principal.groups.insert(group.clone());

        let mut tags = BTreeSet::new();
        for (key, entry) in state.databases.iter() {
            let classifications = state
                .classifications
                .get(key)
                .map(|stored| stored.with_inherited_tags())
                .unwrap_or_default();

            // A tag that is already in the result need not be evaluated again.
            let mut columns = tagged_columns(&classifications);
            columns.retain(|tagged| !tags.contains(tagged.tag.as_str()));

            // An unknown environment counts as protected.
            let environment = state.environments.get(&entry.environment);
            let is_protected = environment.is_none_or(|environment| environment.protected);
            let database = SimulatedDatabase { entry: entry.clone(), is_protected };

            // Simulate a connection for each version, and ask the policies which columns are
            // masked. The result is `None` if that version may not connect, or if its masks are
            // unknown.
            let masks_of = |actor| self.connect(actor, &database)?.masks_for_columns(&columns).ok();
            let outsider_masks = masks_of(&outsider);
            let member_masks = masks_of(&member);

            for tagged in &columns {
                if is_column_unmasked(member_masks.as_ref(), &tagged.column)
                    && !is_column_unmasked(outsider_masks.as_ref(), &tagged.column)
                {
                    tags.insert(tagged.tag.to_string());
                }
            }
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

/// Converts what a session sees of one column to its wire form.
fn column_view_to_proto(view: &ColumnView<'_>) -> v1::ColumnAccess {
    v1::ColumnAccess {
        column: view.found.column.to_string(),
        tag: view.found.tag.as_ref().map(ToString::to_string).unwrap_or_default(),
        sees: view.sees.to_owned(),
        reason: view.reason.clone(),
    }
}

/// Returns whether `column` is shown as it is. Without `masks`, it is out of reach.
fn is_column_unmasked(masks: Option<&ColumnMasks>, column: &ColumnRef) -> bool {
    let Some(masks) = masks else { return false };
    let table_masks = masks.masks_of_relation(&column.schema, &column.relation);
    table_masks.is_none_or(|masked| !masked.contains_key(&column.column))
}
