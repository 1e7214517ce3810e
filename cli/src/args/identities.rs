//! Arguments of `writ identities`.

use std::path::PathBuf;

use clap::Subcommand;

use super::parse_duration_ms;

#[derive(Debug, Subcommand)]
pub(crate) enum IdentitiesCommand {
    /// List users, services and agents
    List,
    /// Add a user, a service or an agent
    Add {
        /// Principal ID, such as user:dana, service:billing or agent:copilot
        id: String,
        /// Display name [default: the ID]
        #[arg(long, default_value = "", hide_default_value = true)]
        name: String,
        /// Group to add the principal to; repeatable
        #[arg(long = "group", value_name = "GROUP")]
        groups: Vec<String>,
        /// Principal that the agent acts on behalf of
        #[arg(long, default_value = "", hide_default_value = true, value_name = "PRINCIPAL")]
        on_behalf_of: String,
    },
    /// Disable a principal and end its sessions
    Disable {
        /// Principal ID, such as user:dana
        id: String,
    },
    /// Re-enable a disabled principal
    Enable {
        /// Principal ID, such as user:dana
        id: String,
    },
    /// Replace a principal's group memberships
    Groups {
        /// Principal ID, such as user:dana
        id: String,
        /// All groups that the principal should belong to
        #[arg(required_unless_present = "none")]
        groups: Vec<String>,
        /// Remove the principal from all groups
        #[arg(long, conflicts_with = "groups")]
        none: bool,
    },
    /// Invite a user, who then runs `writ join`
    Invite {
        /// User to invite, such as user:dana
        id: String,
        /// How long the invitation is valid, such as 1h [default: 1d]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms)]
        valid: Option<u64>,
    },
    /// Confirm that an invited user, and not the inviter, has the login key
    ///
    /// Until then, the inviter and the user count as one person in approvals. Ask the user to read out the fingerprint
    /// from `writ whoami` or the console, in person or in a call. Do not take it from the inviter. If the user reads it in a
    /// browser, also ask for the page's address, because the inviter's link can lead to an imitation.
    ///
    /// An administrator other than the inviter confirms the key. While there is none, use --local.
    Confirm {
        /// User whose key it is, such as user:dana
        id: String,
        /// Fingerprint that the user has read out
        #[arg(long)]
        fingerprint: String,
        /// Use the keys of this control plane machine instead of a login; evidence packs report this
        #[arg(long)]
        local: bool,
        /// Configuration file of this control plane node [default: /etc/writ/control-plane.toml]
        #[arg(long, value_name = "FILE", requires = "local")]
        config: Option<PathBuf>,
    },
    /// Manage the passwords of services
    Password {
        #[command(subcommand)]
        command: PasswordCommand,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum PasswordCommand {
    /// List a service's passwords
    List {
        /// Service ID, such as service:billing
        id: String,
    },
    /// Add a password to a service; an existing password stays valid
    ///
    /// The password is generated on this machine and shown only once.
    Set {
        /// Service ID, such as service:billing
        id: String,
        /// Environment in which the password is valid; repeatable [default: the only environment]
        #[arg(long = "environment", value_name = "NAME")]
        environments: Vec<String>,
        /// Read the password from standard input instead of generating one
        #[arg(long)]
        stdin: bool,
    },
    /// Remove a password; sessions that it opened continue
    Remove {
        /// Service ID, such as service:billing
        id: String,
        /// Password number, as shown by `writ identities password list`
        number: u32,
    },
}
