//! Reads recorded statements for a replay. The lake groups them, so that each distinct case is read once.

use std::collections::{BTreeMap, BTreeSet};

use tokio_postgres::SimpleQueryRow;
use writ_audit::RecordedFacts;
use writ_decision::replay::traffic::{DecisionInputs, RecordedTraffic, StatementGroup};
use writ_model::{PrincipalId, StatementFacts, Timestamp};
use writ_policy::ColumnSensitivity;

use crate::{LakeError, LakeReader, Result};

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
const FACTS_AGE_MAX_MICROS: i64 = 2 * 24 * 60 * 60 * 1_000_000;

/// The principals whose statements are read.
#[derive(Debug, Clone, Copy)]
pub enum TrafficScope<'a> {
    /// All principals.
    Everyone,
    /// One principal.
    Actor(&'a PrincipalId),
    /// All users and agents, and these services.
    PeopleAnd(&'a [PrincipalId]),
}

impl TrafficScope<'_> {
    fn to_sql(self) -> String {
        let quote = |id: &PrincipalId| format!("'{}'", id.to_string().replace('\'', "''"));
        match self {
            Self::Everyone => "true".to_owned(),
            Self::Actor(id) => format!("actor_user = {}", quote(id)),
            Self::PeopleAnd(services) => {
                let listed: Vec<_> = services.iter().map(quote).chain(["''".to_owned()]).collect();
                format!(
                    "(actor_user NOT LIKE 'service:%' OR actor_user IN ({}))",
                    listed.join(", ")
                )
            }
        }
    }
}

fn since_sql(column: &str, micros: i64) -> String {
    format!("{column} >= to_timestamp(0) + interval '{} microseconds'", micros.max(0))
}

impl LakeReader {
    /// Reads the statements recorded from `since` on, grouped by their policy decision, by its
    /// inputs and by the columns in `more_keys`.
    ///
    /// A statement refers by key to its facts, which are the result of analyzing its SQL and are
    /// stored in a separate table. The result includes the facts of the groups.
    pub async fn read_traffic(
        &self,
        since: Timestamp,
        scope: TrafficScope<'_>,
        more_keys: &[&str],
    ) -> Result<RecordedTraffic> {
        // Dry runs are left out. So are deployments, whose approval replaces policy.
        let keys = [&GROUP_BY_COLUMNS, more_keys].concat();
        let positions: Vec<String> =
            (1..=keys.len()).map(|position| position.to_string()).collect();
        let groups_query = format!(
            "SELECT {}, {AGGREGATES} FROM statements WHERE {} AND effect <> 'dry_run' AND rules NOT LIKE 'deployment.%' AND {} GROUP BY {}",
            keys.join(", "),
            since_sql("time", since.0),
            scope.to_sql(),
            positions.join(", "),
        );
        let group_rows = self.query_rows(&groups_query).await?;
        let groups: Vec<_> = group_rows.into_iter().map(|row| parse_group(&row)).collect();

        // Facts are recorded before the statements that refer to them, so this query starts
        // earlier.
        let facts_since = since.0.saturating_sub(FACTS_AGE_MAX_MICROS);
        let facts_query =
            format!("SELECT facts, content FROM facts WHERE {}", since_sql("last_at", facts_since));

        // Keep only the facts that a group refers to. Facts that cannot be parsed are skipped.
        let wanted_keys: BTreeSet<&str> =
            groups.iter().map(|group| group.inputs.facts.as_str()).collect();
        let mut facts = BTreeMap::new();
        let keep_if_wanted = |row: &SimpleQueryRow| {
            if let Some(key) = row.get("facts")
                && wanted_keys.contains(key)
                && let Some(content) = row.get("content")
                && let Some(parsed) = parse_facts(content)
            {
                facts.insert(key.to_owned(), parsed);
            }
            Ok::<_, LakeError>(())
        };
        self.for_each_row(&facts_query, keep_if_wanted).await?;

        Ok(RecordedTraffic { groups, facts })
    }

    /// Returns each principal's latest query on the lake from `since` on, once for the console and once for other clients.
    pub async fn read_last_queries(&self, since: Timestamp) -> Result<Vec<LastQuery>> {
        let query = format!(
            "SELECT actor_user, on_behalf_of, application_name = '{CONSOLE_APPLICATION_NAME}', max(time) AS last_at \
             FROM questions WHERE {} GROUP BY 1, 2, 3",
            since_sql("time", since.0)
        );

        let mut found = Vec::new();
        for row in self.query_rows(&query).await? {
            let at = crate::columns::parse_timestamp(&row, "last_at")?;
            let is_from_console = row.get(2) == Some("t");
            let chain = [0, 1].into_iter().flat_map(|it| row.get(it)).flat_map(|it| it.split(','));
            for principal in chain.flat_map(|it| it.trim().parse()) {
                found.push(LastQuery { principal, at, is_from_console });
            }
        }
        Ok(found)
    }
}

/// The `application_name` of the console's connections to the lake.
pub const CONSOLE_APPLICATION_NAME: &str = "writ console";

/// A principal's latest query on the lake.
#[derive(Debug, Clone)]
pub struct LastQuery {
    /// The principal that asked, or on whose behalf an agent asked.
    pub principal: PrincipalId,
    /// The time of the query.
    pub at: Timestamp,
    /// True if the console ran it for one of its pages.
    pub is_from_console: bool,
}

/// Parses the row that describes one group of statements. A column that is missing or malformed
/// gets its default value.
fn parse_group(row: &SimpleQueryRow) -> StatementGroup {
    let text = |column: &str| row.try_get(column).ok().flatten().unwrap_or_default().to_owned();
    let time = |column| Timestamp(text(column).parse().unwrap_or_default());

    StatementGroup {
        inputs: DecisionInputs {
            facts: text("facts"),
            environment: text("environment"),
            database: text("database"),
            decision: text("decision"),
            rules: text("rules"),
            rows_expected: text("rows_expected").parse().ok(),
            // The text form of a boolean is `t` or `f`.
            is_delegated: text("delegated").starts_with('t'),
            application_name: text("application_name"),
            client_address: text("client_address"),
            purpose: text("purpose"),
            hour: text("hour"),
        },
        actor: text("actor_user"),
        on_behalf_of: text("on_behalf_of"),
        epoch: text("epoch").parse().unwrap_or_default(),
        count: text("statements").parse().unwrap_or_default(),
        first_at: time("first_at"),
        last_at: time("last_at"),
        examples: ["example", "other_example"].map(text),
    }
}

fn parse_facts(content: &str) -> Option<(StatementFacts, Vec<ColumnSensitivity>)> {
    let recorded: RecordedFacts = serde_json::from_str(content).ok()?;
    let sensitive = recorded
        .tagged_columns()
        .map(|(column, tag)| ColumnSensitivity::new(column, tag.clone()))
        .collect();
    Some((recorded.to_statement_facts()?, sensitive))
}
