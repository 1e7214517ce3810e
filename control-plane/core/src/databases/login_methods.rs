//! Validates an environment's client login methods, and requires a second administrator to enable
//! or change one.
//!
//! The holder of a trusted client CA's key can log in as anyone, and the OAuth issuer receives
//! users' logins (C6). The shell has already checked that the certificates parse.

use serde::{Deserialize, Serialize};
use writ_model::config::Environment;
use writ_model::login::{CertificateLogin, LoginOptions, OauthIssuer};
use writ_model::{DurationMs, EnvironmentName, EventSeq, Timestamp};

use crate::confusable_names;
use crate::envelope::EventEnvelope;
use crate::event::{ActorName, Event};
use crate::identity::administrators;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The maximum size of an environment's client CA certificates, in bytes of PEM.
pub const CLIENT_CA_BYTES_MAX: usize = 64 * 1024;
/// The maximum length of an issuer URL, and of a scope, in bytes.
pub const ISSUER_BYTES_MAX: usize = 1_024;
/// How long a proposed change waits for a second administrator.
pub const LOGINS_WAIT_MAX: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);

/// A proposed change to an environment's login methods that awaits a second administrator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingLoginChange {
    /// The event that proposed the change.
    pub event: EventSeq,
    /// The administrator who proposed it.
    pub by: ActorName,
    /// All of the environment's login methods after the change.
    pub logins: LoginOptions,
    /// The deadline for confirming it.
    pub expires_at: Timestamp,
}

impl PendingLoginChange {
    /// Returns the change's name. Every proposal has a different name, so that nobody confirms a
    /// change that they have not seen.
    #[must_use]
    pub fn name(&self, environment: &EnvironmentName) -> String {
        format!("{environment}@{}", self.event)
    }
}

/// Returns the login methods that apply until `new` is confirmed. Removals take effect immediately;
/// additions and changes do not.
fn meanwhile(known: Option<&Environment>, new: &LoginOptions) -> LoginOptions {
    let LoginOptions { certificates, oauth } = known.map(|e| e.logins.clone()).unwrap_or_default();
    LoginOptions {
        certificates: certificates.filter(|_| new.certificates.is_some()),
        oauth: oauth.filter(|_| new.oauth.is_some()),
    }
}

pub(crate) fn set_environment(
    state: &ControlState,
    (actor, at): (&ActorName, Timestamp),
    new: &Environment,
) -> Result<Vec<Event>, Refusal> {
    check(&new.logins)?;
    let known = state.environments.get(&new.name);
    if known.is_none() {
        let all = state.environments.keys().map(EnvironmentName::as_str);
        confusable_names::is_distinct(new.name.as_str(), all)?;
    }
    // An environment is protected unless the command says otherwise, or it is older than the setting.
    let is_older = known.is_some_and(|known| known.protected.is_none());
    let protected = new.protected.or(Some(true).filter(|_| !is_older));
    let protected = writ_model::config::stored_protection(new.name.as_str(), protected);
    let new = &Environment { protected, ..new.clone() };
    let waiting = state.logins_waiting.get(&new.name);
    let closed = meanwhile(known, &new.logins);
    if closed == new.logins || !state.has_another_administrator(actor, at) {
        if known == Some(new) && waiting.is_none() {
            return Ok(Vec::new());
        }
        return Ok(vec![Event::EnvironmentSet { environment: new.clone() }]);
    }
    // A service's token is held by some person, who could then also confirm the change.
    administrators::in_person(state, actor, at)?;
    let environment = Environment { logins: closed, ..new.clone() };
    let is_same = |w: &PendingLoginChange| w.logins == new.logins && w.expires_at > at;
    let mut events = Vec::new();
    if known != Some(&environment) {
        events.push(Event::EnvironmentSet { environment });
    } else if waiting.is_some_and(is_same) {
        return Ok(events);
    }
    let (environment, logins) = (new.name.clone(), new.logins.clone());
    let expires_at = at.plus(LOGINS_WAIT_MAX);
    events.push(Event::LoginsProposed { environment, logins, expires_at });
    Ok(events)
}

