//! What a client proved, kept for as long as its session lasts: what was looked at once may be over at any time (C6).

use rustls::pki_types::CertificateDer;
use writ_edge_core::login::Method;
use writ_model::config::EdgeConfig;
use writ_model::{Actor, PrincipalId, Timestamp};
use writ_proto::token::VerifiedToken;

use super::logins;
use crate::certificates::ClientCas;

/// Who a client proved to be. Only [`super::Authenticator::authenticate`] makes one.
pub struct Proven {
    method: Method,
    by: Evidence,
}

/// What it showed, with who it was then.
pub(super) enum Evidence {
    /// A token: whoever had it issued answers for it too.
    Token(VerifiedToken),
    /// A password. Sessions go on when it is taken away, so that it can be replaced without an interruption.
    Password(Actor),
    /// A certificate with those between it and its CA, and when it was shown.
    Certificate(Actor, Vec<CertificateDer<'static>>, Timestamp),
}

impl Proven {
    pub(super) fn new(by: Evidence, method: Method) -> Self {
        Self { method, by }
    }

    #[cfg(test)]
    pub(crate) fn of_test(actor: Actor) -> Self {
        Self::new(Evidence::Password(actor), Method::Scram)
    }

    fn actor(&self) -> &Actor {
        match &self.by {
            Evidence::Token(token) => token.actor(),
            Evidence::Password(actor) | Evidence::Certificate(actor, ..) => actor,
        }
    }

    /// Who.
    pub(crate) fn principal(&self) -> &PrincipalId {
        &self.actor().principal.id
    }

    /// How.
    pub(crate) fn method(&self) -> Method {
        self.method
    }

    /// Whether it is here by the right of `id`: it is that principal, acts for it, or has its token from it.
    pub(crate) fn rests_on(&self, id: &PrincipalId) -> bool {
        let issued_by = match &self.by {
            Evidence::Token(token) => token.issued_by(),
            Evidence::Password(_) | Evidence::Certificate(..) => None,
        };
        issued_by == Some(id) || self.actor().involves(id)
    }

    /// All that it rests on, as a revocation names it: principals, and its token.
    pub(crate) fn grounds(&self) -> impl Iterator<Item = String> {
        let token = match &self.by {
            Evidence::Token(token) => Some(token),
            Evidence::Password(_) | Evidence::Certificate(..) => None,
        };
        let principals = std::iter::once(self.principal()).chain(self.actor().chain_ids());
        let principals = principals.chain(token.and_then(VerifiedToken::issued_by));
        principals.map(ToString::to_string).chain(token.map(|token| token.id().to_owned()))
    }

    /// Whether it is still let in by what it showed.
    pub(crate) fn stands(&self, config: &EdgeConfig) -> bool {
        self.may_act(config) && self.is_trusted(client_cas(config).as_ref())
    }

    /// Whether everyone whose right it rests on may still act: not who was disabled since, also if it is enabled again.
    pub(crate) fn may_act(&self, config: &EdgeConfig) -> bool {
        if let Evidence::Token(token) = &self.by {
            return token.stands(config).is_ok();
        }
        let now = config.actor(self.principal());
        now.is_ok_and(|now| now.token_generation() == self.actor().token_generation())
    }

