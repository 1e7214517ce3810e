//! Sessions, and when each principal had its last one.

use std::collections::{BTreeMap, HashMap};

use writ_audit::SessionOpened;
use writ_model::SessionId;

use crate::leavers::Gone;
use crate::moment::Moment;
use crate::tables::Session;
use crate::text::{Names, Text};

#[derive(Debug)]
pub(super) struct Sessions<'s> {
    rows: Vec<Session>,
    open: HashMap<Text, usize>,
    /// The last session of each day, by principal.
    used: HashMap<Text, BTreeMap<Moment, Moment>>,
    gone: Gone<'s>,
    /// When leavers connected.
    of_leavers: HashMap<Text, Vec<Moment>>,
}

impl<'s> Sessions<'s> {
    pub(super) fn new(gone: Gone<'s>) -> Self {
        let (open, used, of_leavers) = Default::default();
        Self { rows: Vec::new(), open, used, gone, of_leavers }
    }

    pub(super) fn opened(
        &mut self,
        names: &mut Names,
        (at, index): (Moment, u64),
        opened: &SessionOpened,
        in_period: bool,
    ) {
        let session = &opened.session;
        let actor_user = names.get(&session.principal.to_string());
        let used = self.used.entry(actor_user.clone()).or_default();
        // By its own day: the records of an edge that was away come after later ones.
        let last = used.entry(at.day()).or_insert(at);
        *last = at.max(*last);
        if self.gone.find(&actor_user).is_some() {
            self.of_leavers.entry(actor_user.clone()).or_default().push(at);
        }
        if !in_period {
            return;
        }
        let row = Session {
            time: at,
            lake_index: index,
            session_id: session.session.as_str().into(),
            actor_user,
            environment: names.get(session.environment.as_str()),
            database: names.get(session.database.as_str()),
            authentication: names.get(&opened.authentication),
            tls: Some(opened.tls),
            ended_at: None,
        };
        self.open.insert(row.session_id.clone(), self.rows.len());
        self.rows.push(row);
    }

    pub(super) fn closed(&mut self, at: Moment, session: &SessionId) {
        let row = self.open.remove(session.as_str());
        if let Some(row) = row.and_then(|row| self.rows.get_mut(row)) {
            row.ended_at = Some(at);
        }
    }

    /// When this principal had its last session before the end of a day, as far as the pack goes back.
    pub(super) fn last(&self, principal: &str, end: Moment) -> Option<Moment> {
        self.used.get(principal)?.values().rfind(|at| **at < end).copied()
    }

    pub(super) fn gone(&self) -> &Gone<'s> {
        &self.gone
    }

    /// How many sessions a leaver had from one moment to another.
    pub(super) fn between(&self, leaver: &str, from: Moment, to: Moment) -> usize {
        let sessions = self.of_leavers.get(leaver).into_iter().flatten();
        sessions.filter(|at| **at >= from && **at < to).count()
    }

    pub(super) fn take_rows(&mut self) -> Vec<Session> {
        std::mem::take(&mut self.rows)
    }
}
