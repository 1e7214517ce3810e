//! The parts of a session that handle a statement that is held for approval or runs under one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use writ_edge_core::{ApprovalPurpose, ApprovalSubmission, ApprovalUpdate, EndReason, StepContext};
use writ_model::{ApprovalId, BindingDigest, Catalog, Epoch, sqlstate};

use crate::control_plane::approvals::{ApprovalNotifier, ApprovalRequester, GrantToUse};
use crate::database::estimate_rows;
use crate::session::task::SessionTask;

/// Returns the size of the written table at its last `ANALYZE`, if the statement writes only one.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a positive estimate")]
fn table_rows(ask: &ApprovalSubmission, catalog: &Catalog) -> Option<u64> {
    let mut written = ask.touched.iter().filter(|c| c.written).map(|c| (&c.schema, &c.relation));
    let table = written.next().filter(|first| written.all(|other| other == *first))?;
    let rows = catalog.relation(table.0, table.1)?.row_estimate;
    (rows > 0.0).then_some(rows as u64)
}

/// Returns the tables that foreign key actions may change because of the statement's writes.
fn cascades(ask: &ApprovalSubmission, catalog: &Catalog) -> Vec<String> {
    let only_adds = |kind: &&str| !matches!(*kind, "update" | "delete" | "merge");
    if ask.kinds.iter().all(only_adds) {
        return Vec::new();
    }
    // A DELETE writes every column. `None` stands for any column of a table that a cascade reached.
    let written = ask.touched.iter().filter(|it| it.written);
    let written = written
        .filter_map(|it| Some((catalog.relation(&it.schema, &it.relation)?, Some(&it.column))));
    let (mut next, mut found): (Vec<_>, _) = (written.collect(), BTreeSet::new());
    while let Some((table, column)) = next.pop() {
        let children = catalog.children(table.oid).iter();
        next.extend(children.filter_map(|oid| Some((catalog.relation_by_oid(*oid)?, column))));
        let number = column.and_then(|name| table.column(name)).map(|it| it.number);
        for key in catalog.keys(table.oid).filter(|key| key.acts && key.referenced == table.oid) {
            if number.is_none_or(|number| key.referenced_columns.contains(&number))
                && let Some(other) = catalog.relation_by_oid(key.relation)
                && found.insert(format!("{}.{}", other.schema, other.name))
            {
                next.push((other, None));
            }
        }
    }
    found.into_iter().collect()
}

impl SessionTask {
    fn news_of(&self, number: u64) -> ApprovalNotifier {
        ApprovalNotifier { number, events: self.events.clone() }
    }

    pub(crate) fn request_approval(&mut self, mut ask: ApprovalSubmission) {
        ask.objects.extend(cascades(&ask, self.session.gate_mut().catalog()));
        let requester = ApprovalRequester {
            profile: self.session.profile().clone(),
            database_owner: self.served.database().owner.clone(),
            table_rows: table_rows(&ask, self.session.gate_mut().catalog()),
        };
        let served = Arc::clone(&self.served);
        let role = self.session.gate_mut().role().map(str::to_owned);
        let is_restricted = self.session.gate_mut().is_restricted();
        let path = ask.binding.search_path.clone();
        let text = String::from_utf8_lossy(&ask.sent).into_owned();
        let bind = ask.binding.bind.clone();
        let runs_now = !matches!(ask.purpose, ApprovalPurpose::Ahead(_));
        let rows = async move {
            if !runs_now {
                return None;
            }
            let tail = (!bind.is_empty()).then_some(bind.as_slice());
            estimate_rows(
                served.session_target(is_restricted)?,
                role.as_deref(),
                &path,
                &text,
                tail,
            )
            .await
        };
        let news = self.news_of(ask.number);
        self.asking = Some(self.shared.approvals.ask(ask, requester, rows, news));
    }

    pub(crate) fn use_grant(
        &self,
        number: u64,
        id: ApprovalId,
        digest: BindingDigest,
        epoch: Epoch,
    ) {
        let key = self.asking.as_ref().map(|asking| asking.key.clone()).unwrap_or_default();
        let using = GrantToUse { id, key, digest, epoch };
        self.shared.approvals.use_grant(using, self.news_of(number));
    }

    pub(crate) fn give_up_approval(&mut self, reason: &'static str) {
        if let Some(asking) = self.asking.take() {
            asking.give_up(reason);
        }
    }

    pub(crate) fn on_approval(&mut self, number: u64, news: ApprovalUpdate) {
        let ended = match &news {
            ApprovalUpdate::Ended(reason) => Some(reason.clone()),
            _ => None,
        };
        // If the session is holding another statement, the update is about that one.
        let runs = !self.session.is_held() && self.session.runs_approved(number);
        if runs && ended.is_some() {
            // C4: a revocation cancels the running statement, and the session ends without waiting
            // for the cancel to complete.
            self.cancel_running();
        }
        let now = (self.shared.clock)();
        let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
        match ended {
            Some(reason) if runs => {
                let text = format!("the approval for the running statement has ended: {reason}");
                let code = sqlstate::ADMIN_SHUTDOWN;
                self.session.end_with(code, &text, EndReason::Revoked, &mut cx);
            }
            _ => self.session.on_approval(number, news, &mut cx),
        }
    }

    /// Updates the metrics for held statements, and stops watching the request of a statement that
    /// has finished.
    pub(crate) fn note_held(&mut self) {
        let metrics = &self.shared.metrics;
        let held = self.session.is_held();
        match (held, self.held) {
            (true, None) => {
                self.held = Some(Instant::now());
                metrics.held.add(1);
            }
            (false, Some(since)) => {
                self.held = None;
                metrics.held.add(-1);
                metrics.approval_wait.observe_since(since);
            }
            (true, Some(_)) | (false, None) => {}
        }
        let over = |number| !held && !self.session.runs_approved(number);
        if self.asking.as_ref().is_some_and(|asking| over(asking.number))
            && let Some(asking) = self.asking.take()
        {
            asking.forget();
        }
    }
}
