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
    /// Adds a row for the statement of an intent record, and a row for each column that it uses.
    pub(super) fn add_intent(
        &mut self,
        names: &mut StringInterner,
        position: RecordPosition,
        intent: &Intent,
    ) {
        let RecordPosition { at, index, source, seq } = position;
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
            record: RecordOrigin { source, seq },
            // The statement's outcome record fills in these three fields.
            rows: None,
            sqlstate: None,
            ended_at: None,
            // `into_rows` corrects this once the settings of the environments are known.
            protected: true,
        };

        for relation in &profile.reads {
            self.add_access_rows(names, &row, relation, "read");
        }
        for relation in &profile.writes {
            self.add_access_rows(names, &row, relation, "write");
        }

        // Remember the row's position until the outcome arrives.
        self.open.insert(row.statement_id.clone(), self.rows.len());
        self.rows.push(row);
    }

    /// Adds an access row for each column of `relation` that `statement` uses. `operation` is
    /// `read` or `write`.
    fn add_access_rows(
        &mut self,
        names: &mut StringInterner,
        statement: &StatementRow,
        relation: &RelationUse,
        operation: &str,
    ) {
        let relation_row = AccessRow {
            time: statement.time,
            lake_index: statement.lake_index,
            statement_id: statement.statement_id.clone(),
            actor_user: statement.actor_user.clone().unwrap_or_default(),
            environment: statement.environment.clone(),
            database: statement.database.clone(),
            relation_name: names.intern(&relation.relation),
            column_name: names.intern(""),
            operation: names.intern(operation),
            tag: None,
            masked: false,
            effect: statement.effect.clone(),
        };

        // A statement that uses no column, such as a count of rows, still accesses the relation.
        if relation.columns.is_empty() {
            self.access.push(relation_row);
            return;
        }

        for column in &relation.columns {
            self.access.push(AccessRow {
                column_name: names.intern(&column.name),
                tag: column.tag.as_ref().map(|tag| names.intern(tag.as_str())),
                masked: column.masked,
                ..relation_row.clone()
            });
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
