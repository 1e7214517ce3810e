//! Arguments of `writ databases`.

use clap::{Args, Subcommand, ValueEnum};
use writ_model::config::CredentialRef;
use writ_model::config::POOL_SIZE_DEFAULT;
use writ_model::label::LabelMode;
use writ_model::role::RoleRule;
use writ_model::server::SessionAttrs;

#[derive(Debug, Subcommand)]
pub(crate) enum DatabasesCommand {
    /// List databases
    List,
    /// Add a database to an environment, or replace an existing entry
    ///
    /// When replacing an entry, repeat all of its options.
    ///
    /// Waits up to 15 seconds for an edge of the environment to reach the database. That edge then creates the limited roles
    /// with which the database itself enforces masks, unless you pass --no-roles or --role.
    ///
    /// Exits with 1 if edges are connected but none reaches it, or if the roles cannot be created. The entry is saved either way.
    Add(Box<AddDatabase>),
    /// Remove a database from Writ; the PostgreSQL database itself is not changed
    Remove {
        /// Name of the database, or ENVIRONMENT/NAME
        name: String,
    },
    /// Set up or check the limited roles that sessions with masks use
    ///
    /// A database has one role for each set of readable columns, read-only or writing. Without --apply or --check,
    /// this prints the SQL for a DBA and changes nothing.
    Harden(Box<HardenArgs>),
    /// Show or override the classification of columns
    Classify {
        /// Name of the database, or ENVIRONMENT/NAME
        name: String,
        /// Column to show or override, as SCHEMA.TABLE.COLUMN; with --safe-view, SCHEMA.VIEW
        column: Option<String>,
        /// Classify the column with this tag, such as pii.email
        ///
        /// untrusted.text marks a column that outsiders write, and trusted.text one that they do not.
        /// Neither changes how the column is masked.
        #[arg(long, value_name = "TAG", requires = "column", conflicts_with = "harmless")]
        set: Option<String>,
        /// Classify the column as harmless, so that it needs no mask
        #[arg(long, requires = "column")]
        harmless: bool,
        /// Declare a view safe, so that masked principals get its real result
        ///
        /// The declaration lapses when the view, or anything that it uses, changes. PostgreSQL only.
        #[arg(long, requires = "column", conflicts_with_all = ["set", "harmless", "ahead"])]
        safe_view: bool,
        /// Remove the override, and return to automatic classification
        #[arg(long, requires = "column", conflicts_with_all = ["set", "harmless"])]
        reset: bool,
        /// Accept a column or a tag that does not exist yet
        #[arg(long, requires = "column")]
        ahead: bool,
        /// Reason to record with the override
        #[arg(long, default_value = "", hide_default_value = true)]
        reason: String,
        /// Also list harmless columns
        #[arg(long)]
        all: bool,
    },
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("needs_apply").multiple(true).requires("apply")
    .args(["admin_username", "role_prefix", "role_secret_file", "role_secret_variable", "role_secret_from"]))]
