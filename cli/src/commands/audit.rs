//! `writ audit`: queries, follows and verifies the lake.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio_postgres::SimpleQueryMessage;
use writ_node::Backoff;
use writ_node::endpoints;
use writ_node::peer::PeerRole;

use super::monitoring::disclosures;
use super::questions::{self, PreparedQuestion};
use crate::args::{AuditCommand, LakeAddress};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, print_note, render_grid};
use crate::pg_client::PgTarget;
use crate::settings::{ClientSettings, decode_claims};
use crate::{pg_client, token_exchange};

/// The name of the lake's only database.
const LAKE_DATABASE: &str = "lake";
/// Interval at which a cursor polls for new rows.
const TAIL_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The longest delay between attempts to reach the lake.
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(30);
/// Maximum number of rows that a cursor fetches per query.
const TAIL_ROWS_MAX: usize = 500;
/// The query that `writ audit tail` follows.
const TAIL_QUERY: &str = "SELECT lake_index, source, seq, time, statement_id, session_id, actor_user, on_behalf_of, client_address, database, \
    decision, effect, sqlstate, rows, statement_text FROM statements";
/// Queries for the index of the newest record, tried in order. The first avoids a full scan, but
/// only covers the last hour, and only auditors can read `records`.
const NEWEST_INDEX_QUERIES: [&str; 2] = [
    "SELECT max(lake_index) FROM records WHERE received_at > now() - INTERVAL '1 hour'",
    "SELECT max(lake_index) FROM statements",
];
/// Query for the lake's current time, in microseconds since the Unix epoch.
const NOW_US_QUERY: &str = "SELECT (extract(epoch FROM now()) * 1000000)::bigint";
/// The `lake_index` that precedes the first record.
pub(super) const INDEX_BEFORE_FIRST: i64 = -1;

/// Runs a `writ audit` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: AuditCommand,
) -> Result<CommandOutcome> {
    match command {
        AuditCommand::Sql { query, lake } => run_sql(settings, &query, &lake).await,
        AuditCommand::Ask { question: None, .. } => {
            questions::list(settings.format);
            Ok(CommandOutcome::Done)
        }
        AuditCommand::Ask { question: Some(name), values, lake } => {
            run_predefined_question(settings, &name, &values, &lake).await
        }
        AuditCommand::Disclosed(args) => disclosures::find_disclosed(settings, args).await,
        AuditCommand::Exposure(args) => disclosures::find_exposure(settings, args).await,
        AuditCommand::Index(args) => disclosures::configure_index(settings, args).await,
        AuditCommand::Tail { lake } => tail(settings, &lake).await,
        AuditCommand::Stream(stream) => super::stream::run(settings, &stream).await,
        AuditCommand::Verify(args) => super::verify::run(settings, &args).await,
    }
}

/// Returns a connection target for the lake and for each of its standbys.
async fn resolve_lake_targets(
    settings: &ClientSettings,
    lake: &LakeAddress,
) -> Result<Vec<PgTarget>> {
    // A URL takes precedence, and carries its own credentials.
    if let Some(url) = lake.lake_url.as_deref()
        && !url.is_empty()
    {
        let target = PgTarget::parse(url)?;
        return Ok(vec![target]);
    }

    // Otherwise the addresses come from `--lake`, or else from the control plane.
    let mut address_list = lake.lake.clone().unwrap_or_default();
    if address_list.is_empty() {
        address_list = fetch_lake_address(settings).await?;
    }
    if address_list.is_empty() {
        return Err(Failure::usage(
            "the control plane does not know the lake's address; set lake_sql in its configuration, or pass --lake HOST:PORT",
        ));
    }

    let mut addresses = Vec::new();
    for address in endpoints::split_urls(&address_list) {
        let Some(host_and_port) = endpoints::split_host_and_port(address) else {
            return Err(Failure::usage(format!("invalid lake address `{address}`; use HOST:PORT")));
        };
        addresses.push(host_and_port);
    }

    // All targets use the same token as their password.
    let login = token_exchange::for_lake(settings).await?;
    let ca = settings.ca_path()?;
    let mut targets = Vec::new();
    for (host, port) in addresses {
        targets.push(PgTarget {
            host: host.to_owned(),
            port,
            user: login.principal.clone(),
            password: login.token.clone(),
            dbname: LAKE_DATABASE.to_owned(),
            ca: Some(ca.to_owned()),
        });
    }
    Ok(targets)
}

/// Connects to the lake that answers.
async fn connect_to_writer(
    settings: &ClientSettings,
    lake: &LakeAddress,
) -> Result<(tokio_postgres::Client, PgTarget)> {
    let mut attempts = Vec::new();
    for target in resolve_lake_targets(settings, lake).await? {
        attempts.push((format!("{}:{}", target.host, target.port), async move {
            Ok((
                pg_client::connect(&target, PeerRole::Lake)
                    .await
                    .map_err(|failure| failure.to_string())?,
                target,
            ))
        }));
    }
    endpoints::first_to_answer(attempts).await.map_err(|error| Failure::other(error.to_string()))
}

