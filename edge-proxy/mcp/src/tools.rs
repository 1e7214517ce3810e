//! The six built-in tools, and the tools for approved templates.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rmcp::model::JsonObject;
use serde_json::{Value, json};
use writ_model::approval::SHOWN_TEXT_BYTES_MAX;
use writ_model::{DelegationId, DurationMs, SessionChannel, Timestamp, sqlstate};

use crate::changes::{ChangeKey, ChangeState, Changes, Handle};
use crate::gateway::{Caller, Gateway, RefusedCall, SessionRequest};
use crate::gateway::{Failed, GatewaySession};
use crate::output::{LIST_CHARS_MAX, QUERY_ROWS_MAX, ToolOutput, serialized_size_in_result};
use crate::refusal::truncate_text;
use crate::{CALL_TIME_MAX, Refusal};

/// The time that a call may take beyond [`CALL_TIME_MAX`], to report that it has run out of time.
const CALL_TIMEOUT_GRACE: Duration = Duration::from_secs(3);
/// The maximum number of calls per second and delegation, apart from `query`. The edge limits the rate
/// of statements itself.
const CALLS_PER_SECOND_MAX: u32 = 20;
/// The maximum number of tables in one description.
const TABLES_MAX: usize = 200;
/// The maximum length of an argument other than `sql`, in bytes.
const ARGUMENT_BYTES_MAX: usize = 1_000;
/// The time for which an idle session of `query` stays open, and the most that one caller keeps.
const IDLE_SESSION_TTL: DurationMs = DurationMs::from_seconds(30);
const IDLE_SESSIONS_MAX: usize = 2;

/// The inputs to policy that a session is opened with.
#[derive(PartialEq, Eq, Hash)]
struct SessionKey {
    delegation: DelegationId,
    database: String,
    client: IpAddr,
}

/// A session between two calls.
struct IdleSession {
    session: Box<dyn GatewaySession>,
    last_call: Timestamp,
}

/// The tools and the state that their calls share.
pub(crate) struct Tools {
    pub(crate) gateway: Arc<dyn Gateway>,
    pub(crate) changes: Arc<Changes>,
    console_url: Option<String>,
    idle_sessions: Mutex<HashMap<SessionKey, Vec<IdleSession>>>,
    /// The current second and the number of calls in it.
    call_counts: Mutex<HashMap<DelegationId, (i64, u32)>>,
}

/// The arguments of a call.
struct Arguments<'a>(&'a JsonObject);

/// Returns the text of a JSON value. Some clients send every number as a float, so `1.0` becomes `1`.
fn scalar_text(value: &Value) -> String {
    if let Some(text) = value.as_str() {
        return text.to_owned();
    }

    let text = value.to_string();
    text.strip_suffix(".0").unwrap_or(&text).to_owned()
}