pub(crate) struct HardenArgs {
    /// Name of the database, or ENVIRONMENT/NAME
    pub(crate) name: String,
    /// List wrong privileges, and the triggers, views and policies that fail under the roles; exit with 1 if there are any
    #[arg(long, conflicts_with = "apply")]
    pub(crate) check: bool,
    /// Have an edge create or reset the roles, and drop unused ones
    ///
    /// If the database had no roles, this ends its open sessions.
    #[arg(long)]
    pub(crate) apply: bool,
    /// Also reset roles of the same names that are not known to be this database's
    #[arg(long, conflicts_with = "check")]
    pub(crate) take_over: bool,
    #[command(flatten)]
    pub(crate) administrator: AdministratorOptions,
    #[command(flatten)]
    pub(crate) roles: RoleOptions,
    /// Main port of an edge that serves the database [default: ask the control plane]
    #[arg(long, env = "WRIT_EDGE", value_name = "HOST:PORT")]
    pub(crate) edge: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct AddDatabase {
    /// Database name that clients connect to
    pub(crate) name: String,
    /// Environment whose edges serve the database
    #[arg(long)]
    pub(crate) environment: String,
    /// Group that owns the database
    #[arg(long, value_name = "GROUP")]
    pub(crate) owner: String,
    /// Kind of server: postgresql, or mysql for MySQL and MariaDB
    #[arg(long, default_value = writ_model::config::DatabaseEngine::USER_DEFAULT.as_str())]
    pub(crate) engine: writ_model::config::DatabaseEngine,
    /// Server as HOST[:PORT]; several servers, separated by commas, are tried in order
    #[arg(long)]
    pub(crate) host: String,
    /// Port for hosts that do not specify one [default: 5432, or 3306 for mysql]
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// Kind of server to choose: any, read-write, read-only, primary, standby or prefer-standby
    #[arg(long, value_name = "KIND", default_value_t)]
    pub(crate) target_session_attrs: SessionAttrs,
    /// Database name on the server [default: NAME]
    #[arg(long)]
    pub(crate) dbname: Option<String>,
    /// Role or account that the edge logs in as
    #[arg(long)]
    pub(crate) username: String,
    /// File on the edge's machine that contains the password
    #[arg(long, value_name = "FILE", conflicts_with = "password_variable")]
    pub(crate) password_file: Option<String>,
    /// Environment variable of the edge that contains the password
    #[arg(long, value_name = "VARIABLE")]
    pub(crate) password_variable: Option<String>,
    /// Secret store or cloud login that supplies the password
    ///
    /// The forms are `rds-iam`, `rds-iam:REGION`, `aws-secret:NAME`, `cloud-sql`, `azure`, `vault:database/static-creds/ROLE` and
    /// `vault:secret/data/PATH#FIELD`. The edge's credential_sources must list it, and its credential_hosts must list the host.
    #[arg(long, value_name = "SOURCE", conflicts_with_all = ["password_file", "password_variable"])]
    pub(crate) password_from: Option<CredentialRef>,
    #[command(flatten)]
    pub(crate) limited_roles: RoleChoice,
    /// TLS mode for connections from the edge to the server
    #[arg(long, default_value = "verify-full")]
    pub(crate) tls: TlsMode,
    #[command(flatten)]
    pub(crate) files: TlsFiles,
    /// Connection pooling mode
    #[arg(long, default_value = "session")]
    pub(crate) pooling: PoolingMode,
    /// Size of each edge's connection pool, with --pooling transaction
    #[arg(long, value_name = "N", default_value_t = POOL_SIZE_DEFAULT, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) connections_max: u16,
    /// Identity to report to the server in application_name: none, principal or session
    #[arg(long, value_name = "LABEL", default_value_t)]
    pub(crate) label: LabelMode,
    /// Map principals to a PostgreSQL role; repeatable, and the first match applies
    ///
    /// The forms are user:NAME=ROLE, group:NAME=ROLE and *=ROLE.
    #[arg(long = "role", value_name = "WHOM=ROLE", conflicts_with_all = ["RoleOptions", "admin_username"])]
    pub(crate) roles: Vec<RoleRule>,
    /// Tag that policies can refer to; repeatable
    #[arg(long = "tag", value_name = "NAME=VALUE")]
    pub(crate) tags: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct TlsFiles {
    /// Certificates to trust instead of the system's (PEM file on the edge's machine)
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca_file: Option<String>,
    /// Client certificate to present to the server (PEM file on the edge's machine)
    #[arg(long, value_name = "FILE", requires = "client_key_file")]
    pub(crate) client_certificate_file: Option<String>,
    /// Private key of the client certificate (PEM file on the edge's machine)
    #[arg(long, value_name = "FILE", requires = "client_certificate_file")]
    pub(crate) client_key_file: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RoleChoice {
    /// Create no roles: sessions with masks use the main login, and only the edge enforces masks
    #[arg(long, conflicts_with_all = ["RoleOptions", "admin_username"])]
    pub(crate) no_roles: bool,
    #[command(flatten)]
    pub(crate) options: RoleOptions,
    #[command(flatten)]
    pub(crate) administrator: AdministratorOptions,
}

#[derive(Debug, Args)]
pub(crate) struct RoleOptions {
    /// Start of the limited roles' names [default: NAME]
    #[arg(long, value_name = "PREFIX")]
    pub(crate) role_prefix: Option<String>,
    /// File on the edges' machines with the secret from which they derive the roles' passwords [default: the main login's password]
    #[arg(long, value_name = "FILE", group = "role_secret")]
    pub(crate) role_secret_file: Option<String>,
    /// Environment variable of the edges that contains that secret
    #[arg(long, value_name = "VARIABLE", group = "role_secret")]
    pub(crate) role_secret_variable: Option<String>,
    /// Secret store that supplies that secret, or a cloud login with whose tokens the roles log in, such as rds-iam
    #[arg(long, value_name = "SOURCE", group = "role_secret")]
    pub(crate) role_secret_from: Option<CredentialRef>,
}

#[derive(Debug, Default, Args)]
pub(crate) struct AdministratorOptions {
    /// Database login that creates the roles; the edge uses it once [default: the edge's main login]
    #[arg(long, value_name = "ROLE")]
    pub(crate) admin_username: Option<String>,
    /// Environment variable of this command that contains that login's password [default: read standard input]
    #[arg(long, value_name = "VARIABLE", requires = "admin_username")]
    pub(crate) admin_password_variable: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum TlsMode {
    /// Do not use TLS
    Disable,
    /// Use TLS, and verify the server's certificate only if --tls-ca-file is set
    Require,
    /// Use TLS, and verify the server's certificate but not its host name
    VerifyCa,
    /// Use TLS, and verify the server's certificate and host name
    VerifyFull,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum PoolingMode {
    /// Each session has its own server connection
    Session,
    /// Sessions share server connections, one transaction at a time
    Transaction,
}