/// A query result: column names and rows.
pub(super) struct QueryRows {
    pub(super) titles: Vec<String>,
    pub(super) rows: Vec<Vec<Option<String>>>,
}

impl QueryRows {
    /// Converts each row to a JSON object.
    pub(super) fn into_json_objects(self) -> Vec<Value> {
        let Self { titles, rows } = self;
        rows.into_iter().map(|row| row_to_json(&titles, row)).collect()
    }

    /// Prints the rows as a table. `more` is true if the result was truncated.
    fn print_table(self, more: bool) {
        let titles = self.titles;
        let count = self.rows.len();
        let cells = self
            .rows
            .into_iter()
            .map(|row| row.into_iter().map(Option::unwrap_or_default).collect());
        let titles: Vec<&str> = titles.iter().map(String::as_str).collect();
        crate::output::say!("{}", render_grid(&titles, cells.collect()));
        let rows = if count == 1 { "row" } else { "rows" };
        match more {
            true => crate::output::say!(
                "{count} {rows}, and there are MORE: raise limit=… or shorten the period"
            ),
            false => crate::output::say!("{count} {rows}"),
        }
    }
}

pub(super) async fn run_query(client: &tokio_postgres::Client, query: &str) -> Result<QueryRows> {
    let messages = client
        .simple_query(query)
        .await
        .map_err(|e| Failure::other(pg_client::format_error(&e)))?;
    let mut titles = Vec::new();
    let mut rows = Vec::new();
    for message in messages {
        match message {
            SimpleQueryMessage::RowDescription(columns) => {
                titles = columns.iter().map(|c| c.name().to_owned()).collect();
            }
            SimpleQueryMessage::Row(row) => {
                titles = row.columns().iter().map(|c| c.name().to_owned()).collect();
                rows.push((0..row.len()).map(|i| row.get(i).map(str::to_owned)).collect());
            }
            _ => {}
        }
    }
    Ok(QueryRows { titles, rows })
}

/// Connects to the lake's SQL endpoint as the current principal.
pub(super) async fn connect(
    settings: &ClientSettings,
    lake: &LakeAddress,
) -> Result<tokio_postgres::Client> {
    Ok(connect_to_writer(settings, lake).await?.0)
}

/// Returns the scope of the records that the session may read, such as `of user:dana`, or `None` if
/// it may read all of them.
pub(super) async fn query_read_restriction(
    client: &tokio_postgres::Client,
) -> Result<Option<String>> {
    let mut rows = run_query(client, "SELECT session_scope()").await?.rows;
    Ok(rows.pop().and_then(|mut row| row.pop()).flatten())
}

/// Connects like [`connect`], and prints a note if the session sees only some records, so that an
/// empty result is not mistaken for proof.
pub(super) async fn connect_and_warn_if_restricted(
    settings: &ClientSettings,
    lake: &LakeAddress,
) -> Result<tokio_postgres::Client> {
    let (client, target) = connect_to_writer(settings, lake).await?;
    let whose = |token: &str| decode_claims(token).map(|claimed| claimed.sub);
    if let (Some(given), Some(asks)) =
        (settings.explicit_token().and_then(whose), whose(&target.password))
        && given != asks
    {
        print_note(&format!(
            "note: querying as {asks}, whose credentials are in WRIT_LAKE_URL; unset it to query as {given}"
        ));
    }
    if let Some(scope) = query_read_restriction(&client).await? {
        print_note(&format!(
            "note: you can read only the records {scope}, and not all tables; members of `auditors` can read everything"
        ));
    }
    Ok(client)
}

async fn run_sql(
    settings: &ClientSettings,
    query: &str,
    lake: &LakeAddress,
) -> Result<CommandOutcome> {
    let rows = run_query(&connect_and_warn_if_restricted(settings, lake).await?, query).await?;
    match settings.format {
        OutputFormat::Json => crate::output::print_json(&Value::Array(rows.into_json_objects())),
        OutputFormat::Table => rows.print_table(false),
    }
    Ok(CommandOutcome::Done)
}

