//! A client's verified identity. It is kept for the whole session and checked again, because a
//! credential can be revoked at any time (C6).

use rustls::pki_types::CertificateDer;
use writ_enforcement::login::LoginMethod;
use writ_model::config::EdgeConfig;
use writ_model::{Actor, AuthenticationFacts, Delegation, PrincipalId, Timestamp};
use writ_node::token::VerifiedToken;

use crate::identity::client_certificates::ClientCas;
use crate::identity::login_options;

/// The verified identity of a client. Only an engine's authenticator creates one.
pub struct VerifiedIdentity {
    method: LoginMethod,
    credential: PresentedCredential,
}

/// The credential that a client presented, with the actor as of the login.
pub(crate) enum PresentedCredential {
    /// A token. The session also depends on the principal that had the token issued.
    Token(Box<VerifiedToken>),
    /// A password. Removing a password does not end sessions, so it can be rotated without
    /// interruption.
    Password(Actor),
    /// A certificate with its intermediates, and the time at which it was presented.
    Certificate(Actor, Vec<CertificateDer<'static>>, Timestamp),
}

impl VerifiedIdentity {
    pub(crate) fn new(credential: PresentedCredential, method: LoginMethod) -> Self {
        Self { method, credential }
    }

    #[cfg(test)]
    pub(crate) fn for_test(actor: Actor) -> Self {
        Self::new(PresentedCredential::Password(actor), LoginMethod::Scram)
    }

    fn actor(&self) -> &Actor {
        match &self.credential {
            PresentedCredential::Token(token) => token.actor(),
            PresentedCredential::Password(actor) | PresentedCredential::Certificate(actor, ..) => {
                actor
            }
        }
    }

    /// Returns the authenticated principal.
    pub(crate) fn principal(&self) -> &PrincipalId {
        &self.actor().principal.id
    }

    /// Returns the authentication method.
    pub(crate) fn method(&self) -> LoginMethod {
        self.method
    }

    /// Returns the facts of the login, if the client's token comes from single sign-on.
    pub(crate) fn sso_authentication_facts(&self) -> Option<&AuthenticationFacts> {
        match &self.credential {
            PresentedCredential::Token(token) => token.authentication(),
            PresentedCredential::Password(_) | PresentedCredential::Certificate(..) => None,
        }
    }

    /// Returns the delegation, if the client's token is for one.
    pub(crate) fn delegation(&self) -> Option<&Delegation> {
        match &self.credential {
            PresentedCredential::Token(token) => token.delegation(),
            PresentedCredential::Password(_) | PresentedCredential::Certificate(..) => None,
        }
    }

    /// Returns true if the client's access depends on `id`: the client is that principal, acts on
    /// its behalf, or has a token that it issued.
    pub(crate) fn depends_on_principal(&self, id: &PrincipalId) -> bool {
        let issued_by = match &self.credential {
            PresentedCredential::Token(token) => token.issued_by(),
            PresentedCredential::Password(_) | PresentedCredential::Certificate(..) => None,
        };
        issued_by == Some(id) || self.actor().is_or_acts_for(id)
    }

    /// Returns every id whose revocation ends this session: the principals that it depends on, and
    /// its token.
    pub(crate) fn principal_and_token_ids(&self) -> impl Iterator<Item = String> {
        let token = match &self.credential {
            PresentedCredential::Token(token) => Some(token),
            PresentedCredential::Password(_) | PresentedCredential::Certificate(..) => None,
        };
        let principals = std::iter::once(self.principal()).chain(self.actor().chain_ids());
        let principals = principals.chain(token.and_then(|token| token.issued_by()));
        principals.map(ToString::to_string).chain(token.map(|token| token.id().to_owned()))
    }

    /// Returns the id of the single sign-on login that the session's token comes from.
    pub(crate) fn single_sign_on_login(&self) -> Option<&str> {
        let PresentedCredential::Token(token) = &self.credential else { return None };
        let is_user = self.principal().kind() == writ_model::PrincipalKind::User;
        let is_from_login = token.authentication().is_some() && token.delegation().is_none();
        (is_user && is_from_login).then(|| token.id())
    }

    /// Returns true if the credential is still valid under `config`.
    pub(crate) fn is_valid_under(&self, config: &EdgeConfig) -> bool {
        self.are_principals_active(config)
            && self.is_certificate_trusted(client_cas(config).as_ref())
    }

    /// Returns true if every principal that the session depends on may still act. A principal that
    /// was disabled since the login fails this check, even if it was enabled again.
    pub(crate) fn are_principals_active(&self, config: &EdgeConfig) -> bool {
        if let PresentedCredential::Token(token) = &self.credential {
            return token.check_not_revoked(config).is_ok();
        }
        let now = config.actor(self.principal());
        now.is_ok_and(|now| now.token_generation() == self.actor().token_generation())
    }

