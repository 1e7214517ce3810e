//! Builds the `statements` and `access` tables.

use std::collections::HashMap;

use writ_audit::{Intent, Outcome, RelationUse, TextValue};

use super::{TimedEvent, json_str_at};
use crate::moment::Moment;
use crate::tables::{AccessRow, RecordOrigin, StatementRow};
use crate::text::{SharedStr, StringInterner};

/// The largest count shown, as in the lake's tables.
pub(super) const COUNT_MAX: u64 = 1 << 50;

/// The position and time of a record.
#[derive(Debug)]
pub(super) struct RecordPosition {
    pub(super) at: Moment,
    pub(super) index: u64,
    pub(super) source: SharedStr,
    pub(super) seq: u64,
}

#[derive(Debug, Default)]
pub(super) struct StatementFold {
    rows: Vec<StatementRow>,
    access: Vec<AccessRow>,
    /// The row index of each unfinished statement, by statement id.
    open: HashMap<SharedStr, usize>,
}

/// Returns the SQL text, or `None` if the record omits it.
pub(super) fn recorded_sql(text: &TextValue) -> Option<SharedStr> {
    match text {
        TextValue::Clear(text) => Some(text.as_str().into()),
        TextValue::Redacted | TextValue::Sealed(_) | TextValue::Digest { .. } => None,
    }
}

fn clamp_to_bigint(value: u64) -> i64 {
    i64::try_from(value.min(COUNT_MAX)).unwrap_or(i64::MAX)
}

impl StatementFold {
    pub(super) fn add_intent(
        &mut self,
        names: &mut StringInterner,
        place: RecordPosition,
        intent: &Intent,
    ) {
        let RecordPosition { at, index, source, seq } = place;
        let session = &intent.session;
        let profile = &intent.profile;

        let row = StatementRow {
            time: at,
            lake_index: index,
            statement_id: intent.statement.as_str().into(),
            actor_user: Some(names.intern(&session.principal.to_string())),
            actor_kind: names.intern(session.principal.kind().as_str()),
            on_behalf_of: names.intern_list(&session.on_behalf_of),
            environment: names.intern(session.environment.as_str()),
            database: names.intern(session.database.as_str()),
            statement_text: recorded_sql(&profile.text),
            statement_kinds: names.intern_list(profile.kinds.iter().map(|kind| kind.as_str())),
            decision: names.intern(profile.decision.as_str()),
            effect: names.intern(intent.effect.as_str()),
            rules: names.intern_list(&profile.rules),
            epoch: clamp_to_bigint(profile.epoch.0),
            approval_id: intent.approval.as_ref().map(|id| id.as_str().into()),
            rows: None,
            sqlstate: None,
            ended_at: None,
            record: RecordOrigin { source, seq },
            protected: true,
        };

        for (relations, operation) in [(&profile.reads, "read"), (&profile.writes, "write")] {
            for relation in relations {
                self.add_access_rows(names, &row, relation, operation);
            }
        }

        self.open.insert(row.statement_id.clone(), self.rows.len());
        self.rows.push(row);
    }

    fn add_access_rows(
        &mut self,
        names: &mut StringInterner,
        row: &StatementRow,
        relation: &RelationUse,
        operation: &str,
    ) {
        let mut used = |column: &str, tag: Option<String>, masked: bool| {
            self.access.push(AccessRow {
                time: row.time,
                lake_index: row.lake_index,
                statement_id: row.statement_id.clone(),
                actor_user: row.actor_user.clone().unwrap_or_default(),
                environment: row.environment.clone(),
                database: row.database.clone(),
                relation_name: names.intern(&relation.relation),
                column_name: names.intern(column),
                operation: names.intern(operation),
                tag: tag.map(|tag| names.intern(&tag)),
                masked,
                effect: row.effect.clone(),
            });
        };

        if relation.columns.is_empty() {
            used("", None, false);
        }
        for column in &relation.columns {
            used(&column.name, column.tag.as_ref().map(ToString::to_string), column.masked);
        }
    }

    pub(super) fn apply_outcome(&mut self, at: Moment, outcome: &Outcome) {
        let row = self.open.remove(outcome.statement.as_str());
        if let Some(row) = row.and_then(|row| self.rows.get_mut(row)) {
            row.rows = Some(clamp_to_bigint(outcome.rows));
            row.sqlstate = outcome.sqlstate.as_deref().map(SharedStr::from);
            row.ended_at = Some(at);
        }
    }

    /// Returns both tables. `events` are in the order of time. An environment counts as
    /// protected unless one of them says otherwise.
    pub(super) fn into_rows(
        mut self,
        events: &[TimedEvent],
    ) -> (Vec<StatementRow>, Vec<AccessRow>) {
        let mut settings: HashMap<String, Vec<(Moment, bool)>> = HashMap::new();
        for event in events.iter().filter(|event| event.body.kind == "environment_set") {
            let payload = event.payload();
            let name = json_str_at(&payload, "/environment/name");
            let setting = payload.pointer("/environment/protected").and_then(|it| it.as_bool());
            settings.entry(name.to_owned()).or_default().push((event.at, setting.unwrap_or(true)));
        }
        for row in &mut self.rows {
            let mut all = settings.get(&*row.environment).into_iter().flatten();
            row.protected = all.rfind(|(at, _)| *at <= row.time).is_none_or(|(_, it)| *it);
        }
        (self.rows, self.access)
    }
}