/// Answers the predefined question `name` with the parameters `values`, and prints the SQL that
/// it ran.
async fn run_predefined_question(
    settings: &ClientSettings,
    name: &str,
    values: &[String],
    lake: &LakeAddress,
) -> Result<CommandOutcome> {
    let PreparedQuestion { question, query, query_with_extra_row, limit } =
        questions::prepare_question(name, values)?;

    let client = connect_and_warn_if_restricted(settings, lake).await?;
    let mut answer = run_query(&client, &query_with_extra_row).await?;
    drop(client);

    // The query asks for one row beyond the limit, which shows whether the answer is truncated.
    let has_more = answer.rows.len() > limit;
    answer.rows.truncate(limit);

    match settings.format {
        OutputFormat::Json => {
            let value = json!({
                "question": question.title,
                "sql": query,
                "rows": answer.into_json_objects(),
                "more": has_more,
            });
            crate::output::print_json(&value);
        }
        OutputFormat::Table => {
            crate::output::say!("{}\n", question.title);

            let is_empty = answer.rows.is_empty();
            answer.print_table(has_more);
            if is_empty && let Some(hint) = questions::empty_result_hint(values) {
                crate::output::say!("{hint}");
            }

            crate::output::say!("\n{query};");
        }
    }

    Ok(CommandOutcome::Done)
}

fn row_to_json(titles: &[String], row: Vec<Option<String>>) -> Value {
    titles
        .iter()
        .cloned()
        .zip(row.into_iter().map(|v| json!(v)))
        .collect::<serde_json::Map<_, _>>()
        .into()
}

/// A reader's position in the lake.
#[derive(Debug, Clone, Copy)]
pub(super) struct LakePosition {
    /// The `lake_index` of the last row received.
    pub(super) index: i64,
    /// A time by which the lake held all rows up to `index`, on the lake's clock, in microseconds
    /// since the Unix epoch. `None` if unknown.
    pub(super) ingested_by_us: Option<i64>,
}

/// A cursor that yields each row once, in ingestion order. Records that arrive late are not missed.
pub(super) struct LakeCursor {
    /// A query whose first column is `lake_index`.
    query: String,
    pub(super) last: LakePosition,
    /// True if the last poll reached the end.
    is_caught_up: bool,
}

impl LakeCursor {
    /// Creates a cursor that starts after `after`. If the lake was restored from a copy since then,
    /// it has reused indexes, and the cursor starts at the first reused one.
    pub(super) async fn new(
        query: String,
        after: LakePosition,
        client: &tokio_postgres::Client,
    ) -> Result<Self> {
        let mut index =
            after.index.min(newest_lake_index(client).await?.unwrap_or(INDEX_BEFORE_FIRST));
        let ingested_by_us = query_number(client, NOW_US_QUERY).await?;
        if let Some(then) = after.ingested_by_us {
            let later = format!(
                "SELECT min(lake_index) FROM records WHERE lake_index <= {index} AND received_at > to_timestamp(0) + interval '{then} microseconds'"
            );
            if let Some(first) = query_number(client, &later).await? {
                print_note(&format!(
                    "the lake's records from {first} on have changed, so it was restored from a copy; resuming from there"
                ));
                index = first - 1;
            }
        }
        Ok(Self { query, last: LakePosition { index, ingested_by_us }, is_caught_up: false })
    }

    /// Polls the lake (the audit log's server) until it has rows after this cursor's position.
    /// Returns those rows, and moves the position past them.
    pub(super) async fn next_rows(
        &mut self,
        client: &tokio_postgres::Client,
    ) -> Result<Vec<Value>> {
        loop {
            // If the previous batch was full, more rows are probably waiting, so there is no pause.
            if self.is_caught_up {
                tokio::time::sleep(TAIL_POLL_INTERVAL).await;
            }

            let select = &self.query;
            let last_index = self.last.index;
            let query = format!(
                "{select} WHERE lake_index > {last_index} ORDER BY lake_index LIMIT {TAIL_ROWS_MAX}"
            );
            let batch = run_query(client, &query).await?;
            self.is_caught_up = batch.rows.len() < TAIL_ROWS_MAX;

            // An empty batch leads to another poll. Otherwise the last row's first column, which is
            // its `lake_index`, is the new position.
            if let Some(last_row) = batch.rows.last()
                && let Some(index) = first_column_as_i64(last_row)
            {
                // The lake's current time, in microseconds, is saved too. If a row up to `index`
                // later shows a newer arrival time, the lake was restored and the row must be read
                // again.
                let ingested_by_us = query_number(client, NOW_US_QUERY).await?;
                self.last = LakePosition { index, ingested_by_us };
                return Ok(batch.into_json_objects());
            }
        }
    }
}

