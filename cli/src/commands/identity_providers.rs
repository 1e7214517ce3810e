//! `writ identity-providers`: manages single sign-on and workload identity.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use writ_proto::v1;
use writ_proto::v1::federation_change::Change;
use writ_proto::v1::federation_setting::Kind;

use super::auth::read_secret_from_stdin;
use super::databases::print_submit_result;
use crate::args::{
    AddProvider, AddWorkload, IdentityProvidersCommand, IssuerArgs, MapGroup, ProviderPreset,
};
use crate::client::{self, AdminClient};
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::{print_result, print_rows_wrapped};
use crate::settings::ClientSettings;

/// Runs a `writ identity-providers` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: IdentityProvidersCommand,
) -> Result<CommandOutcome> {
    use IdentityProvidersCommand as Subcommand;

    // Each arm either returns, or yields a change and the message that reports its success.
    let (message, change) = match command {
        Subcommand::List => return list(settings).await,
        Subcommand::Add(provider) => {
            let message = format!("identity provider {} is added", provider.name);
            (message, build_add_provider_change(provider)?)
        }
        Subcommand::Remove { name } => {
            let message = format!("identity provider {name} is removed");
            (message, Change::RemoveProvider(name))
        }
        Subcommand::Map(args) => {
            let message = format!(
                "members of {} get {} at their next login or refresh",
                args.provider_group, args.group
            );
            let mapping = group_mapping_from_args(args);
            (message, build_add_trust_change(Kind::Mapping(mapping)))
        }
        Subcommand::Unmap(args) => {
            let message = format!("{} no longer grants {}", args.provider_group, args.group);
            let mapping = group_mapping_from_args(args);
            (message, Change::RemoveMapping(mapping))
        }
        Subcommand::Link { provider, user, subject } => {
            let message = format!("{user} now logs in with {provider}");
            let link = v1::AccountLink { provider, subject, user };
            (message, build_add_trust_change(Kind::Link(link)))
        }
        Subcommand::ScimToken { provider, revoke: false } => {
            return generate_and_print_scim_token(settings, provider).await;
        }
        Subcommand::ScimToken { provider, revoke: true } => {
            let message = format!("the SCIM token of {provider} is revoked");
            (message, Change::RemoveScimToken(provider))
        }
        Subcommand::AddWorkload(rule) => {
            let message = format!("workload rule {} is added", rule.name);
            (message, build_add_workload_change(rule)?)
        }
        Subcommand::RemoveWorkload { name } => {
            let message = format!("workload rule {name} is removed");
            (message, Change::RemoveWorkload(name))
        }
    };

    let mut admin = client::connect(settings).await?;
    let reply = submit_federation_change(&mut admin, change).await?;
    print_submit_result(settings, &message, reply)
}

/// Generates a SCIM token, and prints it alone on its line so that it can be captured.
async fn generate_and_print_scim_token(
    settings: &ClientSettings,
    provider: String,
) -> Result<CommandOutcome> {
    let token = format!("writ-scim-{}", hex::encode(writ_node::random::bytes::<32>()));
    let change = build_add_trust_change(scim_token_trust(provider, &token));
    submit_federation_change(&mut client::connect(settings).await?, change).await?;
    print_result(settings.format, &token, &json!({ "token": token }));
    Ok(CommandOutcome::Done)
}

/// Returns the trust that makes `token` the SCIM token of `provider`.
pub(crate) fn scim_token_trust(provider: String, token: &str) -> Kind {
    Kind::ScimToken(v1::ScimToken { provider, sha256: sha256(token) })
}

fn sha256(text: &str) -> Vec<u8> {
    aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, text.as_bytes()).as_ref().to_vec()
}

async fn submit_federation_change(
    admin: &mut AdminClient,
    change: Change,
) -> Result<v1::SubmitReply> {
    let request = v1::FederationChange { change: Some(change) };
    client::submit_with_approval(admin, false, async |admin| {
        admin.change_trust(request.clone()).await
    })
    .await
}

/// Returns the change that adds a trust.
pub(crate) fn build_add_trust_change(kind: Kind) -> Change {
    Change::Add(v1::FederationSetting { kind: Some(kind) })
}

fn build_add_provider_change(args: AddProvider) -> Result<Change> {
    let client_secret =
        args.client_secret_stdin.then(|| read_secret_from_stdin("client secret")).transpose()?;
    let provider = v1::IdentityProvider {
        name: args.name,
        issuer: Some(issuer_from_args(args.issuer)?),
        client_id: args.client_id,
        client_secret: client_secret.unwrap_or_default(),
        scopes: args.scopes,
        name_claim: args.name_claim.unwrap_or_default(),
        groups_claim: args.groups_claim,
        subject_is_oid: args
            .subject_claim
            .map_or(args.preset == Some(ProviderPreset::Entra), |it| it == "oid"),
        omitted_scopes: args.omitted_scopes,
        authorization_parameters: collect_claim_conditions(args.authorization_parameters)?,
        required_claims: collect_claim_conditions(args.required_claims)?,
    };
    Ok(build_add_trust_change(Kind::Provider(apply_preset_defaults(provider, args.preset))))
}