/// Confirms a proposed change as the second administrator.
pub(crate) fn confirm(
    state: &ControlState,
    (actor, at): (&ActorName, Timestamp),
    change: &str,
) -> Result<Vec<Event>, Refusal> {
    administrators::in_person(state, actor, at)?;
    let mut all = state.logins_waiting.iter().filter(|(_, waiting)| waiting.expires_at > at);
    let found = all.find(|(environment, waiting)| waiting.name(environment) == change);
    let found = found.and_then(|(name, waiting)| Some((state.environments.get(name)?, waiting)));
    let (environment, waiting) = found.ok_or_else(|| Refusal::NotFound {
        what: "pending environment change",
        name: change.to_owned(),
        list: "writ environments list",
    })?;
    let command = format!("writ environments add {}", environment.name);
    administrators::may_confirm(state, actor, &waiting.by, &command)?;
    let environment = Environment { logins: waiting.logins.clone(), ..environment.clone() };
    Ok(vec![Event::EnvironmentSet { environment }])
}

/// Applies a `LoginsProposed` event.
pub(crate) fn proposed(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::LoginsProposed { environment, logins, expires_at } = &envelope.event else {
        return;
    };
    let (event, by) = (envelope.seq, envelope.actor.clone());
    let waiting = PendingLoginChange { event, by, logins: logins.clone(), expires_at: *expires_at };
    state.logins_waiting.insert(environment.clone(), waiting);
}

fn check(logins: &LoginOptions) -> Result<(), Refusal> {
    let LoginOptions { certificates, oauth } = logins;
    if let Some(CertificateLogin { ca_pem, names: _ }) = certificates
        && ca_pem.len() > CLIENT_CA_BYTES_MAX
    {
        return Err(Refusal::Invalid(format!(
            "the client CA certificates have {} bytes, and the limit is {CLIENT_CA_BYTES_MAX}; remove some",
            ca_pem.len()
        )));
    }
    oauth.as_ref().map_or(Ok(()), issuer)
}

fn issuer(issuer: &OauthIssuer) -> Result<(), Refusal> {
    let OauthIssuer { url, scope } = issuer;
    let host = url.strip_prefix("https://").unwrap_or_default();
    let is_url = |byte: u8| byte.is_ascii_graphic() && !b"?#\"\\<>".contains(&byte);
    if host.is_empty() || !host.bytes().all(is_url) || url.len() > ISSUER_BYTES_MAX {
        return Err(Refusal::Invalid(format!(
            "invalid issuer URL {url:?}; expected https://HOST and a path, without a query, in at most {ISSUER_BYTES_MAX} bytes"
        )));
    }
    let is_scope = |byte: u8| matches!(byte, b' ' | b'!' | b'#'..=b'[' | b']'..=b'~');
    if scope.trim().is_empty() || !scope.bytes().all(is_scope) || scope.len() > ISSUER_BYTES_MAX {
        return Err(Refusal::Invalid(format!(
            "invalid scope {scope:?}; expected words separated by spaces, in at most {ISSUER_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use writ_model::login::CertificateNames;

    use super::*;

    fn with(url: &str, scope: &str) -> Result<(), Refusal> {
        check(&LoginOptions {
            certificates: None,
            oauth: Some(OauthIssuer { url: url.into(), scope: scope.into() }),
        })
    }

    #[test]
    fn an_issuer_has_an_address_and_a_scope() {
        with("https://id.example/realms/a", "openid postgres").expect("control");
        for url in ["", "https://", "http://id.example", "https://id.example?x", "https://a b"] {
            assert!(matches!(with(url, "openid"), Err(Refusal::Invalid(_))), "{url}");
        }
        for scope in ["", " ", "open\"id", "open\nid", "ö"] {
            assert!(
                matches!(with("https://id.example", scope), Err(Refusal::Invalid(_))),
                "{scope}"
            );
        }
    }

    #[test]
    fn certificates_are_bounded() {
        let with = |bytes| {
            let names = CertificateNames::Uri;
            let certificates = Some(CertificateLogin { ca_pem: "x".repeat(bytes), names });
            check(&LoginOptions { certificates, oauth: None })
        };
        with(CLIENT_CA_BYTES_MAX).expect("control");
        assert!(matches!(with(CLIENT_CA_BYTES_MAX + 1), Err(Refusal::Invalid(_))));
    }
}
