//! Exchanges the user's control plane token for an edge or lake token. The new token serves as the
//! password and expires with the login.

use writ_model::config::DatabaseEngine;
use writ_node::token::Audience;
use writ_proto::v1;

use crate::client;
use crate::failure::{Failure, Result};
use crate::settings::{ClientSettings, decode_claims};

/// The credentials for an edge or the lake.
pub(crate) struct ServiceCredentials {
    /// The principal.
    pub(crate) principal: String,
    /// A token whose audience is that edge or lake.
    pub(crate) token: String,
    /// The database name to connect to. Empty for the lake.
    pub(crate) database: String,
    /// The database's engine, if the control plane was asked.
    pub(crate) engine: Option<DatabaseEngine>,
}

/// Returns credentials for the lake.
pub(crate) async fn for_lake(settings: &ClientSettings) -> Result<ServiceCredentials> {
    exchange(settings, async |_| Ok(Audience::Lake)).await
}

/// Returns credentials for the edges that serve `database`, which is `NAME` or `ENVIRONMENT/NAME`.
pub(crate) async fn for_database(
    settings: &ClientSettings,
    database: &str,
) -> Result<ServiceCredentials> {
    let mut name = database.rsplit_once('/').map_or(database, |(_, name)| name).to_owned();
    let mut engine = None;
    let credentials = exchange(settings, async |admin| {
        let found = client::find_database(admin, database).await?;
        engine = Some(client::engine_of(&found)?);
        name = found.name;
        format!("edge/{}", found.environment).parse::<Audience>().map_err(Failure::from)
    });
    let credentials = credentials.await?;
    Ok(ServiceCredentials { database: name, engine, ..credentials })
}

/// Exchanges the current token for one with `audience`. A token that is not for the control plane
/// is assumed to be the right one already, and is returned unchanged.
async fn exchange(
    settings: &ClientSettings,
    audience: impl AsyncFnOnce(&mut client::AdminClient) -> Result<Audience>,
) -> Result<ServiceCredentials> {
    let token = settings.session_token().await?;
    let claimed = decode_claims(&token)
        .ok_or_else(|| Failure::usage("this is not a Writ token; get one with `writ login`"))?;
    let principal = claimed.sub;
    if claimed.aud != Audience::ControlPlane {
        return Ok(ServiceCredentials { principal, token, database: String::new(), engine: None });
    }
    let mut admin = client::connect(settings).await?;
    let audience = audience(&mut admin).await?.to_string();
    let request = v1::IssueTokenRequest { audience, ..Default::default() };
    let token = admin.issue_token(request).await?.into_inner().token;
    Ok(ServiceCredentials { principal, token, database: String::new(), engine: None })
}
