//! Sets up machines: `writ init`, `writ join` and the tokens that connect them.

#[cfg(feature = "server")]
mod configs;
#[cfg(feature = "server")]
pub(crate) mod init;
#[cfg(feature = "server")]
pub(crate) mod join;
pub(crate) mod layout;
#[cfg(feature = "server")]
mod machine;
pub(crate) mod token;

use self::token::ClusterToken;
use crate::args::{JoinArgs, LoginArgs};
use crate::commands::auth;
use crate::failure::{CommandOutcome, Result};
use crate::settings::ClientSettings;

/// Runs `writ join`.
pub(crate) async fn join(settings: &ClientSettings, args: JoinArgs) -> Result<CommandOutcome> {
    let text = args.token.map_or_else(|| auth::read_secret_from_stdin("token"), Ok)?;
    let token = ClusterToken::parse(&text)?;
    match token.plane {
        #[cfg(not(feature = "server"))]
        Some(_) => Err(crate::planes::client_only_error()),
        #[cfg(feature = "server")]
        Some(plane) => join::set_up_node(settings, plane, &token, &args.machine).await,
        None if token.is_address_only() => {
            auth::login(&token.settings_for_user(settings).await?, &LoginArgs::default()).await
        }
        None => {
            auth::login(settings, &LoginArgs { invitation: Some(text), ..LoginArgs::default() })
                .await
        }
    }
}
