//! Opens a connection for a session, and checks that it has the expected role.

use writ_edge_postgres::SessionNames;
use writ_edge_postgres::catalog::{NAME_RESOLUTION_QUERY, parse_name_resolution_row};
use writ_edge_postgres::policy_gate::hardening::{RoleFault, role_faults_query};
use writ_model::config::LoginKind;
use writ_model::sqlstate::{self, SqlState};

use crate::database::registry::DatabaseHandle;
use crate::engines::postgres::upstream::pool::{AcquireError, QUEUE_WAIT_MAX};
use crate::engines::postgres::upstream::{
    UpstreamConnection, affects_all_servers, connect as connect_upstream,
};
use crate::refusal::{ClientRefusal, unreachable_refusal};
use crate::upstream::{ConnectError, ConnectLimits, ConnectTarget};

/// The startup parameter that sets the session's role.
pub(crate) const ROLE_PARAMETER: &str = "role";

/// Names the kind of login and the version of its role in the parameters of a session that does not use the main login. It is part of a pool's key, so
/// two logins never share a connection. The server gets the user name from the database entry.
pub(crate) const LOGIN_KIND_PARAMETER: &str = "user";

/// Opens a database connection, and queries the settings that determine how names resolve in it.
pub(crate) async fn connect(
    served: &DatabaseHandle,
    parameters: &[(String, String)],
) -> Result<(UpstreamConnection, SessionNames), ClientRefusal> {
    // The edge has a main login, and may have limited roles. The parameters say which to use.
    let login = requested_login(parameters);
    let target = served
        .connect_target_for_login(login)
        .ok_or_else(|| unusable_role_refusal(served, login, "is not configured"))?;
    let connected = connect_upstream(target, parameters, &ConnectLimits::default()).await;
    let mut upstream =
        connected.map_err(|error| connect_error_refusal(served, login, parameters, error))?;

    // A limited role is meant to be unable to read masked columns. So check that the server has
    // really logged in as that role, and that the role has no fault that would expose them.
    if login != LoginKind::Main {
        check_session_user(served, login, target, &upstream.parameters)?;
        if let Some(fault) = query_first_role_fault(served, &mut upstream).await? {
            let (description, _) = fault.description_and_remedy();
            upstream.close().await;
            let reason = format!("{description}, so it would not protect masked columns");
            return Err(unusable_role_refusal(served, login, &reason));
        }
    }

    let names = query_name_resolution(served, &mut upstream).await?;
    Ok((upstream, names))
}

/// Returns the refusal for a connection attempt with these startup `parameters` that has failed.
fn connect_error_refusal(
    served: &DatabaseHandle,
    login: LoginKind,
    parameters: &[(String, String)],
    error: ConnectError,
) -> ClientRefusal {
    let sets_role = parameters.iter().any(|(name, _)| name == ROLE_PARAMETER);
    match error {
        ConnectError::Server(server) if sets_role => {
            set_role_failed_refusal(served.database().name.as_str(), &server.to_string())
        }
        // SQLSTATE class 22 means that the value of a client's startup parameter is invalid.
        ConnectError::Server(server) if server.sqlstate.starts_with("22") => {
            let hint = "correct or remove the startup parameter";
            ClientRefusal::new(SqlState("22023"), server.message, hint)
        }
        error if login != LoginKind::Main && affects_all_servers(&error) => {
            login_failed_refusal(served, login, &error.to_string())
        }
        other => log_and_refuse(served, &other),
    }
}

/// Returns the first fault of the connection's role, if it has any.
async fn query_first_role_fault(
    served: &DatabaseHandle,
    upstream: &mut UpstreamConnection,
) -> Result<Option<RoleFault>, ClientRefusal> {
    let faults = upstream
        .query(&role_faults_query())
        .await
        .map_err(|error| log_and_refuse(served, &error))?;
    let Some([Some(kind), Some(object)]) = faults.first().map(Vec::as_slice) else {
        return Ok(None);
    };

    let kind = String::from_utf8_lossy(kind).into_owned();
    let object = String::from_utf8_lossy(object).into_owned();
    Ok(Some(RoleFault { kind, object }))
}

