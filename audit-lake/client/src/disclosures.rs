//! The two questions of the disclosure index: who saw these values, and whose data did this principal see?

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use tokio_postgres::SimpleQueryRow;
use writ_audit::questions::quote_literal;
use writ_model::text::pluralize;

use crate::{LakeReader, Result, columns};

/// The longest SQL that is shown for a statement, in characters.
const SQL_CHARS_MAX: usize = 500;

/// The period of a search, and the length of its lists.
#[derive(Debug, Clone)]
pub struct SearchRange {
    /// An SQL condition on the column `time`.
    pub period: String,
    /// The most statements in each list.
    pub limit: usize,
}

/// A statement that disclosed values, or may have.
#[derive(Debug, Clone, Default, Serialize)]
pub struct DisclosingStatement {
    /// The time of its first disclosure, in microseconds since the Unix epoch.
    pub time_micros: i64,
    /// The statement's id.
    pub statement_id: String,
    /// The lake index of its intent, unless retention has removed that.
    pub lake_index: Option<u64>,
    /// The principal that received the values.
    pub principal: String,
    /// The principals that it acted for, comma-separated.
    pub on_behalf_of: String,
    /// The environment.
    pub environment: String,
    /// The database.
    pub database: String,
    /// The columns, as `table.column`. A tag stands for columns that are not known.
    pub columns: Vec<String>,
    /// The number of values that it returned from those columns.
    pub value_count: u64,
    /// The reasons why it may have disclosed all rows of those columns, such as `expression`.
    pub possible: Vec<String>,
    /// The stated reasons: the purpose of a delegation, and the reasons and tickets of requests.
    pub why: Vec<String>,
    /// The groups, temporary access and approval under which it ran.
    pub access: Vec<String>,
    /// The client's application name.
    pub application: String,
    /// The start of its SQL, as recorded.
    pub sql: String,
}

/// The newest statements that match a search.
#[derive(Debug, Clone, Default, Serialize)]
pub struct StatementList {
    /// The number of all that match.
    pub total: u64,
    /// The statements, newest first.
    pub statements: Vec<DisclosingStatement>,
}

/// The answer to "who saw these values?".
#[derive(Debug, Clone, Serialize)]
pub struct DisclosedReport {
    /// The statements that returned one of the values.
    pub certain: StatementList,
    /// The statements that may have returned any row.
    pub possible: StatementList,
    /// The reasons why the answer may be incomplete, one sentence each.
    pub caveats: Vec<String>,
}

/// The values with one tag that a principal received in one environment.
#[derive(Debug, Clone, Serialize)]
pub struct TagExposure {
    /// The environment.
    pub environment: String,
    /// The tag.
    pub tag: String,
    /// The number of different values. For an identifier, that is about the number of people.
    pub distinct_values: u64,
    /// The number of statements that returned values, or may have.
    pub statements: u64,
    /// The number of those that may have returned all rows.
    pub possible_statements: u64,
}

/// The answer to "whose data did this principal see?".
#[derive(Debug, Clone, Serialize)]
pub struct ExposureReport {
    /// The totals.
    pub tags: Vec<TagExposure>,
    /// The statements.
    pub statements: StatementList,
    /// The reasons why the answer may be incomplete, one sentence each.
    pub caveats: Vec<String>,
}

/// Describes a value of the column `possible`.
#[must_use]
pub fn describe_possible(reason: &str) -> &str {
    match reason {
        "expression" => "expression or view",
        "copy" => "COPY",
        "limit" => "result too large",
        "stored" => "copied elsewhere",
        "message" => "error or warning",
        "format" => "document or list",
        "opaque" => "not analyzed",
        "statistics" => "server statistics",
        other => other,
    }
}

/// Returns the sentence that says what the index covers, given its settings.
#[must_use]
pub fn describe_coverage(tags: &[String], services: &[String]) -> String {
    let services = match services {
        [] => "users and agents, but not for services".to_owned(),
        services => format!("users, agents and {}", services.join(", ")),
    };
    match tags {
        [] => "The disclosure index is turned off, so only earlier statements can be found."
            .to_owned(),
        tags => format!("The index covers {} for {services}.", tags.join(", ")),
    }
}

fn text<'r>(row: &'r SimpleQueryRow, column: &str) -> &'r str {
    row.try_get(column).ok().flatten().unwrap_or_default()
}

fn sorted_items(list: &str, separator: char) -> Vec<String> {
    let items: BTreeSet<&str> = list.split(separator).filter(|it| !it.is_empty()).collect();
    items.into_iter().map(str::to_owned).collect()
}

