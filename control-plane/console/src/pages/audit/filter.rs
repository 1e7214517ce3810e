//! The filter of the audit log. Other pages build their links and their counts from it, so a number
//! always equals the number of records that its link shows.

use serde::Deserialize;
use writ_evidence::Moment;

use crate::error::{PageError, PageResult};
use crate::lake::{sql_literal, sql_timestamp};
use crate::view::query_url;

/// The condition on `access` for sensitive data that the database returned.
pub(in crate::pages) const SENSITIVE_READ_CONDITION: &str =
    "operation = 'read' AND effect = 'forwarded' AND tag IS NOT NULL";

/// The query parameters of the audit log. An empty value matches everything.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AuditFilter {
    /// The text of the search box. After [`Self::with_expanded_search`], it is a part of the SQL, the actor or the application.
    pub(in crate::pages) search: String,
    /// Not empty if a list also shows catalog queries and repeats.
    pub(in crate::pages) all: String,
    /// A principal's name or id. It also matches the agents that act for that principal.
    pub(in crate::pages) person: String,
    /// An exact principal id.
    pub(in crate::pages) actor: String,
    /// `user`, `service` or `agent`.
    pub(in crate::pages) kind: String,
    pub(in crate::pages) delegation: String,
    pub(in crate::pages) environment: String,
    pub(in crate::pages) database: String,
    pub(in crate::pages) schema: String,
    pub(in crate::pages) table: String,
    pub(in crate::pages) column: String,
    pub(in crate::pages) decision: String,
    /// A part of the SQL, in any case.
    pub(in crate::pages) sql: String,
    /// The tag of a column that the statement used, or its start up to a dot, such as `pii`.
    pub(in crate::pages) tag: String,
    /// The id of one of the deciding rules.
    pub(in crate::pages) rule: String,
    /// `masked` or `unmasked`: the statement read a sensitive column in this way.
    pub(in crate::pages) sensitive: String,
    /// The comma-separated statuses of approvals.
    pub(in crate::pages) status: String,
    /// The start and the exclusive end of the period, in UTC.
    pub(in crate::pages) from: String,
    pub(in crate::pages) to: String,
    /// The position after which a list continues.
    pub(in crate::pages) after: String,
}

/// Parses a date or a time in UTC, into microseconds since the Unix epoch.
pub(in crate::pages) fn parse_time(text: &str) -> PageResult<i64> {
    text.parse::<Moment>()
        .map(Moment::micros)
        .map_err(|error| PageError::invalid(error.to_string()))
}

fn equality_conditions<'c>(pairs: &'c [(&str, &String)]) -> impl Iterator<Item = String> + 'c {
    let present = pairs.iter().filter(|(_, value)| !value.is_empty());
    present.map(|(column, value)| format!("{column} = {}", sql_literal(value)))
}

/// Returns a condition that matches `name` with or without its qualifiers, such as `ssn` and
/// `customers.ssn`. `columns` go from the name outwards.
fn qualified_name_condition(name: &str, columns: &[&str]) -> Option<String> {
    // A name can itself contain dots and blanks, so every reading of it is tried.
    let values = format!("({}, {})", sql_literal(name), sql_literal(name.trim()));
    let reading = |parts: usize| {
        let qualified: Vec<&str> = columns.iter().take(parts).rev().copied().collect();
        format!("{} IN {values}", qualified.join(" || '.' || "))
    };
    let readings: Vec<String> =
        (1..=columns.len().min(name.split('.').count())).map(reading).collect();
    (!name.is_empty()).then(|| format!("({})", readings.join(" OR ")))
}

impl AuditFilter {
    /// Returns the URL of `path` with this filter.
    pub(in crate::pages) fn url(&self, path: &str) -> String {
        let Self {
            search,
            all,
            person,
            actor,
            kind,
            delegation,
            environment,
            database,
            schema,
            table,
            column,
            decision,
            sql,
            tag,
            rule,
            sensitive,
            status,
            from,
            to,
            after,
        } = self;

        query_url(
            path,
            &[
                ("search", search),
                ("all", all),
                ("person", person),
                ("actor", actor),
                ("kind", kind),
                ("delegation", delegation),
                ("environment", environment),
                ("database", database),
                ("schema", schema),
                ("table", table),
                ("column", column),
                ("decision", decision),
                ("sql", sql),
                ("tag", tag),
                ("rule", rule),
                ("sensitive", sensitive),
                ("status", status),
                ("from", from),
                ("to", to),
                ("after", after),
            ],
        )
    }

    /// Returns the URL of the statements that match this filter after `change`.
    pub(in crate::pages) fn statements_url(&self, change: impl FnOnce(&mut Self)) -> String {
        let mut filter = self.clone();
        change(&mut filter);
        filter.url("/audit")
    }

    /// Returns the condition for the period, which every table with a `time` accepts.
    pub(in crate::pages) fn period_condition(&self) -> PageResult<String> {
        let mut conditions = vec!["true".to_owned()];
        for (operator, text) in [(">=", &self.from), ("<", &self.to)] {
            if !text.is_empty() {
                conditions.push(format!("time {operator} {}", sql_timestamp(parse_time(text)?)));
            }
        }
        Ok(conditions.join(" AND "))
    }

