//! Filters databases for each caller. Callers see the databases that they may connect to. Only
//! administrators see connection details.

use std::sync::Arc;

use parking_lot::Mutex;
use tonic::Status;
use writ_control_core::persistent_map::CopyOnWrite;
use writ_control_core::{ControlState, Event, EventEnvelope, GROUP_ADMINS};
use writ_model::config::{Database, PolicyFile};
use writ_model::{DelegatedContext, SessionChannel, Timestamp, Usage, Verdict};
use writ_policy::{Policies, PolicySubject, RequestContext, RuleSummary};
use writ_proto::{redaction, v1};

use crate::auth::caller::Caller;

/// Policy files and the result of compiling them.
struct CompiledPolicies {
    files: CopyOnWrite<Vec<PolicyFile>>,
    policies: Arc<Policies>,
}

/// Filters databases by policy, and caches the most recently compiled policy set.
#[derive(Default)]
pub(crate) struct DatabaseVisibility {
    compiled: Mutex<Option<CompiledPolicies>>,
}

impl DatabaseVisibility {
    /// Returns the databases that `caller` may see. An administrator sees them in full. Anyone else
    /// sees a redacted form of those that policy lets them connect to.
    pub(crate) fn visible_databases(
        &self,
        state: &ControlState,
        caller: &Caller,
        now: Timestamp,
    ) -> Vec<v1::Database> {
        let actor = &caller.actor().clone().with_groups_at(now);
        let databases = state
            .databases
            .values()
            .filter(|database| caller.can_see_environment(&database.environment));

        // A delegation does not get an administrator's view.
        let is_admin =
            caller.delegation().is_none() && state.is_member(&actor.principal.id, &[GROUP_ADMINS]);
        if is_admin {
            return databases.map(Into::into).collect();
        }

        // C5: fail closed if the policies do not compile.
        let Ok(policies) = self.compiled_policies(state) else { return Vec::new() };

        // Policy is evaluated as if the caller were connecting now with a native client.
        let delegated = caller
            .delegation()
            .map(|delegation| Arc::new(DelegatedContext::new(delegation.clone())));
        let context = RequestContext {
            now,
            client_address: None,
            application_name: String::new(),
            authentication: caller.authentication_facts().cloned().map(Arc::new),
            delegated,
            channel: SessionChannel::Native,
            usage: Usage::default(),
            rows_expected: None,
            rows_undone: None,
        };

        let mut visible = Vec::new();
        for database in databases {
            // A database in an unknown environment counts as protected.
            let environment = state.environments.get(&database.environment);
            let is_protected = environment.is_none_or(|environment| environment.protected);
            let subject = PolicySubject { actor, database, is_protected, epoch: state.epoch };
            if matches!(policies.decide_connect(&subject, &context).verdict, Verdict::Allow) {
                visible.push(redacted_database(database));
            }
        }
        visible
    }

    /// Lists the rules in force.
    pub(crate) fn rules(&self, state: &ControlState) -> Result<v1::ListRulesReply, Status> {
        let wire = |RuleSummary { id, effect, is_recorded, description, text, file }| v1::Rule {
            description,
            text,
            file,
            id: id.to_string(),
            effect: effect.to_owned(),
            is_recorded,
        };
        let files = writ_policy::with_default_pack(&state.policies);
        let rules = self.compiled_policies(state)?.rule_summaries(&files);
        Ok(v1::ListRulesReply { rules: rules.into_iter().map(wire).collect() })
    }

    /// Returns the compiled policy set.
    pub(crate) fn compiled_policies(&self, state: &ControlState) -> Result<Arc<Policies>, Status> {
        let mut compiled = self.compiled.lock();
        if let Some(CompiledPolicies { files, policies }) = &*compiled
            && *files == state.policies
        {
            return Ok(Arc::clone(policies));
        }
        let policies = Policies::compile(&writ_policy::with_default_pack(&state.policies));
        let policies =
            Arc::new(policies.map_err(|_| Status::internal("the policies do not compile"))?);
        *compiled = Some(CompiledPolicies {
            files: state.policies.clone(),
            policies: Arc::clone(&policies),
        });
        Ok(policies)
    }
}

/// Returns an event's payload for a non-administrator: as stored, but without the locations of
/// databases and their credentials.
pub(crate) fn redacted_event_payload(envelope: &EventEnvelope) -> String {
    let stored = envelope.payload_json();
    match envelope.event {
        Event::DatabaseSet { .. } => redaction::redact_connection_details(stored),
        _ => stored.to_owned(),
    }
}

/// Converts a database for a non-administrator. Redacted fields are left unset rather than given
/// false values. Every field is named, so that each new one gets a decision.
pub(crate) fn redacted_database(database: &Database) -> v1::Database {
    let v1::Database {
        name,
        environment,
        owner,
        tags,
        host: _,
        port: _,
        dbname: _,
        username: _,
        credential: _,
        tls: _,
        pool_connections_max,
        target_session_attrs,
        label: _,
        client_certificate: _,
        roles: _,
        no_roles,
        role_prefix: _,
        role_secret: _,
        engine,
    } = database.into();

    v1::Database {
        name,
        environment,
        owner,
        tags,
        pool_connections_max,
        target_session_attrs,
        no_roles,
        engine,
        ..v1::Database::default()
    }
}
