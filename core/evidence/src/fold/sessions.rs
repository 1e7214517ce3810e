//! Builds the `sessions` table and tracks each account's last use.

use std::collections::{BTreeMap, HashMap};

use writ_audit::SessionOpened;
use writ_model::SessionId;

use crate::leavers::LeaverIndex;
use crate::moment::Moment;
use crate::tables::SessionRow;
use crate::text::{SharedStr, StringInterner};

#[derive(Debug)]
pub(super) struct SessionFold<'s> {
    rows: Vec<SessionRow>,
    open: HashMap<SharedStr, usize>,
    /// Each principal's last session on each day.
    used: HashMap<SharedStr, BTreeMap<Moment, Moment>>,
    gone: LeaverIndex<'s>,
    /// The session start times of terminated users.
    of_leavers: HashMap<SharedStr, Vec<Moment>>,
}

impl<'s> SessionFold<'s> {
    pub(super) fn new(gone: LeaverIndex<'s>) -> Self {
        let (open, used, of_leavers) = Default::default();
        Self { rows: Vec::new(), open, used, gone, of_leavers }
    }

    pub(super) fn opened(
        &mut self,
        names: &mut StringInterner,
        (at, index): (Moment, u64),
        opened: &SessionOpened,
        in_period: bool,
    ) {
        let session = &opened.session;
        let actor_user = names.get(&session.principal.to_string());
        let used = self.used.entry(actor_user.clone()).or_default();
        // Key by the session's day: an edge that was offline delivers its records late.
        let last = used.entry(at.day()).or_insert(at);
        *last = at.max(*last);
        if self.gone.find(&actor_user).is_some() {
            self.of_leavers.entry(actor_user.clone()).or_default().push(at);
        }
        if !in_period {
            return;
        }
        let row = SessionRow {
            time: at,
            lake_index: index,
            session_id: session.session.as_str().into(),
            actor_user,
            environment: names.get(session.environment.as_str()),
            database: names.get(session.database.as_str()),
            authentication: names.get(&opened.authentication),
            tls: Some(opened.tls),
            ended_at: None,
            controls: Some(opened.controls.as_ref().map(Into::into).unwrap_or_default()),
        };
        self.open.insert(row.session_id.clone(), self.rows.len());
        self.rows.push(row);
    }

    pub(super) fn closed(&mut self, at: Moment, session: &SessionId) {
        let row = self.open.remove(session.as_str());
        if let Some(row) = row.and_then(|row| self.rows.get_mut(row)) {
            row.ended_at = Some(at);
            row.controls.iter_mut().for_each(|it| it.ended_after(at.since(row.time) / 1_000_000));
        }
    }

    /// Returns the principal's last known session before `end`.
    pub(super) fn last(&self, principal: &str, end: Moment) -> Option<Moment> {
        self.used.get(principal)?.values().rfind(|at| **at < end).copied()
    }

    pub(super) fn gone(&self) -> &LeaverIndex<'s> {
        &self.gone
    }

    /// Counts a terminated user's sessions in an interval.
    pub(super) fn between(&self, leaver: &str, from: Moment, to: Moment) -> usize {
        let sessions = self.of_leavers.get(leaver).into_iter().flatten();
        sessions.filter(|at| **at >= from && **at < to).count()
    }

    pub(super) fn take_rows(&mut self) -> Vec<SessionRow> {
        std::mem::take(&mut self.rows)
    }
}
