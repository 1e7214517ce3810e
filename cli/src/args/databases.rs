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
    /// Waits up to 15 seconds for an edge of the environment to reach the database.
    ///
    /// Exits with 1 if edges are connected but none reaches it. The entry is saved either way.
    Add(Box<AddDatabase>),
    /// Remove a database from Writ; the PostgreSQL database itself is not changed
    Remove {
        /// Name of the database, or ENVIRONMENT/NAME
        name: String,
    },
    /// Set up the limited roles or accounts that masked sessions use
    ///
    /// The restricted role reads unmasked columns. The writer role also changes rows. Without --apply
    /// or --check, this prints the SQL and changes nothing. The roles are named NAME_restricted and
    /// NAME_writer, unless the database already has others.
    Harden(Box<HardenArgs>),
    /// Show or override the classification of columns
    Classify {
        /// Name of the database, or ENVIRONMENT/NAME
        name: String,
        /// Column to show or override, as SCHEMA.TABLE.COLUMN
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
pub(crate) struct HardenArgs {
    /// Name of the database, or ENVIRONMENT/NAME
    pub(crate) name: String,
    /// Check the roles' privileges instead of printing the script; exit with 1 if they differ
    #[arg(long, conflicts_with = "apply")]
    pub(crate) check: bool,
    /// Create both roles, set their passwords, and make the edges use them; run this on an edge's machine
    ///
    /// This connects to the database directly. The first run ends the database's open sessions. A password file
    /// that does not exist is created. A variable or a Vault secret must exist already. For Vault, set
    /// VAULT_ADDR and run `vault login`. The edge's credential_sources and credential_hosts apply.
    #[arg(long)]
    pub(crate) apply: bool,
    /// The edge's credentials_dir, for the new password files [default: that of the main login's file]
    #[arg(long, value_name = "DIR", requires = "apply")]
    pub(crate) credentials_dir: Option<std::path::PathBuf>,
    /// PostgreSQL role that creates the roles [default: the edge's main login]
    #[arg(long, value_name = "ROLE", requires_all = ["apply", "admin_password_variable"])]
    pub(crate) admin_username: Option<String>,
    /// Environment variable that contains that role's password; its name starts with WRIT_CREDENTIAL_
    #[arg(long, value_name = "VARIABLE", requires = "admin_username")]
    pub(crate) admin_password_variable: Option<String>,
    #[command(flatten)]
    pub(crate) login: LimitedLogins,
    /// Address of an edge that serves the database [default: ask the control plane]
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
    /// Server as HOST[:PORT]; several PostgreSQL servers, separated by commas, are tried in order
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
    pub(crate) login: LimitedLogins,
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
    #[arg(long = "role", value_name = "WHOM=ROLE", conflicts_with_all = ["restricted_username", "writer_username"])]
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
pub(crate) struct LimitedLogins {
    /// Role for read-only sessions that may see no sensitive column (see `writ databases harden`)
    #[arg(long, value_name = "ROLE")]
    pub(crate) restricted_username: Option<String>,
    /// File on the edge's machine that contains the restricted role's password
    #[arg(long, value_name = "FILE", group = "restricted_password")]
    pub(crate) restricted_password_file: Option<String>,
    /// Environment variable of the edge that contains the restricted role's password
    #[arg(long, value_name = "VARIABLE", group = "restricted_password")]
    pub(crate) restricted_password_variable: Option<String>,
    /// Secret store or cloud login that supplies the restricted role's password
    #[arg(long, value_name = "SOURCE", group = "restricted_password")]
    pub(crate) restricted_password_from: Option<CredentialRef>,
    /// Role for other sessions that may see no sensitive column and need an approval for DDL
    #[arg(long, value_name = "ROLE")]
    pub(crate) writer_username: Option<String>,
    /// File on the edge's machine that contains the writer role's password
    #[arg(long, value_name = "FILE", group = "writer_password")]
    pub(crate) writer_password_file: Option<String>,
    /// Environment variable of the edge that contains the writer role's password
    #[arg(long, value_name = "VARIABLE", group = "writer_password")]
    pub(crate) writer_password_variable: Option<String>,
    /// Secret store or cloud login that supplies the writer role's password
    #[arg(long, value_name = "SOURCE", group = "writer_password")]
    pub(crate) writer_password_from: Option<CredentialRef>,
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
