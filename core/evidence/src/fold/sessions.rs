//! Builds the `sessions` table and tracks each account's last use.

use std::collections::{BTreeMap, HashMap};

use writ_audit::SessionOpened;
use writ_model::SessionId;

use crate::leavers::LeaverIndex;
use crate::moment::Moment;
use crate::tables::{SessionClient, SessionRow};
use crate::text::{SharedStr, StringInterner};

#[derive(Debug)]
pub(super) struct SessionFold<'s> {
    rows: Vec<SessionRow>,
    open: HashMap<SharedStr, usize>,
    /// Each principal's last use on each day.
    last_use_by_day: HashMap<SharedStr, BTreeMap<Moment, Moment>>,
    leavers: LeaverIndex<'s>,
    /// The session start times of terminated users.
    leaver_sessions: HashMap<SharedStr, Vec<Moment>>,
}

impl<'s> SessionFold<'s> {
    pub(super) fn new(leavers: LeaverIndex<'s>) -> Self {
        Self {
            rows: Vec::new(),
            open: Default::default(),
            last_use_by_day: Default::default(),
            leavers,
            leaver_sessions: Default::default(),
        }
    }

    /// Records the start of a session. `index` is the position of its record in the lake. Only a
    /// session that starts in the period gets a row.
    pub(super) fn on_session_opened(
        &mut self,
        names: &mut StringInterner,
        at: Moment,
        index: u64,
        opened: &SessionOpened,
        in_period: bool,
    ) {
        let session = &opened.session;
        let actor_user = names.intern(&session.principal.to_string());

        // The tests of dormant accounts and of terminated users also need earlier sessions.
        self.record_use(actor_user.clone(), at);
        let is_leaver = self.leavers.find(&actor_user).is_some();
        if is_leaver {
            self.leaver_sessions.entry(actor_user.clone()).or_default().push(at);
        }

        if !in_period {
            return;
        }

        let row = SessionRow {
            time: at,
            lake_index: index,
            session_id: session.session.as_str().into(),
            actor_user,
            environment: names.intern(session.environment.as_str()),
            database: names.intern(session.database.as_str()),
            authentication: names.intern(&opened.authentication),
            tls: Some(opened.tls),
            ended_at: None,
            controls: opened.controls.as_ref().map(Into::into).unwrap_or_default(),
            client: SessionClient {
                client_address: session.client_address.as_str().into(),
                application_name: names.intern(&session.application_name),
            },
        };

        // Remember the row's position, so that the end of the session can be filled in later.
        self.open.insert(row.session_id.clone(), self.rows.len());
        self.rows.push(row);
    }

    pub(super) fn record_use(&mut self, principal: SharedStr, at: Moment) {
        // Key by the day of the use: an edge that was offline delivers its records late.
        let last = self
            .last_use_by_day
            .entry(principal)
            .or_default()
            .entry(at.start_of_day())
            .or_insert(at);
        *last = at.max(*last);
    }

    pub(super) fn on_session_closed(&mut self, at: Moment, session: &SessionId) {
        let row = self.open.remove(session.as_str());
        if let Some(row) = row.and_then(|row| self.rows.get_mut(row)) {
            row.ended_at = Some(at);
            row.controls.record_time_limit_overrun(at.micros_since(row.time) / 1_000_000);
        }
    }

    /// Returns the principal's last known use before `end`.
    pub(super) fn last_use_before(&self, principal: &str, end: Moment) -> Option<Moment> {
        self.last_use_by_day.get(principal)?.values().rfind(|at| **at < end).copied()
    }

    pub(super) fn leavers(&self) -> &LeaverIndex<'s> {
        &self.leavers
    }

    /// Counts a terminated user's sessions in an interval.
    pub(super) fn count_leaver_sessions(&self, leaver: &str, from: Moment, to: Moment) -> usize {
        let sessions = self.leaver_sessions.get(leaver).into_iter().flatten();
        sessions.filter(|at| **at >= from && **at < to).count()
    }

    pub(super) fn take_rows(&mut self) -> Vec<SessionRow> {
        std::mem::take(&mut self.rows)
    }
}