    /// Returns the conditions that `statements`, `access` and `approvals` all accept.
    pub(in crate::pages) fn common_conditions(&self) -> PageResult<String> {
        let exact = [
            ("environment", &self.environment),
            ("database", &self.database),
            ("actor_user", &self.actor),
        ];
        let mut conditions: Vec<String> =
            [self.period_condition()?].into_iter().chain(equality_conditions(&exact)).collect();
        let person = self.person.trim();
        if !person.is_empty() {
            let ids = ["", "user:", "service:", "agent:"].map(|kind| format!("{kind}{person}"));
            let is_one = |id: &String| {
                let listed = sql_literal(&format!(",{id},"));
                let id = sql_literal(id);
                format!("actor_user = {id} OR strpos(',' || on_behalf_of || ',', {listed}) > 0")
            };
            conditions.push(format!("({})", ids.each_ref().map(is_one).join(" OR ")));
        }
        Ok(conditions.join(" AND "))
    }

    /// Returns the SQL conditions on the table `access`, beyond [`Self::common_conditions`].
    pub(in crate::pages) fn access_conditions(&self) -> PageResult<Vec<String>> {
        let mut conditions = Vec::new();
        conditions.extend(equality_conditions(&[("schema_name", &self.schema)]));

        // A table or a column may be given with or without its qualifiers.
        let table_name_parts = ["relation_name", "schema_name"];
        let column_name_parts = ["column_name", "relation_name", "schema_name"];
        conditions.extend(qualified_name_condition(&self.table, &table_name_parts));
        conditions.extend(qualified_name_condition(&self.column, &column_name_parts));

        // A tag also matches the tags below it, so `pii` and `pii.*` both match `pii.name`.
        let tag = self.tag.trim();
        if !tag.is_empty() {
            let prefix = format!("{}.", tag.trim_end_matches(['*', '.']));
            conditions.push(format!("strpos(tag || '.', {}) = 1", sql_literal(&prefix)));
        }

        match self.sensitive.as_str() {
            "" => {}
            "masked" => conditions.push(format!("{SENSITIVE_READ_CONDITION} AND masked")),
            "unmasked" => conditions.push(format!("{SENSITIVE_READ_CONDITION} AND NOT masked")),
            _ => {
                let message = "the filter `sensitive` must be `masked` or `unmasked`";
                return Err(PageError::invalid(message));
            }
        }

        Ok(conditions)
    }

    /// Returns the conditions on the rules, and on the text in the SQL expression `searched`. The search box also
    /// finds the expression `named`.
    fn text_conditions(&self, searched: &str, named: &str) -> impl Iterator<Item = String> {
        let search = self.search.trim();
        let sql = self.sql.trim();
        let rule = self.rule.trim();

        let contains =
            |text: &str, part| format!("strpos(lower({text}), lower({})) > 0", sql_literal(part));
        let anywhere = contains(&format!("concat({searched}, ' ', {named})"), search);
        let in_rules =
            format!("strpos(',' || rules || ',', {}) > 0", sql_literal(&format!(",{rule},")));
        [(search, anywhere), (sql, contains(searched, sql)), (rule, in_rules)]
            .into_iter()
            .filter(|(value, _)| !value.is_empty())
            .map(|(_, it)| it)
    }

    /// Returns the SQL that follows `FROM` in a query for the audit log's statements that match
    /// this filter: `statements WHERE ...`.
    pub(in crate::pages) fn statements_from_where_sql(&self) -> PageResult<String> {
        // These conditions apply both to `statements` and to the subquery on `access` below.
        let common = self.common_conditions()?;
        let access_conditions = self.access_conditions()?;

        let exact_values = [("actor_kind", &self.kind), ("delegation_id", &self.delegation)];
        let mut conditions = vec![common.clone()];
        conditions.extend(equality_conditions(&exact_values));
        conditions.extend(
            self.text_conditions("statement_text", "concat(actor_user, ' ', application_name)"),
        );

        // A statement that waits for approval may be tried in a dry run, which is rolled back. That
        // is a second record of the same statement, so it is listed only on request.
        if self.decision == "dry_run" {
            conditions.push("effect = 'dry_run'".to_owned());
        } else {
            conditions.push("effect <> 'dry_run'".to_owned());
            conditions.extend(equality_conditions(&[("decision", &self.decision)]));
        }

        // Only a statement that reached the database can have read sensitive data.
        if !self.sensitive.is_empty() {
            conditions.push("effect = 'forwarded'".to_owned());
        }

        // The tables and columns that a statement used are in the table `access`.
        if !access_conditions.is_empty() {
            let access = access_conditions.join(" AND ");
            conditions.push(format!(
                "statement_id IN (SELECT statement_id FROM access WHERE {common} AND {access})"
            ));
        }

        Ok(format!("statements WHERE {}", conditions.join(" AND ")))
    }

    /// Returns the table and the WHERE clause for the matching approvals.
    pub(in crate::pages) fn approvals_from_where_sql(&self) -> PageResult<String> {
        let statuses: Vec<String> = self.status.split(',').map(sql_literal).collect();
        let status = if self.status.is_empty() {
            String::new()
        } else {
            format!(" AND status IN ({})", statuses.join(", "))
        };
        let texts: String = self
            .text_conditions("concat(statement_text, ' ', ticket)", "actor_user")
            .map(|it| format!(" AND {it}"))
            .collect();
        Ok(format!("approvals WHERE {}{status}{texts}", self.common_conditions()?))
    }
}
