//! Opens a connection for a session, and checks that it has the expected role.

use writ_decision::limited_roles::LimitedRole;
use writ_edge_postgres::SessionNames;
use writ_edge_postgres::catalog::{NAME_RESOLUTION_QUERY, parse_name_resolution_row};
use writ_edge_postgres::policy_gate::hardening::{RoleFault, role_faults_query};
use writ_model::sqlstate::{self, SqlState};

use super::served::PostgresDatabase;
use crate::database::registry::DatabaseHandle;
use crate::engines::postgres::upstream::pool::{AcquireError, QUEUE_WAIT_MAX};
use crate::engines::postgres::upstream::{
    UpstreamConnection, affects_all_servers, connect as connect_upstream,
};
use crate::refusal::{ClientRefusal, unreachable_refusal};
use crate::upstream::{ConnectError, ConnectLimits};

/// The startup parameter that sets the session's role.
pub(crate) const ROLE_PARAMETER: &str = "role";

/// Names a limited role and its version in the parameters of a session that does not use the main login. It is part of a pool's key, so
/// two logins never share a connection. The server does not get this value.
pub(crate) const LIMITED_ROLE_PARAMETER: &str = "user";

/// Opens a database connection, and queries the settings that determine how names resolve in it.
pub(crate) async fn connect(
    served: &PostgresDatabase,
    parameters: &[(String, String)],
) -> Result<(UpstreamConnection, SessionNames), ClientRefusal> {
    let mut upstream = match requested_role(parameters) {
        // Boxed, so that sessions on the main login do not reserve the memory.
        Some(name) => Box::pin(connect_as_role(served, name, parameters)).await?,
        None => connect_upstream(served.main_login_target(), parameters, &ConnectLimits::default())
            .await
            .map_err(|error| connect_error_refusal(served, None, parameters, error))?,
    };

    let names = query_name_resolution(served, &mut upstream).await?;
    Ok((upstream, names))
}

/// Logs in as the limited role `name`, and checks that it has no fault that would expose masked columns.
async fn connect_as_role(
    served: &PostgresDatabase,
    name: &str,
    parameters: &[(String, String)],
) -> Result<UpstreamConnection, ClientRefusal> {
    let role = served.roles.followed.get(name).ok_or_else(|| {
        let reason = format!("the role {name} of this session was dropped");
        ClientRefusal::new(sqlstate::UPSTREAM_UNREACHABLE, reason, "connect again")
    })?;

    let login = served.login_as(Some(name));
    let limits = ConnectLimits::default();
    let mut connected = connect_upstream(login.target(), parameters, &limits).await;
    let is_rejected = connected.as_ref().is_err_and(ConnectError::is_credential_rejection);
    if is_rejected && served.restore_role_login(name).await {
        connected = connect_upstream(login.target(), parameters, &limits).await;
    }
    let mut upstream =
        connected.map_err(|error| connect_error_refusal(served, Some(&role), parameters, error))?;

    check_session_user(served, &role, &upstream.parameters)?;
    if let Some(fault) = query_first_role_fault(served, &role, &mut upstream).await? {
        let (description, _) = fault.description_and_remedy();
        upstream.close().await;
        let reason = format!("{description}, so it would not protect masked columns");
        return Err(unusable_role_refusal(served, &role, &reason));
    }
    Ok(upstream)
}

/// Returns the refusal for a connection attempt with these startup `parameters` that has failed.
fn connect_error_refusal(
    served: &DatabaseHandle,
    role: Option<&LimitedRole>,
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
        error => match role {
            Some(role) if affects_all_servers(&error) => {
                login_failed_refusal(served, role, &error.to_string())
            }
            Some(_) | None => log_and_refuse(served, &error),
        },
    }
}

/// Returns the first fault of the connection's role, if it has any.
async fn query_first_role_fault(
    served: &DatabaseHandle,
    role: &LimitedRole,
    upstream: &mut UpstreamConnection,
) -> Result<Option<RoleFault>, ClientRefusal> {
    let faults = upstream
        .query(&role_faults_query(served.database(), role))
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

/// Checks that the server's `reported` parameters name the role, because the edge checks the privileges of no other (E9).
fn check_session_user(
    served: &DatabaseHandle,
    role: &LimitedRole,
    reported: &[(String, String)],
) -> Result<(), ClientRefusal> {
    for (parameter, user) in reported {
        if parameter == "session_authorization" && *user != role.name {
            return Err(login_failed_refusal(
                served,
                role,
                &format!("the session has the user {user}"),
            ));
        }
    }
    Ok(())
}

/// Returns the name of the limited role in `parameters`, or `None` for the main login.
fn requested_role(parameters: &[(String, String)]) -> Option<&str> {
    let (_, value) = parameters.iter().find(|(name, _)| name == LIMITED_ROLE_PARAMETER)?;
    value.split(' ').next()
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
    role: &LimitedRole,
    reason: &str,
) -> ClientRefusal {
    tracing::warn!(
        database = served.database().name.as_str(),
        role = role.name,
        reason,
        "a limited role cannot log in"
    );
    unusable_role_refusal(served, role, "cannot log in")
}

/// Returns the error for a session whose limited role has a `problem`. There is no fallback to the main login.
fn unusable_role_refusal(
    served: &DatabaseHandle,
    role: &LimitedRole,
    problem: &str,
) -> ClientRefusal {
    let database = served.database().name.as_str();
    let kind = role.kind.as_str();
    let name = &role.name;
    ClientRefusal::new(
        sqlstate::UPSTREAM_UNREACHABLE,
        format!(
            "this session must use the {kind} {name} of the database {database}, and that role {problem}"
        ),
        format!(
            "ask an administrator to run `writ databases harden {database} --check`, or to check the edge's log"
        ),
    )
}
