//! Key exchange on the curve P-521, for servers with `ssl_ecdh_curve = secp521r1`. rustls does not offer it.

use aws_lc_rs::agreement::{
    ECDH_P521, EphemeralPrivateKey, PublicKey, UnparsedPublicKey, agree_ephemeral,
};
use aws_lc_rs::rand::SystemRandom;
use rustls::crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved};

#[derive(Debug)]
pub(super) struct P521Group;

struct P521Exchange(EphemeralPrivateKey, PublicKey);

impl SupportedKxGroup for P521Group {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let keys = EphemeralPrivateKey::generate(&ECDH_P521, &SystemRandom::new())
            .and_then(|it| Ok((it.compute_public_key()?, it)));
        let (public, private) = keys.map_err(|_| Error::FailedToGetRandomBytes)?;
        Ok(Box::new(P521Exchange(private, public)))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

impl ActiveKeyExchange for P521Exchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        agree_ephemeral(
            self.0,
            UnparsedPublicKey::new(&ECDH_P521, peer),
            PeerMisbehaved::InvalidKeyShare.into(),
            |it| Ok(it.into()),
        )
    }

    fn pub_key(&self) -> &[u8] {
        self.1.as_ref()
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}