/// Fills in the settings of `preset` that `provider` leaves open.
pub(crate) fn apply_preset_defaults(
    mut provider: v1::IdentityProvider,
    preset: Option<ProviderPreset>,
) -> v1::IdentityProvider {
    match preset {
        Some(ProviderPreset::Okta | ProviderPreset::Entra) if provider.name_claim.is_empty() => {
            provider.name_claim = "preferred_username".to_owned()
        }
        Some(ProviderPreset::Google) => {
            for (name, value) in [("access_type", "offline"), ("prompt", "consent")] {
                provider
                    .authorization_parameters
                    .entry(name.to_owned())
                    .or_insert(value.to_owned());
            }
        }
        Some(ProviderPreset::Keycloak) => provider.omitted_scopes.push("offline_access".to_owned()),
        Some(ProviderPreset::Okta | ProviderPreset::Entra) | None => {}
    }
    provider
}

fn build_add_workload_change(args: AddWorkload) -> Result<Change> {
    let AddWorkload { name, issuer: platform, audience, claims, service } = args;
    let issuer = Some(issuer_from_args(platform)?);
    let claims = collect_claim_conditions(claims)?;
    Ok(build_add_trust_change(Kind::Workload(v1::WorkloadRule {
        name,
        issuer,
        audience,
        claims,
        service,
    })))
}

fn group_mapping_from_args(
    MapGroup { provider, provider_group, group }: MapGroup,
) -> v1::GroupMapping {
    v1::GroupMapping { provider, provider_group, group }
}

fn issuer_from_args(IssuerArgs { issuer, issuer_ca }: IssuerArgs) -> Result<v1::TokenIssuer> {
    let read =
        |path: &std::path::Path| std::fs::read_to_string(path).map_err(|e| file_error(path, e));
    let ca_pem = issuer_ca.as_deref().map(read).transpose()?.unwrap_or_default();
    Ok(v1::TokenIssuer { url: issuer, ca_pem })
}

fn collect_claim_conditions(pairs: Vec<(String, String)>) -> Result<BTreeMap<String, String>> {
    let mut conditions = BTreeMap::new();
    for (claim, value) in pairs {
        if conditions.insert(claim.clone(), value).is_some() {
            return Err(Failure::usage(format!("{claim} is given twice; give it one value")));
        }
    }
    Ok(conditions)
}

async fn list(settings: &ClientSettings) -> Result<CommandOutcome> {
    let reply = client::connect(settings).await?.list_trusts(v1::Empty {}).await?.into_inner();
    let list: Vec<Value> = reply.settings.into_iter().map(federation_setting_row).collect();
    let columns = [("KIND", "kind"), ("NAME", "name"), ("DETAILS", "details")];
    let none = "no identity providers yet; add one with `writ identity-providers add`";
    print_rows_wrapped(settings.format, &columns, &list, none);
    Ok(CommandOutcome::Done)
}

/// Describes one setting for `writ identity-providers list`.
fn federation_setting_row(setting: v1::FederationSetting) -> Value {
    let (kind, name, details) = match setting.kind {
        Some(Kind::Provider(provider)) => {
            let name = provider.name.clone();
            ("provider", name, describe_provider(provider))
        }
        Some(Kind::Mapping(v1::GroupMapping { provider, provider_group, group })) => {
            ("group", provider, format!("{provider_group:?} grants {group}"))
        }
        Some(Kind::Workload(v1::WorkloadRule { name, issuer, audience, claims, service })) => {
            let mut details =
                vec![service, describe_issuer(issuer), format!("audience {audience:?}")];
            details.extend(format_required_claims(claims));
            ("workload", name, details.join(", "))
        }
        Some(Kind::Link(v1::AccountLink { provider, subject, user })) => {
            ("link", provider, format!("subject {subject:?} is {user}"))
        }
        Some(Kind::ScimToken(v1::ScimToken { provider, sha256 })) => {
            let digest = hex::encode(sha256);
            ("scim", provider, format!("token with SHA-256 {digest:.16}…"))
        }
        // A newer control plane can send a kind that this version does not know.
        None => ("unknown", String::new(), "upgrade writ to see this entry".to_owned()),
    };

    json!({ "kind": kind, "name": name, "details": details })
}

/// Describes an identity provider's issuer, client and options in one line.
fn describe_provider(provider: v1::IdentityProvider) -> String {
    let mut details = vec![describe_issuer(provider.issuer)];
    details.push(format!("client {:?}", provider.client_id));

    // An option is listed only if its value differs from the default.
    let subject_claim = if provider.subject_is_oid { "oid" } else { "" };
    let options = [
        ("groups from", provider.groups_claim, "groups"),
        ("names from", provider.name_claim, ""),
        ("subject from", subject_claim.to_owned(), ""),
        ("scopes", provider.scopes.join(" "), ""),
        ("omitted scopes", provider.omitted_scopes.join(" "), ""),
    ];
    for (label, value, default) in options {
        if value != default {
            details.push(format!("{label} {value:?}"));
        }
    }

    for parameter in format_required_claims(provider.authorization_parameters) {
        details.push(format!("parameter {parameter}"));
    }
    details.extend(format_required_claims(provider.required_claims));
    details.join(", ")
}

fn format_required_claims(claims: BTreeMap<String, String>) -> impl Iterator<Item = String> {
    claims.into_iter().map(|(claim, value)| format!("{}={value:?}", claim.escape_debug()))
}

fn describe_issuer(issuer: Option<v1::TokenIssuer>) -> String {
    let v1::TokenIssuer { url, ca_pem } = issuer.unwrap_or_default();
    if ca_pem.is_empty() {
        return url;
    }
    format!("{url}, CA file with SHA-256 {}", hex::encode(sha256(&ca_pem)))
}