    /// Whether its certificate, where it showed one, is from one of these CAs.
    pub(crate) fn is_trusted(&self, cas: Option<&ClientCas>) -> bool {
        match &self.by {
            Evidence::Certificate(_, shown, at) => {
                cas.is_some_and(|cas| cas.would_let_in(shown, *at))
            }
            Evidence::Token(_) | Evidence::Password(_) => true,
        }
    }
}

/// Whose certificates let clients in; `None`: nobody's.
pub(crate) fn client_cas(config: &EdgeConfig) -> Option<ClientCas> {
    let rule = logins(config)?.certificates.as_ref()?;
    ClientCas::of(rule).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
    use writ_model::DurationMs;
    use writ_model::config::{Environment, TokenKey, WhenStale};
    use writ_model::login::{CertificateNames, ClientCertificates, Logins};
    use writ_proto::token::{Audience, Claims, TokenVerifier, issue};

    use super::*;
    use crate::certificates::tests::{Issuer, ca, issued, params};
    use crate::mailbox::EventReceiver;
    use crate::sessions::testing::{config, reach, take_in};
    use crate::sessions::{Place, SessionEvent, Sessions};

    const NOW: Timestamp = Timestamp(1_700_000_000_000_000);

    fn robot() -> PrincipalId {
        "service:robot".parse().expect("an id")
    }

    fn opened(sessions: &Arc<Sessions>, by: Evidence) -> (Place, EventReceiver) {
        let (mut reach, incoming) = reach("service:robot", "s", &[0; 4]);
        reach.proven = Arc::new(Proven::new(by, Method::Token));
        (take_in(sessions, reach), incoming)
    }

    /// The service's, issued by Ada.
    fn token(config: &mut EdgeConfig) -> VerifiedToken {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[9; 32]).expect("a seed");
        let ed25519_public = pair.public_key().as_ref().to_vec();
        config.token_keys = vec![TokenKey { id: "t1".into(), ed25519_public }];
        let asked = Audience::Edge("prod".parse().expect("a name"));
        let times = (NOW, Timestamp(NOW.0 + 1_000_000));
        let actor = |id: &str| config.actor(&id.parse().expect("an id")).expect("an actor");
        let (actor, by) = (actor("service:robot"), actor("user:ada"));
        let claims = Claims::new(&actor, Some(&by), asked.clone(), times, "j".into());
        let pkcs8 = pair.to_pkcs8().expect("pkcs8");
        let token = issue(&claims, "t1", pkcs8.as_ref()).expect("issued");
        TokenVerifier::from(&*config).verify(&token, &asked, NOW).expect("verified")
    }

    #[test]
    fn a_session_by_an_issued_token_ends_with_who_issued_it() {
        let mut all = config("service:robot", false);
        all.principals.extend(config("user:ada", false).principals);
        let sessions = Arc::new(Sessions::default());
        let (_place, mut told) = opened(&sessions, Evidence::Token(token(&mut all)));
        sessions.sweep(&all);
        sessions.revoke(&"user:dana".parse().expect("an id"));
        assert!(told.try_recv().is_none(), "control: also after the token's own time");
        sessions.revoke(&"user:ada".parse().expect("an id"));
        assert!(matches!(told.try_recv(), Some(SessionEvent::Revoked)));
        all.principals.extend(config("user:ada", true).principals);
        sessions.sweep(&all);
        assert!(matches!(told.try_recv(), Some(SessionEvent::Revoked)), "where that was missed");
    }

    fn trusting(ca: Option<&Issuer>, names: CertificateNames) -> EdgeConfig {
        let certificates = ca.map(|ca| ClientCertificates { ca_pem: ca.pem(), names });
        let environment = Environment {
            name: "prod".parse().expect("a name"),
            staleness_max: DurationMs(1),
            when_stale: WhenStale::Refuse,
            logins: Logins { certificates, oauth: None },
        };
        EdgeConfig { environment: Some(environment), ..config("service:robot", false) }
    }

    #[test]
    fn a_session_by_a_certificate_ends_when_its_ca_is_taken_away() {
        let (ours, theirs) = (ca("ours"), ca("theirs"));
        let with_id = issued(&params("writ://principal/service:robot"), &ours);
        let without = issued(&params("https://robot.example"), &ours);
        let any = CertificateNames::UriOrCommonName;
        let ends = |certificate: &CertificateDer<'static>, next: &EdgeConfig| {
            let sessions = Arc::new(Sessions::default());
            sessions.sweep(&trusting(Some(&ours), any));
            let actor = next.actor(&robot()).expect("an actor");
            let shown = Evidence::Certificate(actor, vec![certificate.clone()], NOW);
            let (_place, mut told) = opened(&sessions, shown);
            sessions.sweep(next);
            told.try_recv().is_some()
        };
        assert!(!ends(&with_id, &trusting(Some(&ours), any)), "control");
        assert!(!ends(&with_id, &trusting(Some(&ours), CertificateNames::Uri)), "control");
        assert!(ends(&without, &trusting(Some(&ours), CertificateNames::Uri)));
        assert!(ends(&with_id, &trusting(Some(&theirs), any)));
        assert!(ends(&with_id, &trusting(None, any)));
    }
}