impl Arguments<'_> {
    /// Fails if there is an argument that is not among `known`. It may be a misspelt one.
    fn reject_unknown(&self, known: &[&str]) -> Result<(), Refusal> {
        let Some(unknown) = self.0.keys().find(|name| !known.contains(&name.as_str())) else {
            return Ok(());
        };
        let message = format!("unknown argument {:?}", truncate_text(unknown, 40));
        Err(Refusal::invalid_arguments(
            &message,
            &format!("use only these arguments: [{}]", known.join(", ")),
        ))
    }

    /// Returns a string argument. It is empty if the argument is absent.
    fn optional_string(&self, name: &str) -> Result<&str, Refusal> {
        let bytes_max = if name == "sql" { SHOWN_TEXT_BYTES_MAX } else { ARGUMENT_BYTES_MAX };
        let (message, next_step) = match self.0.get(name) {
            None | Some(Value::Null) => return Ok(""),
            Some(Value::String(text)) if text.len() > bytes_max => (
                format!("{name} has {} bytes, and the limit is {bytes_max}", text.len()),
                "shorten it, or split the work into several calls",
            ),
            Some(Value::String(text)) if text.contains('\0') => {
                (format!("{name} contains a NUL character"), "remove it")
            }
            Some(Value::String(text)) => return Ok(text),
            Some(_) => (format!("{name} must be a string"), "follow the tool's input schema"),
        };
        Err(Refusal::invalid_arguments(&message, next_step))
    }

    fn required_string(&self, name: &str) -> Result<&str, Refusal> {
        let missing = || {
            Refusal::invalid_arguments(
                &format!("{name} is required"),
                "follow the tool's input schema",
            )
        };
        Some(self.optional_string(name)?).filter(|text| !text.trim().is_empty()).ok_or_else(missing)
    }

    /// Returns the text of a template's parameter, or `None` for null.
    fn template_parameter_value(&self, name: &str) -> Result<Option<String>, Refusal> {
        match self.0.get(name) {
            Some(Value::Null) => Ok(None),
            Some(scalar @ (Value::Number(_) | Value::Bool(_))) => Ok(Some(scalar_text(scalar))),
            Some(_) => self.optional_string(name).map(|text| Some(text.to_owned())),
            None => self.required_string(name).map(|_| None),
        }
    }

    fn wait_timeout(&self) -> Result<Duration, Refusal> {
        let Some(seconds) = self.0.get("seconds").filter(|it| !it.is_null()) else {
            return Ok(CALL_TIME_MAX);
        };
        let wrong = || {
            Refusal::invalid_arguments("seconds must be a whole number", "use 0 to 20, or omit it")
        };
        let seconds = scalar_text(seconds).trim().parse().map_err(|_| wrong())?;
        Ok(Duration::from_secs(seconds).min(CALL_TIME_MAX))
    }
}

impl Tools {
    pub(crate) fn new(
        gateway: Arc<dyn Gateway>,
        changes: Arc<Changes>,
        console_url: Option<String>,
    ) -> Self {
        Self {
            gateway,
            changes,
            console_url,
            idle_sessions: Mutex::default(),
            call_counts: Mutex::default(),
        }
    }

    /// Runs the tool that an agent has called, subject to a limit on calls per second. Returns the
    /// tool's output, or a refusal in the form of an output.
    ///
    /// Database sessions write their own refusals to the audit log. A refusal by the MCP server
    /// itself never reaches a session, so it is recorded here.
    pub(crate) async fn call(
        &self,
        caller: &Caller,
        tool: &str,
        arguments: &JsonObject,
    ) -> ToolOutput {
        let arguments = Arguments(arguments);

        // A query is already subject to the statement rate limit of its session, so it is not
        // counted as a call at this point.
        let call_count =
            if tool == "query" { None } else { Some(self.count_call_for_rate_limit(caller)) };
        let exceeds_rate_limit = call_count.is_some_and(|count| count > CALLS_PER_SECOND_MAX);
        let result = if exceeds_rate_limit {
            let message = format!("more than {CALLS_PER_SECOND_MAX} calls in one second");
            let next_step = "pause for a second; wait blocks until there is news, so do not poll";
            Err(Refusal::too_many_requests(&message, next_step))
        } else {
            self.dispatch(caller, tool, &arguments).await
        };

        let refusal = match result {
            Ok(output) => return output,
            Err(refusal) => refusal,
        };
        if !refusal.is_by_mcp_rule() {
            return refusal.into();
        }

        // A flood of refused calls must not flood the audit log, so a refused query is now counted
        // too, and recording stops at the rate limit. The first call over the limit is still
        // recorded, so that the log shows that the limit was exceeded.
        let call_count = call_count.unwrap_or_else(|| self.count_call_for_rate_limit(caller));
        if call_count <= CALLS_PER_SECOND_MAX + 1 {
            self.record_refused_call(caller, tool, &arguments, &refusal);
        }

        refusal.into()
    }

    /// Records a refused call of `tool`, with the delegation under which it was made.
    fn record_refused_call(
        &self,
        caller: &Caller,
        tool: &str,
        arguments: &Arguments<'_>,
        refusal: &Refusal,
    ) {
        const TOOL_NAME_CHARS_MAX: usize = 40;

        let delegation = &caller.delegation;
        let tool = truncate_text(tool, TOOL_NAME_CHARS_MAX);
        self.gateway.record_refusal(RefusedCall {
            address: caller.address,
            agent: Some(&caller.agent),
            database: arguments.optional_string("database").unwrap_or_default(),
            sqlstate: &refusal.sqlstate,
            reason: format!(
                "MCP tool {tool}: {} (delegation {} of {}: {})",
                refusal.message, delegation.id, delegation.person, delegation.purpose
            ),
        });
    }