/// Asks the server how it resolves names in this session.
async fn query_name_resolution(
    served: &DatabaseHandle,
    upstream: &mut UpstreamConnection,
) -> Result<SessionNames, ClientRefusal> {
    let rows = upstream
        .query(NAME_RESOLUTION_QUERY)
        .await
        .map_err(|error| log_and_refuse(served, &error))?;
    let row = rows
        .first()
        .ok_or_else(|| log_and_refuse(served, &"the search path query returned no row"))?;
    let columns: Vec<Option<&[u8]>> = row.iter().map(Option::as_deref).collect();
    let names =
        parse_name_resolution_row(&columns).map_err(|error| log_and_refuse(served, &error))?;
    Ok(names.into())
}

/// Logs `reason`, and returns a refusal that says only that the database is unreachable.
fn log_and_refuse(served: &DatabaseHandle, reason: &dyn std::fmt::Display) -> ClientRefusal {
    let database_name = served.database().name.as_str();
    tracing::warn!(database = database_name, %reason, "could not connect a session to the database");
    unreachable_refusal(database_name)
}

/// Checks that the server's `reported` parameters name the configured user of a limited login.
/// E9: the edge checks the privileges of the configured role only.
fn check_session_user(
    served: &DatabaseHandle,
    login: LoginKind,
    target: ConnectTarget<'_>,
    reported: &[(String, String)],
) -> Result<(), ClientRefusal> {
    for (parameter, user) in reported {
        if parameter == "session_authorization" && !target.database.logs_in_as(user) {
            let reason = format!(
                "its secret names the user {user}; only the main login can have alternating users"
            );
            return Err(login_failed_refusal(served, login, &reason));
        }
    }
    Ok(())
}

/// Returns the limited login that `parameters` name, or else the main login.
fn requested_login(parameters: &[(String, String)]) -> LoginKind {
    let is_named = |kind: &LoginKind| {
        parameters
            .iter()
            .any(|(name, value)| name == LOGIN_KIND_PARAMETER && value.starts_with(kind.as_str()))
    };
    LoginKind::LIMITED.into_iter().find(is_named).unwrap_or(LoginKind::Main)
}

/// Returns the error for a session that could not get a pooled connection.
pub(crate) fn pool_acquire_refusal(
    served: &DatabaseHandle,
    error: AcquireError<ClientRefusal>,
) -> ClientRefusal {
    let database = &served.database().name;
    match error {
        AcquireError::Connect(refused) => refused,
        AcquireError::Busy => ClientRefusal::new(
            SqlState("53300"),
            format!(
                "no connection to {database} became free in {} s: all pooled connections available to this principal are in use",
                QUEUE_WAIT_MAX.as_secs()
            ),
            "keep transactions shorter, or enlarge the pool with `writ databases add --connections-max`",
        ),
    }
}

/// Logs and returns the error for a session that cannot assume its role.
pub(crate) fn set_role_failed_refusal(database: &str, reason: &str) -> ClientRefusal {
    tracing::warn!(database, reason, "a session could not act as its role");
    ClientRefusal::new(
        sqlstate::UPSTREAM_UNREACHABLE,
        format!("the database {database} does not let this session act as its role: {reason}"),
        "ask the database owner to create the role and grant it to the edge's login role",
    )
}

pub(crate) fn login_failed_refusal(
    served: &DatabaseHandle,
    login: LoginKind,
    reason: &str,
) -> ClientRefusal {
    tracing::warn!(
        database = served.database().name.as_str(),
        reason,
        "the {} cannot log in",
        login.as_str()
    );
    unusable_role_refusal(served, login, "cannot log in")
}

/// Returns the error for a session whose limited role has a `problem`. There is no fallback to the main login.
pub(crate) fn unusable_role_refusal(
    served: &DatabaseHandle,
    login: LoginKind,
    problem: &str,
) -> ClientRefusal {
    let database = served.database().name.as_str();
    let login = login.as_str();
    ClientRefusal::new(
        sqlstate::UPSTREAM_UNREACHABLE,
        format!(
            "this session must use the {login} of the database {database}, and that role {problem}"
        ),
        format!(
            "ask an administrator to run `writ databases harden {database} --check`, or to check the edge's log"
        ),
    )
}
