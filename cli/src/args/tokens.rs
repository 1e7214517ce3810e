//! Arguments of `writ token`.

use clap::Subcommand;
use writ_node::token::Audience;

use super::parse_duration_ms;

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Print the token of your login, for the JSON API
    Print,
    /// Issue a token for yourself, your agent or (as an administrator) a service
    Issue {
        /// Principal that the token is for, such as agent:copilot [default: yourself]
        principal: Option<String>,
        /// Audience: edge/ENVIRONMENT, lake or control-plane [default: the edges of the only
        /// environment]
        #[arg(long = "for", value_name = "AUDIENCE")]
        audience: Option<Audience>,
        /// How long the token is valid, such as 30m or 8h
        ///
        /// By default, for the control plane's token lifetime, but no longer than your own login.
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms)]
        valid: Option<u64>,
    },
    /// List the valid tokens of agents and services
    ///
    /// Administrators and auditors see all tokens. Others see the tokens that they issued.
    List,
    /// Revoke a token and end the sessions that it opened
    Revoke {
        /// Token ID as shown by `writ token list`; with --all, a principal such as user:dana
        id: String,
        /// Revoke all tokens of the principal; it can still get new ones
        #[arg(long)]
        all: bool,
    },
}