    /// Counts a call, and returns the number of calls in the current second.
    fn count_call_for_rate_limit(&self, caller: &Caller) -> u32 {
        let now = self.gateway.now().seconds();
        let mut calls = self.call_counts.lock();
        let (second, count) = calls.entry(caller.delegation.id.clone()).or_default();
        *count = if *second == now { count.saturating_add(1) } else { 1 };
        *second = now;
        *count
    }

    /// Runs the tool named `tool`. A name other than those of the built-in tools refers to an
    /// approved template.
    async fn dispatch(
        &self,
        caller: &Caller,
        tool: &str,
        arguments: &Arguments<'_>,
    ) -> Result<ToolOutput, Refusal> {
        let parse_handle =
            || Handle::parse(arguments.required_string("handle")?, &caller.delegation.id);
        match tool {
            "databases" => {
                arguments.reject_unknown(&[])?;
                Ok(self.list_databases(caller))
            }
            "describe" => with_call_timeout(self.describe_tables(caller, arguments)).await,
            "query" => with_call_timeout(self.run_query(caller, arguments)).await,
            "propose_change" => self.propose_change(caller, arguments).await,
            "wait" => {
                arguments.reject_unknown(&["handle", "seconds"])?;
                let handle = parse_handle()?;
                let timeout = arguments.wait_timeout()?;
                let output = self
                    .wait_and_describe_change(caller, &handle, timeout, ChangeState::is_final)
                    .await;
                Ok(output)
            }
            "cancel" => {
                arguments.reject_unknown(&["handle"])?;
                let handle = parse_handle()?;
                self.changes.cancel(&handle);

                // The result reports the state in which the change has ended.
                let mut output = self
                    .wait_and_describe_change(caller, &handle, CALL_TIME_MAX, ChangeState::is_final)
                    .await;

                // A change that did not run is the aim of this tool, so it is not an error.
                if let Some(fields) = output.0.as_object_mut() {
                    fields.shift_remove("error");
                }
                Ok(output)
            }
            _ => self.run_template(caller, tool, arguments).await,
        }
    }

    /// Runs the tool for the template `name`. A template is a statement with parameters that was
    /// approved in advance.
    ///
    /// The template is filled with the call's arguments, and the resulting SQL is submitted like
    /// any other proposed change, so policy still checks it.
    async fn run_template(
        &self,
        caller: &Caller,
        name: &str,
        arguments: &Arguments<'_>,
    ) -> Result<ToolOutput, Refusal> {
        let templates = self.gateway.templates(caller);
        let Some(template) = templates.into_iter().find(|template| template.terms.name == name)
        else {
            return Err(Refusal::by_mcp_rule(
                "unknown_tool",
                sqlstate::NOT_SUPPORTED.0,
                "there is no such tool",
                "list the tools",
            ));
        };

        // Every parameter needs a value. The only other permitted argument is the idempotency key.
        let mut argument_names = Vec::new();
        let mut values = Vec::new();
        for parameter in &template.terms.parameters {
            values.push(arguments.template_parameter_value(parameter)?);
            argument_names.push(parameter.as_str());
        }
        argument_names.push("idempotency_key");
        arguments.reject_unknown(&argument_names)?;

        let Some(sql) = self.gateway.fill_template(&template, &values) else {
            return Err(Refusal::unavailable("the template is not valid"));
        };
        self.submit_change(caller, template.database, &sql, arguments).await
    }

    /// Returns the database that a call names, or the only one.
    fn resolve_database(
        &self,
        caller: &Caller,
        arguments: &Arguments<'_>,
    ) -> Result<String, Refusal> {
        match arguments.optional_string("database")? {
            "" => self.gateway.default_database(caller).ok_or_else(|| {
                Refusal::invalid_arguments(
                    "database is required",
                    "call databases to see the names",
                )
            }),
            named => Ok(named.to_owned()),
        }
    }