/// Returns the items as an SQL list. NULL keeps it valid if there are none.
fn sql_list<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    let items: BTreeSet<String> = items.into_iter().map(quote_literal).collect();
    if items.is_empty() { "NULL".to_owned() } else { Vec::from_iter(items).join(", ") }
}

impl LakeReader {
    /// Finds the statements that returned a given sensitive value to a client. `digests` holds the
    /// digests of that value for each environment.
    ///
    /// A disclosure is a row that records what a statement returned. It is certain if it lists one
    /// of the digests, and possible if its `possible` column says that its list may be incomplete.
    /// Unless `tags` is empty, possible disclosures are listed only for those tags, and for documents.
    pub async fn find_disclosed(
        &self,
        digests: &BTreeMap<String, Vec<String>>,
        tags: &[String],
        range: &SearchRange,
    ) -> Result<DisclosedReport> {
        // A disclosure is certain if it lists one of the digests of its own environment.
        let mut environment_conditions = Vec::new();
        for (environment, environment_digests) in digests {
            // Each key rotation adds digests, so they share one pattern. They are hexadecimal.
            let pattern = quote_literal(&environment_digests.join("|"));
            let quoted_environment = quote_literal(environment);
            let condition = format!("(environment = {quoted_environment} AND digests ~ {pattern})");
            environment_conditions.push(condition);
        }
        let is_certain = environment_conditions.join(" OR ");

        let has_tag = match tags {
            [] => "true".to_owned(),
            // A document is recorded under one tag, but it can hold any kind of value.
            tags => format!(
                "(possible = 'format' OR tag IN ({}))",
                sql_list(tags.iter().map(String::as_str))
            ),
        };

        // A statement with both kinds of disclosure must be listed only as certain. The search for
        // possible ones therefore selects both kinds, and drops each statement that has a certain
        // one.
        let is_possible_or_certain =
            format!("(possible IS NOT NULL AND {has_tag}) OR {is_certain}");
        let is_never_certain = format!("bool_or({is_certain}) IS NOT TRUE");

        let no_filter = "true";
        let certain = self.list_statements(&is_certain, no_filter, range).await?;
        let possible =
            self.list_statements(&is_possible_or_certain, &is_never_certain, range).await?;
        let caveats = self.find_caveats(no_filter, range).await?;
        Ok(DisclosedReport { certain, possible, caveats })
    }

    /// Sums up the values that a principal, or an agent that acted for it, has received.
    pub async fn find_exposure(
        &self,
        principal: &str,
        range: &SearchRange,
    ) -> Result<ExposureReport> {
        // Select the disclosures of the principal, and those whose comma-separated `on_behalf_of`
        // list names the principal.
        let quoted_principal = quote_literal(principal);
        let list_entry = quote_literal(&format!(",{principal},"));
        let is_theirs = format!(
            "(actor_user = {quoted_principal} OR strpos(',' || on_behalf_of || ',', {list_entry}) > 0)"
        );
        let has_values = format!("{is_theirs} AND (digests IS NOT NULL OR possible IS NOT NULL)");

        let tags = self.count_exposure_by_tag(&has_values, range).await?;
        let no_statement_filter = "true";
        let statements = self.list_statements(&has_values, no_statement_filter, range).await?;
        let caveats = self.find_caveats(&is_theirs, range).await?;
        Ok(ExposureReport { tags, statements, caveats })
    }

    /// Counts the statements and distinct values of the disclosures that match the SQL `condition`,
    /// for each environment and tag.
    async fn count_exposure_by_tag(
        &self,
        condition: &str,
        range: &SearchRange,
    ) -> Result<Vec<TagExposure>> {
        let query = Self::exposure_by_tag_sql(condition, range);
        let rows = self.query_rows(&query).await?;

        let mut tags = Vec::new();
        for row in &rows {
            tags.push(TagExposure {
                environment: text(row, "environment").to_owned(),
                tag: text(row, "tag").to_owned(),
                distinct_values: columns::parse_u64(row, "distinct_values")?,
                statements: columns::parse_u64(row, "statements")?,
                possible_statements: columns::parse_u64(row, "possible")?,
            });
        }
        Ok(tags)
    }

