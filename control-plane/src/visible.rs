//! What each caller sees of the databases: those that it may connect to, and where they are only for administrators.

use std::sync::Arc;

use parking_lot::Mutex;
use writ_control_core::table::Shared;
use writ_control_core::{Event, EventEnvelope, GROUP_ADMINS, State};
use writ_model::config::{Database, PolicyFile};
use writ_model::{Actor, Timestamp, Usage, Verdict};
use writ_policy::{Policies, RequestContext, Subject};
use writ_proto::places;
use writ_proto::v1;

/// The policy set as it was compiled last.
#[derive(Default)]
pub(crate) struct Visible {
    compiled: Mutex<Option<(Shared<Vec<PolicyFile>>, Arc<Policies>)>>,
}

impl Visible {
    /// The databases that `actor` may know of.
    pub(crate) fn databases(
        &self,
        state: &State,
        actor: &Actor,
        now: Timestamp,
    ) -> Vec<v1::Database> {
        let all = state.databases.values();
        if state.is_member(&actor.principal.id, &[GROUP_ADMINS]) {
            return all.map(Into::into).collect();
        }
        // C5: what cannot be asked is a no.
        let Some(policies) = self.policies(state) else { return Vec::new() };
        let context = RequestContext {
            now,
            client_address: None,
            application_name: String::new(),
            usage: Usage::default(),
            rows_expected: None,
            rows_undone: None,
        };
        let may_connect = |database: &&Database| {
            let subject = Subject { actor, database, epoch: state.epoch };
            matches!(policies.connect(&subject, &context).verdict, Verdict::Allow)
        };
        all.filter(may_connect).map(without_place).collect()
    }

    fn policies(&self, state: &State) -> Option<Arc<Policies>> {
        let mut compiled = self.compiled.lock();
        if let Some((files, policies)) = &*compiled
            && *files == state.policies
        {
            return Some(Arc::clone(policies));
        }
        let policies = Policies::compile(&writ_policy::with_default_pack(&state.policies));
        let policies = Arc::new(policies.ok()?);
        *compiled = Some((state.policies.clone(), Arc::clone(&policies)));
        Some(policies)
    }
}

/// An event as who does not administer reads it: as it was stored, without where databases and their credentials are.
pub(crate) fn payload(envelope: &EventEnvelope) -> String {
    let stored = envelope.payload_json();
    match envelope.event {
        Event::DatabaseSet { .. } => places::without_place(stored),
        _ => stored.to_owned(),
    }
}

/// What its users need to know of a database; what is left out is said to be unknown, not to be something else. Each field is
/// named, so that a new one is thought about.
fn without_place(database: &Database) -> v1::Database {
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
        shared_connections,
        target_session_attrs,
        label: _,
        client_certificate: _,
        roles: _,
        restricted: _,
    } = database.into();
    v1::Database {
        name,
        environment,
        owner,
        tags,
        shared_connections,
        target_session_attrs,
        ..v1::Database::default()
    }
}