    fn list_databases(&self, caller: &Caller) -> ToolOutput {
        let delegation = &caller.delegation;
        let usage = self.gateway.usage(caller);
        let (databases, truncated) = truncate_to_fit(self.gateway.databases(caller));
        ToolOutput(json!({
            "databases": databases,
            "truncated": truncated,
            "delegation": {
                "id": delegation.id,
                "agent": caller.agent,
                "person": delegation.person,
                "purpose": delegation.purpose,
                "seconds_left": delegation.expires_at.since(self.gateway.now()).0 / 1_000,
            },
            "budget_left": delegation.budget.remaining_after(usage.used),
            "has_read": usage.has_read,
        }))
    }

    /// Runs the `describe` tool, which lists the tables that match a search, with their columns.
    async fn describe_tables(
        &self,
        caller: &Caller,
        arguments: &Arguments<'_>,
    ) -> Result<ToolOutput, Refusal> {
        arguments.reject_unknown(&["database", "search"])?;
        let database = self.resolve_database(caller, arguments)?;
        let search = arguments.optional_string("search")?;

        let (mut tables, mut has_more) =
            self.gateway.tables(caller, &database, search, TABLES_MAX).await?;

        // The best match is always shown. It loses a tenth of its columns at a time until it fits.
        if let Some(best_match) = tables.first_mut() {
            while serialized_size_in_result(&*best_match) > LIST_CHARS_MAX {
                let kept_columns = best_match.columns.len() * 9 / 10;
                best_match.columns.truncate(kept_columns);
                has_more = true;
            }
        }

        // Further tables are included as long as they fit.
        let (shown_tables, is_cut) = truncate_to_fit(tables);
        let is_truncated = has_more || is_cut;
        let engine = self.gateway.engine(&database);
        let output = ToolOutput(
            json!({ "engine": engine, "tables": shown_tables, "truncated": is_truncated }),
        );
        if !is_truncated {
            return Ok(output);
        }
        let advice = json!({ "next_step": "this is only a part; narrow the search" });
        Ok(output.with_fields(advice))
    }

    /// Runs the `query` tool, which executes one read-only statement and returns its rows.
    async fn run_query(
        &self,
        caller: &Caller,
        arguments: &Arguments<'_>,
    ) -> Result<ToolOutput, Refusal> {
        arguments.reject_unknown(&["database", "sql"])?;
        let sql = arguments.required_string("sql")?;
        let database = self.resolve_database(caller, arguments)?;

        // Sessions are pooled between calls. Policy rules can depend on the agent's delegation, the
        // database and the client's address, so a session is reused only if all three match.
        let key = SessionKey {
            delegation: caller.delegation.id.clone(),
            database,
            client: caller.address.ip(),
        };
        let mut connection = match self.take_idle_session(&key) {
            Some(connection) => connection,
            None => {
                let channel = SessionChannel::Query;
                let session = self.gateway.new_session_id();
                let request = SessionRequest { database: &key.database, channel, session };
                self.gateway.connect(caller, request).await?
            }
        };

        // Rows count against the agent's read budget, so the database is asked for no more rows
        // than a result can show.
        let rows_max = i32::try_from(QUERY_ROWS_MAX).unwrap_or(0);
        // This callback would report a wait for approval, which this tool does not track.
        let ignore_hold = |_: &str| {};
        let result = connection.run(sql, rows_max, &ignore_hold).await;

        // Return the session to the pool, unless it has sent a notice. It sends some notices only
        // once, such as the one about a filter on a masked column, and a later call would miss
        // them.
        if !connection.had_notice() {
            let mut idle_sessions = self.idle_sessions.lock();
            let pool = idle_sessions.entry(key).or_default();
            if pool.len() < IDLE_SESSIONS_MAX {
                pool.push(IdleSession { session: connection, last_call: self.gateway.now() });
            }
        }

        let rows = match result {
            Ok(completed) => completed.rows,
            Err(
                Failed::Rejected(refusal) | Failed::NeedsApproval(refusal) | Failed::Lost(refusal),
            ) => {
                return Err(refusal);
            }
        };

        let output = rows.to_output();
        if !rows.truncated {
            return Ok(output);
        }
        let advice = json!({ "next_step": "this is only a part of the result; filter, aggregate, or select fewer or shorter columns" });
        Ok(output.with_fields(advice))
    }

