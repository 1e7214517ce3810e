//! Arguments of `writ identity-providers`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum IdentityProvidersCommand {
    /// List providers, group mappings and workload rules
    List,
    /// Add an OpenID Connect provider, or replace its settings
    ///
    /// At the provider, register a native application with the redirect URI
    /// http://127.0.0.1:8765/callback.
    Add(AddProvider),
    /// Remove a provider, and end the sessions of its users
    Remove {
        /// Name of the provider
        name: String,
    },
    /// Give the members of a provider's group a group in Writ
    Map(MapGroup),
    /// Remove a group mapping, and the memberships that it granted
    Unmap(MapGroup),
    /// Move an existing user to single sign-on; their login keys stop working
    Link {
        /// Name of the provider
        provider: String,
        /// User ID, such as user:dana
        user: String,
        /// The user's subject (`sub` or `oid` claim) at the provider
        #[arg(long)]
        subject: String,
    },
    /// Create the token with which a provider pushes users and groups over SCIM
    ///
    /// The token is shown only once. It replaces the provider's previous token.
    ScimToken {
        /// Name of the provider
        provider: String,
        /// Revoke the provider's token instead
        #[arg(long)]
        revoke: bool,
    },
    /// Let CI jobs or pods log in as a service with their platform's JWT
    AddWorkload(AddWorkload),
    /// Remove a workload rule, and revoke all tokens of its service
    RemoveWorkload {
        /// Name of the rule
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct IssuerArgs {
    /// Issuer URL, exactly as in the `iss` claim
    #[arg(long, value_name = "URL")]
    pub(crate) issuer: String,
    /// CA certificate of the issuer (PEM) [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    pub(crate) issuer_ca: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct AddProvider {
    /// Name of the provider, such as okta
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) issuer: IssuerArgs,
    /// Use the settings that this kind of provider needs
    #[arg(long)]
    pub(crate) preset: Option<ProviderPreset>,
    /// Writ's client ID at the provider
    #[arg(long, value_name = "ID")]
    pub(crate) client_id: String,
    /// Read a client secret from standard input
    #[arg(long)]
    pub(crate) client_secret_stdin: bool,
    /// Additional scope to request; repeatable
    #[arg(long = "scope", value_name = "SCOPE")]
    pub(crate) scopes: Vec<String>,
    /// Standard scope not to request: email, profile, offline_access or groups; repeatable
    #[arg(long = "omit-scope", value_name = "SCOPE")]
    pub(crate) omitted_scopes: Vec<String>,
    /// Parameter to add to the browser's authorization request; repeatable
    #[arg(long = "auth-param", value_name = "NAME=VALUE", value_parser = parse_claim_condition)]
    pub(crate) authorization_parameters: Vec<(String, String)>,
    /// Claim that names new users [default: a verified email, or preferred_username]
    #[arg(long, value_name = "CLAIM")]
    pub(crate) name_claim: Option<String>,
    /// Claim that identifies users [default: sub, or oid with --preset entra]
    #[arg(long, value_name = "CLAIM", value_parser = ["sub", "oid"])]
    pub(crate) subject_claim: Option<String>,
    /// Claim that lists a user's groups; for a nested one, a path such as realm_access.roles
    #[arg(long, value_name = "CLAIM", default_value = "groups")]
    pub(crate) groups_claim: String,
    /// Admit only users with this claim value; repeatable
    #[arg(long = "require-claim", value_name = "CLAIM=VALUE", value_parser = parse_claim_condition)]
    pub(crate) required_claims: Vec<(String, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ProviderPreset {
    /// Name users by their Okta login, as Okta's SCIM does
    Okta,
    /// Identify users by their object ID, and name them by their user principal name
    Entra,
    /// Ask for a refresh token in Google's way
    Google,
    /// Ask for no offline token, so that a login ends with its Keycloak session
    Keycloak,
}

#[derive(Debug, Args)]
pub(crate) struct MapGroup {
    /// Name of the provider
    pub(crate) provider: String,
    /// Group at the provider, as it appears in the groups claim
    pub(crate) provider_group: String,
    /// Group in Writ, such as developers
    pub(crate) group: String,
}

#[derive(Debug, Args)]
pub(crate) struct AddWorkload {
    /// Name of the rule, such as deploy-job
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) issuer: IssuerArgs,
    /// Audience that the JWT must have
    #[arg(long)]
    pub(crate) audience: String,
    /// Claim value that the JWT must have; repeatable
    ///
    /// A value that ends in `/*` or `:*` matches by prefix.
    #[arg(long = "claim", value_name = "CLAIM=VALUE", value_parser = parse_claim_condition, required = true)]
    pub(crate) claims: Vec<(String, String)>,
    /// Service that the workload acts as, such as service:ci
    #[arg(long)]
    pub(crate) service: String,
}

fn parse_claim_condition(text: &str) -> Result<(String, String), String> {
    let (claim, value) = text.split_once('=').ok_or("use the form CLAIM=VALUE")?;
    Ok((claim.to_owned(), value.to_owned()))
}