    /// Returns the query for [`Self::count_exposure_by_tag`].
    fn exposure_by_tag_sql(condition: &str, range: &SearchRange) -> String {
        let disclosures = format!("disclosures WHERE {condition} AND {}", range.period);

        // For each environment and tag, `s` counts the statements and `v` the distinct values.
        format!(
            "SELECT environment, tag, coalesce(v.n, 0) AS distinct_values, s.n AS statements, s.possible \
             FROM (SELECT environment, tag, count(DISTINCT statement_id) AS n, \
                   count(DISTINCT CASE WHEN possible IS NOT NULL THEN statement_id END) AS possible FROM {disclosures} GROUP BY 1, 2) s \
             LEFT JOIN (SELECT environment, tag, count(DISTINCT digest) AS n \
                   FROM (SELECT environment, tag, unnest(string_to_array(digests, ',')) AS digest FROM {disclosures}) d GROUP BY 1, 2) v \
             USING (environment, tag) ORDER BY 1, 2"
        )
    }

    /// Returns the reasons why a search may be incomplete, one sentence each. `condition` is the
    /// SQL condition that selects the disclosures being searched.
    async fn find_caveats(
        &self,
        condition: &str,
        SearchRange { period, .. }: &SearchRange,
    ) -> Result<Vec<String>> {
        let erased_query = format!(
            "SELECT count(DISTINCT statement_id) FROM disclosures WHERE is_erased AND {condition} AND {period}"
        );
        let erased_count = self.query_number(&erased_query).await?.unwrap_or(0);

        // Any gap in the period counts, because the missing records could match any condition.
        let gaps_query = format!("SELECT count(*) FROM gaps WHERE kind = 'gap' AND {period}");
        let gap_count = self.query_number(&gaps_query).await?.unwrap_or(0);

        let mut caveats = Vec::new();
        if erased_count > 0 {
            caveats.push(format!(
                "The disclosures of {} were erased, and cannot be searched.",
                pluralize(erased_count, "statement")
            ));
        }
        if gap_count > 0 {
            caveats.push(format!(
                "The audit log has {} in this period, so disclosures may be missing.",
                pluralize(gap_count, "gap")
            ));
        }

        Ok(caveats)
    }

    /// Lists the newest statements that have a disclosure matching the SQL `condition`. `having` is
    /// a further SQL condition on all matching disclosures of one statement.
    async fn list_statements(
        &self,
        condition: &str,
        having: &str,
        range: &SearchRange,
    ) -> Result<StatementList> {
        // A statement can have several disclosures, so the query merges them into one row.
        let SearchRange { period, limit } = range;
        let query = format!(
            "SELECT statement_id, actor_user, on_behalf_of, environment, database, purpose, application_name, \
               min(time) AS time, max(actor_groups) AS actor_groups, sum(value_count) AS value_count, \
               string_agg(possible, ',') AS possible, count(*) OVER () AS total, \
               string_agg(DISTINCT CASE WHEN column_name = '' THEN tag ELSE relation_name || '.' || column_name END, '\n') AS columns \
             FROM disclosures WHERE ({condition}) AND {period} \
             GROUP BY 1, 2, 3, 4, 5, 6, 7 HAVING {having} ORDER BY min(time) DESC, statement_id DESC LIMIT {limit}"
        );
        let rows = self.query_rows(&query).await?;

        let Some(first_row) = rows.first() else {
            return Ok(StatementList::default());
        };

        let mut statements = Vec::new();
        for row in &rows {
            statements.push(Self::parse_disclosing_statement(row)?);
        }
        self.add_temporary_access(&mut statements).await?;
        self.add_sql_and_approvals(&mut statements).await?;

        // Every row carries the number of statements that matched before the limit was applied.
        let total = columns::parse_u64(first_row, "total")?;
        Ok(StatementList { total, statements })
    }

    /// Parses a row of the query in [`Self::list_statements`].
    fn parse_disclosing_statement(row: &SimpleQueryRow) -> Result<DisclosingStatement> {
        Ok(DisclosingStatement {
            time_micros: columns::parse_timestamp(row, "time")?.0,
            statement_id: text(row, "statement_id").to_owned(),
            principal: text(row, "actor_user").to_owned(),
            on_behalf_of: text(row, "on_behalf_of").to_owned(),
            environment: text(row, "environment").to_owned(),
            database: text(row, "database").to_owned(),
            columns: sorted_items(text(row, "columns"), '\n'),
            value_count: columns::parse_u64(row, "value_count")?,
            possible: sorted_items(text(row, "possible"), ','),
            why: sorted_items(text(row, "purpose"), '\0'),
            access: sorted_items(text(row, "actor_groups"), ','),
            application: text(row, "application_name").to_owned(),
            ..DisclosingStatement::default()
        })
    }