    fn take_idle_session(&self, key: &SessionKey) -> Option<Box<dyn GatewaySession>> {
        let mut idle = self.idle_sessions.lock();
        let own = idle.get_mut(key)?;
        std::iter::from_fn(|| own.pop())
            .find_map(|mut it| it.session.is_usable().then_some(it.session))
    }

    async fn propose_change(
        &self,
        caller: &Caller,
        arguments: &Arguments<'_>,
    ) -> Result<ToolOutput, Refusal> {
        arguments.reject_unknown(&["database", "sql", "idempotency_key"])?;
        let sql = arguments.required_string("sql")?;
        let database = self.resolve_database(caller, arguments)?;
        self.submit_change(caller, database, sql, arguments).await
    }

    async fn submit_change(
        &self,
        caller: &Caller,
        database: String,
        sql: &str,
        arguments: &Arguments<'_>,
    ) -> Result<ToolOutput, Refusal> {
        let began = tokio::time::Instant::now();
        let idempotency_key = arguments.optional_string("idempotency_key")?;
        let key = ChangeKey::new(&caller.delegation.id, &[&database, sql.trim(), idempotency_key]);
        let (handle, is_repeated) =
            self.changes.propose(caller, key, database, sql.to_owned()).await?;

        let time_left = CALL_TIME_MAX.saturating_sub(began.elapsed());
        let has_news = |state: &ChangeState| *state != ChangeState::Running;
        let output = self.wait_and_describe_change(caller, &handle, time_left, has_news).await;
        if !is_repeated {
            return Ok(output);
        }

        let note = "this call started nothing, and reports the same earlier call; to run the SQL again, pass a new idempotency_key";
        Ok(output.with_fields(json!({ "repeated": note })))
    }

    /// Waits for a change as [`Changes::wait_for_state`] does, and describes its state.
    async fn wait_and_describe_change(
        &self,
        caller: &Caller,
        handle: &Handle,
        patience: Duration,
        is_wanted: fn(&ChangeState) -> bool,
    ) -> ToolOutput {
        let state = self.changes.wait_for_state(caller, handle, patience, is_wanted).await;
        let requests = match state {
            ChangeState::Held(_) => self.changes.approval_requests(caller, &handle.session).await,
            _ => Vec::new(),
        };
        let output = state.into_output(requests.last(), self.console_url.as_deref());
        ToolOutput(json!({ "handle": handle.to_string() })).with_fields(output.0)
    }

    /// Closes idle sessions, and drops old results and counters.
    pub(crate) fn evict_idle_and_expired(&self) {
        let now = self.gateway.now();
        self.idle_sessions.lock().retain(|_, sessions| {
            sessions.retain(|it| it.last_call.plus(IDLE_SESSION_TTL) > now);
            !sessions.is_empty()
        });
        self.call_counts.lock().retain(|_, (second, _)| *second == now.seconds());
        self.changes.drop_expired_results();
    }
}

/// Limits the time of a read-only call. Dropping the call cancels its statement.
async fn with_call_timeout(
    call: impl Future<Output = Result<ToolOutput, Refusal>>,
) -> Result<ToolOutput, Refusal> {
    let answer = tokio::time::timeout(CALL_TIME_MAX + CALL_TIMEOUT_GRACE, call).await;
    answer.unwrap_or_else(|_| Err(Refusal::unavailable("the database did not answer in time")))
}

/// Returns the first items that fit into a result, and whether any were dropped.
fn truncate_to_fit<T: serde::Serialize>(mut items: Vec<T>) -> (Vec<T>, bool) {
    let count = items.len();
    let mut size = 0;
    items.retain(|item| {
        size += serialized_size_in_result(item);
        size <= LIST_CHARS_MAX
    });
    let is_cut = items.len() < count;
    (items, is_cut)
}