    /// Returns true if `cas` trusts the client's certificate, or if the client used another
    /// credential.
    pub(crate) fn is_certificate_trusted(&self, cas: Option<&ClientCas>) -> bool {
        match &self.credential {
            PresentedCredential::Certificate(_, shown, at) => {
                cas.is_some_and(|cas| cas.accepts_chain_at(shown, *at))
            }
            PresentedCredential::Token(_) | PresentedCredential::Password(_) => true,
        }
    }
}

/// Returns the CAs that are trusted for client certificates, or `None` if there are no usable ones.
pub(crate) fn client_cas(config: &EdgeConfig) -> Option<ClientCas> {
    let rule = login_options(config)?.certificates.as_ref()?;
    ClientCas::from_rule(rule).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
    use writ_model::DurationMs;
    use writ_model::config::{Environment, StaleConfigAction, TokenKey};
    use writ_model::login::{CertificateLogin, CertificateNames, LoginOptions};
    use writ_node::token::{Audience, TokenClaims, TokenVerifier, issue};

    use super::*;
    use crate::identity::client_certificates::tests::{Issuer, ca, issue_cert, params};
    use crate::open_sessions::mailbox::EventReceiver;
    use crate::open_sessions::registry::testing::{
        config_with_principal, register_unchecked, session_handle,
    };
    use crate::open_sessions::registry::{SessionEvent, SessionRegistration, SessionRegistry};

    const NOW: Timestamp = Timestamp(1_700_000_000_000_000);

    fn robot() -> PrincipalId {
        "service:robot".parse().expect("an id")
    }

    fn open_session(
        sessions: &Arc<SessionRegistry>,
        by: PresentedCredential,
    ) -> (SessionRegistration, EventReceiver) {
        let (mut reach, incoming) = session_handle("service:robot", "s", &[0; 4]);
        reach.identity = Arc::new(VerifiedIdentity::new(by, LoginMethod::Token));
        (register_unchecked(sessions, reach), incoming)
    }

    /// Returns a token for the service, issued by Ada.
    fn token(config: &mut EdgeConfig) -> VerifiedToken {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[9; 32]).expect("a seed");
        let ed25519_public = pair.public_key().as_ref().to_vec();
        config.token_keys = vec![TokenKey { id: "t1".into(), ed25519_public }];
        let asked = Audience::Edge("prod".parse().expect("a name"));
        let expires_at = Timestamp(NOW.0 + 1_000_000);
        let actor = |id: &str| config.actor(&id.parse().expect("an id")).expect("an actor");
        let by = actor("user:ada");
        let actor = actor("service:robot");
        let claims =
            TokenClaims::new(&actor, Some(&by), asked.clone(), NOW, expires_at, "j".into());
        let pkcs8 = pair.to_pkcs8().expect("pkcs8");
        let token = issue(&claims, "t1", pkcs8.as_ref()).expect("issued");
        TokenVerifier::from(&*config).verify(&token, &asked, NOW).expect("verified")
    }

    #[test]
    fn token_session_ends_when_the_tokens_issuer_is_revoked() {
        let mut all = config_with_principal("service:robot", false);
        all.principals.extend(config_with_principal("user:ada", false).principals);
        let sessions = Arc::new(SessionRegistry::default());
        let (_place, mut events) =
            open_session(&sessions, PresentedCredential::Token(token(&mut all).into()));
        sessions.end_revoked_sessions(&all);
        sessions.end_sessions_depending_on(&"user:dana".parse().expect("an id"));
        assert!(events.try_recv().is_none(), "control: also after the token's own time");
        sessions.end_sessions_depending_on(&"user:ada".parse().expect("an id"));
        assert!(matches!(events.try_recv(), Some(SessionEvent::Revoked)));
        all.principals.extend(config_with_principal("user:ada", true).principals);
        sessions.end_revoked_sessions(&all);
        assert!(matches!(events.try_recv(), Some(SessionEvent::Revoked)), "where that was missed");
    }

    fn config_trusting(ca: Option<&Issuer>, names: CertificateNames) -> EdgeConfig {
        let certificates = ca.map(|ca| CertificateLogin { ca_pem: ca.pem(), names });
        let environment = Environment {
            name: "prod".parse().expect("a name"),
            staleness_max: DurationMs(1),
            when_stale: StaleConfigAction::Refuse,
            protected: true,
            console: Default::default(),
            logins: LoginOptions { certificates, oauth: None },
        };
        EdgeConfig {
            environment: Some(environment),
            ..config_with_principal("service:robot", false)
        }
    }

    #[test]
    fn certificate_session_ends_when_its_ca_is_no_longer_trusted() {
        let ours = ca("ours");
        let theirs = ca("theirs");
        let with_id = issue_cert(&params("writ://principal/service:robot"), &ours);
        let without = issue_cert(&params("https://robot.example"), &ours);
        let any = CertificateNames::UriOrCommonName;
        let ends = |certificate: &CertificateDer<'static>, next: &EdgeConfig| {
            let sessions = Arc::new(SessionRegistry::default());
            sessions.end_revoked_sessions(&config_trusting(Some(&ours), any));
            let actor = next.actor(&robot()).expect("an actor");
            let shown = PresentedCredential::Certificate(actor, vec![certificate.clone()], NOW);
            let (_place, mut events) = open_session(&sessions, shown);
            sessions.end_revoked_sessions(next);
            events.try_recv().is_some()
        };
        assert!(!ends(&with_id, &config_trusting(Some(&ours), any)), "control");
        assert!(!ends(&with_id, &config_trusting(Some(&ours), CertificateNames::Uri)), "control");
        assert!(ends(&without, &config_trusting(Some(&ours), CertificateNames::Uri)));
        assert!(ends(&with_id, &config_trusting(Some(&theirs), any)));
        assert!(ends(&with_id, &config_trusting(None, any)));
    }
}