    /// Names the request behind each group that a principal had only for a time.
    async fn add_temporary_access(&self, statements: &mut [DisclosingStatement]) -> Result<()> {
        let grants = self.fetch_access_grants(statements).await?;
        for grant in &grants {
            let start = columns::parse_timestamp(grant, "time")?.0;
            // A grant without a valid end covers no statement.
            let end = text(grant, "until").parse().unwrap_or(start);
            let member = text(grant, "member");

            for statement in statements.iter_mut() {
                let is_during_grant = (start..end).contains(&statement.time_micros);
                let is_by_member = statement.principal == member
                    || statement.on_behalf_of.split(',').any(|person| person == member);
                if is_during_grant && is_by_member {
                    Self::annotate_granted_group(statement, grant);
                }
            }
        }

        Ok(())
    }

    /// Fetches the grants of everyone who ran one of the `statements` or on whose behalf it ran.
    async fn fetch_access_grants(
        &self,
        statements: &[DisclosingStatement],
    ) -> Result<Vec<SimpleQueryRow>> {
        let mut people = Vec::new();
        for statement in statements {
            people.extend(statement.on_behalf_of.split(','));
            people.push(statement.principal.as_str());
        }

        let query = format!(
            "SELECT g.*, a.reason, a.ticket FROM ( \
               SELECT DISTINCT time, payload::jsonb ->> 'id' AS member, payload::jsonb ->> 'group' AS name, \
                 payload::jsonb ->> 'request' AS request, payload::jsonb ->> 'until' AS until, payload::jsonb ->> 'emergency' AS emergency \
               FROM control_events WHERE kind = 'access_granted') g \
             LEFT JOIN approvals a ON a.approval_id = g.request WHERE g.member IN ({}) ORDER BY g.time DESC",
            sql_list(people)
        );
        self.query_rows(&query).await
    }

    /// Marks the group that `grant` gave with its request, if the statement ran under that group.
    fn annotate_granted_group(statement: &mut DisclosingStatement, grant: &SimpleQueryRow) {
        let group = text(grant, "name");
        let Some(entry) = statement.access.iter_mut().find(|name| *name == group) else { return };

        let kind = if text(grant, "emergency") == "true" { "break-glass" } else { "temporary" };
        let request = text(grant, "request");
        *entry = format!("{group} ({kind}, {request})");
        statement.why.extend(describe_request(grant));
    }

    /// Fills in each statement's lake index and SQL text, and the approval under which it ran, if
    /// any.
    async fn add_sql_and_approvals(&self, statements: &mut [DisclosingStatement]) -> Result<()> {
        let times = || statements.iter().map(|statement| statement.time_micros);
        let earliest = writ_evidence::Moment::from_micros(times().min().unwrap_or(0));
        let latest = writ_evidence::Moment::from_micros(times().max().unwrap_or(0));
        let ids = sql_list(statements.iter().map(|statement| &*statement.statement_id));

        // The time bounds let the lake skip files. The lower bound is a day early, because a
        // statement can run for a long time before it returns a row.
        let query = format!(
            "SELECT s.statement_id, s.lake_index, left(s.statement_text, {SQL_CHARS_MAX}) AS sql, s.approval_id, a.reason, a.ticket \
             FROM statements s LEFT JOIN approvals a ON a.approval_id = s.approval_id \
             WHERE s.time >= timestamptz '{earliest}' - INTERVAL '1 day' AND s.time <= '{latest}' AND s.statement_id IN ({ids})"
        );
        let rows = self.query_rows(&query).await?;

        for row in &rows {
            let id = text(row, "statement_id");
            let approval_id = text(row, "approval_id");
            for statement in statements.iter_mut() {
                if statement.statement_id != id {
                    continue;
                }

                statement.lake_index = Some(columns::parse_u64(row, "lake_index")?);
                text(row, "sql").clone_into(&mut statement.sql);
                if !approval_id.is_empty() {
                    statement.access.push(format!("approval {approval_id}"));
                }
                statement.why.extend(describe_request(row));
                // A deployment's reason is also its purpose.
                statement.why.sort();
                statement.why.dedup();
            }
        }

        Ok(())
    }
}

/// Returns the reason and the ticket of a request, if it has either.
fn describe_request(row: &SimpleQueryRow) -> Option<String> {
    match (text(row, "reason"), text(row, "ticket")) {
        ("", "") => None,
        ("", ticket) => Some(ticket.to_owned()),
        (reason, ticket) if reason.contains(ticket) => Some(reason.to_owned()),
        (reason, ticket) => Some(format!("{reason} ({ticket})")),
    }
}