/// Runs `writ audit tail`, which prints each SQL statement as the lake (the audit log's server)
/// records it. It reconnects after each failure, and never returns once it has connected.
async fn tail(settings: &ClientSettings, lake: &LakeAddress) -> Result<CommandOutcome> {
    // The first connection is made outside the retry loop, so that its failure ends the command.
    let client = connect_and_warn_if_restricted(settings, lake).await?;
    let mut first_client = Some(client);

    // `position` is the last record that was printed. `LakeCursor::new` lowers a position to the
    // lake's newest record, so starting at the maximum prints only new records.
    let mut position = LakePosition { index: i64::MAX, ingested_by_us: None };
    let mut backoff = ReconnectBackoff::default();

    loop {
        let start_index = position.index;

        // This block uses one connection, and ends only with an error.
        let print_until_failure = async {
            let client = match first_client.take() {
                Some(client) => client,
                None => connect_and_warn_if_restricted(settings, lake).await?,
            };

            let mut cursor = LakeCursor::new(TAIL_QUERY.to_owned(), position, &client).await?;
            loop {
                // All rows up to the cursor have been printed, so a new connection can resume here.
                position = cursor.last;
                let rows = cursor.next_rows(&client).await?;
                for row in &rows {
                    print_statement(settings.format, row);
                }
            }
        };
        let Err(failure): Result<Infallible> = print_until_failure.await;

        // The next connection continues from `position`.
        let has_progressed = position.index != start_index;
        backoff.print_failure_and_sleep(&failure, has_progressed).await;
    }
}

/// The delays before reconnecting to the lake, which is needed when the lake restarts or the
/// session's token expires.
pub(super) struct ReconnectBackoff {
    backoff: Backoff,
    /// The start of the current attempt.
    attempt_started: Instant,
}

impl Default for ReconnectBackoff {
    fn default() -> Self {
        let backoff = Backoff::new(Duration::from_secs(1), RECONNECT_DELAY_MAX);
        Self { backoff, attempt_started: Instant::now() }
    }
}

impl ReconnectBackoff {
    /// Prints the failure and sleeps. The delay grows with each attempt that made no progress.
    pub(super) async fn print_failure_and_sleep(&mut self, failure: &Failure, got_further: bool) {
        let pause = self.next_delay(got_further, Instant::now());
        print_note(&format!(
            "{failure}; no records are lost, retrying in {:.0} s",
            pause.as_secs_f64().ceil()
        ));
        tokio::time::sleep(pause).await;
    }

    /// Returns the next delay. An attempt that lasted `RECONNECT_DELAY_MAX` resets it, even without new rows.
    fn next_delay(&mut self, got_further: bool, now: Instant) -> Duration {
        if got_further || now >= self.attempt_started + RECONNECT_DELAY_MAX {
            self.backoff.reset();
        }
        let pause = self.backoff.next_delay();
        self.attempt_started = now + pause;
        pause
    }
}

/// Returns the `lake_index` of the newest record that the session can see, if there is one.
pub(super) async fn newest_lake_index(client: &tokio_postgres::Client) -> Result<Option<i64>> {
    for query in NEWEST_INDEX_QUERIES {
        if let Some(place) = query_number(client, query).await? {
            return Ok(Some(place));
        }
    }
    Ok(None)
}

/// Runs a query that returns a single number or NULL.
async fn query_number(client: &tokio_postgres::Client, query: &str) -> Result<Option<i64>> {
    Ok(run_query(client, query).await?.rows.first().and_then(|row| first_column_as_i64(row)))
}

fn first_column_as_i64(row: &[Option<String>]) -> Option<i64> {
    row.first()?.as_deref()?.parse().ok()
}

fn print_statement(format: OutputFormat, row: &Value) {
    if format == OutputFormat::Json {
        crate::output::print_json_line(row);
        return;
    }
    let word = |key: &str| crate::output::format_inline(row.get(key));
    let shown = format!(
        "{}  {:<16} {:<10} {:<5} {:<9}  {}",
        word("time"),
        word("actor_user"),
        word("database"),
        word("decision"),
        word("effect"),
        word("statement_text")
    );
    crate::output::print_line(&crate::output::truncate_to_terminal(&shown));
}

/// Asks the control plane for the lake's address. It is empty if the control plane knows none.
async fn fetch_lake_address(settings: &ClientSettings) -> Result<String> {
    let token = settings.session_token().await?;
    let claims = crate::settings::decode_claims(&token);
    if claims.is_some_and(|claims| claims.aud.to_string() == "lake") {
        return Err(Failure::usage(
            "a token for the lake cannot ask the control plane for its address; set WRIT_LAKE to HOST:PORT",
        ));
    }

    let mut admin = crate::client::connect(settings).await?;
    let reply = admin.who_am_i(writ_proto::v1::Empty {}).await?;
    Ok(reply.into_inner().lake_address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reconnect_backoff_resets_after_progress_or_a_long_attempt() {
        let mut pauses = ReconnectBackoff::default();
        let begin = Instant::now();
        let attempts =
            [(0, false), (1, false), (3, false), (3_600, false), (3_601, false), (3_603, true)];
        let next = |(second, got_further)| {
            let pause = pauses.next_delay(got_further, begin + Duration::from_secs(second));
            // Jitter shortens a delay by up to half. Round it up to its limit.
            (pause.as_secs() + 1).next_power_of_two()
        };
        assert_eq!(attempts.map(next), [1, 2, 4, 1, 2, 1]);
    }
}
