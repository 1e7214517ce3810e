//! Reads recorded statements from the lake. The lake groups them, so that each distinct case is read once.

use std::collections::{BTreeSet, HashMap};

use tokio_postgres::SimpleQueryRow;
use writ_audit::RecordedFacts;
use writ_lake_client::LakeReader;
use writ_model::{DurationMs, PrincipalId, StatementFacts, Timestamp};
use writ_policy::ColumnSensitivity;

use crate::args::LakeAddress;
use crate::commands::audit;
use crate::failure::{Failure, Result};
use crate::output::now_micros;
use crate::settings::ClientSettings;

/// The columns in which the statements of one group agree, besides those that the caller adds.
const GROUP_BY_COLUMNS: [&str; 10] = [
    "facts",
    "actor_user",
    "on_behalf_of",
    "environment",
    "database",
    "decision",
    "rules",
    "epoch",
    "rows_expected",
    "delegation_id IS NOT NULL AS delegated",
];
const AGGREGATES: &str = "count(*) AS statements, (extract(epoch FROM min(time)) * 1000000)::bigint AS first_at, \
     (extract(epoch FROM max(time)) * 1000000)::bigint AS last_at, min(statement_text) AS example, max(statement_text) AS other_example";
/// An edge records facts at most a day before a statement that refers to them.
const FACTS_AGE_MAX: DurationMs = DurationMs::from_seconds(2 * 24 * 60 * 60);

/// Statements that differ in nothing that policy reads.
pub(super) struct StatementGroup(SimpleQueryRow);

impl StatementGroup {
    /// Returns a column's value, or an empty string if it is NULL or was not selected.
    pub(super) fn column_text(&self, column: &str) -> &str {
        self.0.try_get(column).ok().flatten().unwrap_or_default()
    }

    pub(super) fn column_number<T: std::str::FromStr + Default>(&self, column: &str) -> T {
        self.column_text(column).parse().unwrap_or_default()
    }

    /// Returns the items of a column that holds a comma-separated list.
    pub(super) fn column_list(&self, column: &str) -> impl Iterator<Item = &str> {
        self.column_text(column).split(',').map(str::trim).filter(|it| !it.is_empty())
    }
}

/// The recorded statements of a period.
pub(super) struct RecordedTraffic {
    pub(super) groups: Vec<StatementGroup>,
    facts: HashMap<String, (StatementFacts, Vec<ColumnSensitivity>)>,
}

/// Returns the start of a period of `length` that ends now.
pub(super) fn period_start(length: DurationMs) -> Timestamp {
    let micros = i64::try_from(length.0.saturating_mul(1_000)).unwrap_or(i64::MAX);
    Timestamp(now_micros().saturating_sub(micros).max(0))
}

fn period_filter_sql(column: &str, length: DurationMs) -> String {
    format!("{column} >= to_timestamp(0) + interval '{} microseconds'", period_start(length).0)
}

impl RecordedTraffic {
    /// Reads the statements of the last `period`, of everyone or of `actor`. `more_keys` are further columns to group by.
    pub(super) async fn load(
        (settings, lake): (&ClientSettings, &LakeAddress),
        period: DurationMs,
        actor: Option<&PrincipalId>,
        more_keys: &[&str],
    ) -> Result<Self> {
        let client = audit::connect(settings, lake).await;
        let client = client
            .map_err(|error| Failure::other(format!("could not read the audit lake: {error}")))?;
        if let Some(scope) = audit::query_read_restriction(&client).await {
            return Err(Failure::other(format!(
                "you can read only the records {scope}; ask a member of admins or auditors"
            )));
        }
        let (lake, keys) = (LakeReader::new(client), [&GROUP_BY_COLUMNS, more_keys].concat());
        let positions: Vec<String> = (1..=keys.len()).map(|it| it.to_string()).collect();
        let of_actor = actor
            .map(|id| format!(" AND actor_user = '{}'", id.to_string().replace('\'', "''")))
            .unwrap_or_default();
        let query = format!(
            "SELECT {}, {AGGREGATES} FROM statements WHERE {} AND effect <> 'dry_run' AND rules NOT LIKE 'deployment.%'{of_actor} GROUP BY {}",
            keys.join(", "),
            period_filter_sql("time", period),
            positions.join(", "),
        );
        let groups: Vec<StatementGroup> =
            lake.query_rows(&query).await?.into_iter().map(StatementGroup).collect();
        let wanted: BTreeSet<&str> = groups.iter().map(|it| it.column_text("facts")).collect();
        let query = format!(
            "SELECT facts, content FROM facts WHERE {}",
            period_filter_sql("last_at", DurationMs(period.0.saturating_add(FACTS_AGE_MAX.0)))
        );
        let mut facts = HashMap::new();
        lake.for_each_row(&query, |row| {
            let key = row.get(0).filter(|key| wanted.contains(key));
            facts.extend(
                key.and_then(|key| Some((key.to_owned(), parse_recorded_facts(row.get(1)?)?))),
            );
            Ok::<_, Failure>(())
        })
        .await?;
        Ok(Self { groups, facts })
    }

    /// Returns the facts of a group's statements, and the sensitive columns that they use.
    pub(super) fn facts_for_group(
        &self,
        group: &StatementGroup,
    ) -> Option<&(StatementFacts, Vec<ColumnSensitivity>)> {
        self.facts.get(group.column_text("facts"))
    }
}

fn parse_recorded_facts(content: &str) -> Option<(StatementFacts, Vec<ColumnSensitivity>)> {
    let recorded: RecordedFacts = serde_json::from_str(content).ok()?;
    let sensitive = recorded
        .tagged_columns()
        .map(|(column, tag)| ColumnSensitivity { column, tag: tag.clone() })
        .collect();
    Some((recorded.to_statement_facts()?, sensitive))
}
