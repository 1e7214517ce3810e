//! The private keys that a running control plane node uses, and how they follow a rotation.
//!
//! [`writ_control_core::key_rotation`] describes the steps of a rotation.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;
use writ_control_core::ControlState;
use writ_model::crypto::{SHA256_BYTES, Sha256};
use writ_model::{EnvironmentName, Secret, Timestamp};
use writ_node::KeyFiles;

use crate::ids::{IdGenerator, REQUEST, RandomSource, RequestId};
use crate::pki::ca::{CaError, CertificateSubject};
use crate::pki::key_files::{
    KeyGeneration, KeysError, KeysInUse, SigningKey, key_generation_path, write_key_file,
};
use crate::pki::sealing::{PasswordSealer, disclosure_key};
use crate::pki::value_sealer::ValueSealer;

/// The keys of a node at one step of a rotation.
pub(crate) struct KeySet {
    in_use: KeysInUse,
    /// Every generation on disk. The last one is from the first start.
    generations: Vec<Arc<KeyGeneration>>,
    /// The generation that signs tokens, and the certificates of edges and lakes.
    pub(crate) current: Arc<KeyGeneration>,
    /// The generation that signs this node's own certificates. It is the staged one as soon as the
    /// node has it, so peers accept the node after the activation even if it missed that event.
    pub(crate) own_issuer: Arc<KeyGeneration>,
    /// The CA certificates that edges, lakes and clients should trust, in PEM format.
    pub(crate) trusted_pem: String,
    /// Encrypts password verifiers. It decrypts with every generation, because the log keeps them.
    pub(crate) password_sealer: PasswordSealer,
    /// Encrypts the client secrets in the log. It also decrypts with every generation.
    pub(crate) stored_values: ValueSealer,
    /// Encrypts the login state that clients hold. It decrypts only with trusted generations,
    /// because a holder of a retired key could forge that state.
    pub(crate) client_values: ValueSealer,
    /// Accepts certificates from the current CA and its successors.
    member_verifier: Arc<dyn ClientCertVerifier>,
    /// Also accepts certificates from the overlapping CAs.
    fleet_verifier: Arc<dyn ClientCertVerifier>,
}

/// Returns a verifier that accepts certificates from the CAs of `generations`, and clients without
/// a certificate.
fn client_verifier<'a>(
    generations: impl Iterator<Item = &'a Arc<KeyGeneration>>,
) -> Result<Arc<dyn ClientCertVerifier>, CaError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(generations.map(|keys| keys.ca.der().clone()));
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    builder.allow_unauthenticated().build().map_err(|e| CaError::Authority(e.to_string()))
}

fn encryption_seeds<'a>(
    generations: impl Iterator<Item = &'a Arc<KeyGeneration>>,
) -> Vec<&'a [u8]> {
    generations.map(|keys| keys.encryption_seed.expose().as_slice()).collect()
}

impl KeySet {
    /// Builds the set of keys that a node works with.
    ///
    /// Each key rotation creates a generation of keys. `in_use` names the `current` one, which
    /// signs, the `overlapping` earlier ones, which are still trusted, and the `staged` one, which
    /// is about to become current. Fails if the current one is not among `generations`.
    fn new(in_use: KeysInUse, generations: Vec<Arc<KeyGeneration>>) -> Result<Self, KeysError> {
        // A generation is identified by the id of its token key.
        let find_generation = |id: &String| generations.iter().find(|keys| keys.token.id == *id);
        let current = match &in_use.current {
            Some(id) => find_generation(id),
            // Before any rotation, the generation from the first start is current. It is the last
            // one.
            None => generations.last(),
        };
        let Some(current) = current else {
            return Err(KeysError::Missing(in_use.current.clone().unwrap_or_default()));
        };

        // A staged generation signs this node's own certificates even before it becomes current.
        let staged = in_use.staged.as_ref().and_then(find_generation);
        let own_issuer = staged.unwrap_or(current);

        // The current and the overlapping generations are trusted.
        let mut trusted = vec![current];
        trusted.extend(in_use.overlapping.iter().filter_map(find_generation));

        // Encrypted values stay in the log for ever, so every generation may decrypt them. Values
        // that clients hold must stop working with their key, so only trusted generations decrypt
        // those. The current generation comes first in both lists.
        let every_seed = encryption_seeds(std::iter::once(current).chain(&generations));
        let trusted_seeds = encryption_seeds(trusted.iter().copied());
        let failed = |_| CaError::Authority("could not derive the encryption keys".to_owned());

        Ok(Self {
            current: Arc::clone(current),
            own_issuer: Arc::clone(own_issuer),
            trusted_pem: trusted.iter().map(|keys| keys.ca.pem()).collect(),
            password_sealer: PasswordSealer::new(&every_seed).map_err(failed)?,
            stored_values: ValueSealer::new(&every_seed).map_err(failed)?,
            client_values: ValueSealer::new(&trusted_seeds).map_err(failed)?,
            // Control plane nodes need a certificate from the current CA. Edges and lakes may still
            // have one from an overlapping CA.
            member_verifier: client_verifier(std::iter::once(current))?,
            fleet_verifier: client_verifier(trusted.iter().copied())?,
            in_use,
            generations,
        })
    }

    /// Returns the `KeyRotation::version` of the log that these keys reflect.
    pub(crate) fn version(&self) -> u64 {
        self.in_use.version
    }

    /// Returns the verifier for TLS handshakes. It accepts retired CAs, so that an edge that was
    /// down during a rotation can renew its certificate. The log binds an edge's name to its key,
    /// so a forged certificate for that name is useless.
    pub(crate) fn handshake_verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, CaError> {
        client_verifier(std::iter::once(&self.current).chain(&self.generations))
    }

    /// Returns true if `digest` is the SHA-256 of a CA certificate that this cluster has or once had.
    pub(crate) fn has_ca(&self, digest: &[u8]) -> bool {
        self.generations.iter().any(|keys| keys.ca_digest().0 == digest)
    }

    /// Returns true if a trusted CA issued `chain`. C6: a control plane node needs the current CA or
    /// a successor, and gets no overlap.
    pub(crate) fn is_chain_trusted(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some((leaf, intermediates)) = chain.split_first() else { return false };
        let verifier = match CertificateSubject::from_certificate(leaf) {
            Some(CertificateSubject::Node(..)) => &self.fleet_verifier,
            Some(CertificateSubject::ControlPlane(_)) | None => &self.member_verifier,
        };
        // Without a rotation, the handshake has already verified the chain with the only CA.
        self.generations.len() == 1
            || verifier.verify_client_cert(leaf, intermediates, UnixTime::now()).is_ok()
    }

    /// Returns the key with which to verify a configuration that names the key `id`. A retired key is never returned.
    pub(crate) fn config_verification_key(&self, id: &str) -> &SigningKey {
        let mut overlapping =
            self.generations.iter().filter(|keys| self.in_use.overlapping.contains(&keys.token.id));
        &overlapping.find(|keys| keys.config.id == id).unwrap_or(&self.current).config
    }

    /// Returns the key with which the edges of `environment` digest disclosed values in `state`.
    ///
    /// The log names the generation, so that every node puts the same key into an epoch, even if it has not
    /// switched its own keys yet.
    pub(crate) fn disclosure_key(
        &self,
        state: &ControlState,
        environment: &EnvironmentName,
    ) -> Secret<[u8; SHA256_BYTES]> {
        let generation = match &state.log.keys.current {
            Some(id) => self.generations.iter().find(|keys| keys.token.id == *id),
            None => self.generations.last(),
        };
        disclosure_key(generation.unwrap_or(&self.current).encryption_seed.expose(), environment)
    }

    /// Returns the disclosure key of each generation. A search needs all of them, to find older digests.
    pub(crate) fn all_disclosure_keys(
        &self,
        environment: &EnvironmentName,
    ) -> Vec<Secret<[u8; SHA256_BYTES]>> {
        let seeds = encryption_seeds(self.generations.iter());
        seeds.into_iter().map(|seed| disclosure_key(seed, environment)).collect()
    }

    /// Returns the token key with this id, of any generation.
    pub(crate) fn token_key(&self, id: &str) -> Option<&SigningKey> {
        self.generations.iter().map(|keys| &keys.token).find(|key| key.id == id)
    }
}

/// All private keys of the control plane.
pub(crate) struct ControlPlaneKeys {
    set: watch::Sender<Arc<KeySet>>,
    /// Serializes changes, each of which writes files and then replaces `set`.
    change_lock: Mutex<()>,
    dir: PathBuf,
    /// The access to the files in `dir`.
    pub(crate) files: KeyFiles,
    random: RandomSource,
}

impl ControlPlaneKeys {
    /// Loads the keys under `dir`, and generates them if there are none.
    pub(crate) fn load_or_generate(
        dir: &Path,
        now: Timestamp,
        random: &RandomSource,
        files: &KeyFiles,
    ) -> Result<Self, KeysError> {
        let all =
            KeyGeneration::load_all(dir, now, random, files)?.into_iter().map(Arc::new).collect();
        Ok(Self {
            set: watch::Sender::new(Arc::new(KeySet::new(KeysInUse::load(dir)?, all)?)),
            change_lock: Mutex::default(),
            dir: dir.to_owned(),
            files: files.clone(),
            random: random.clone(),
        })
    }

    /// Returns the keys that are in use now.
    pub(crate) fn current_key_set(&self) -> Arc<KeySet> {
        Arc::clone(&self.set.borrow())
    }

    /// Returns true if `set` is still the result of [`Self::current_key_set`].
    pub(crate) fn is_latest(&self, set: &Arc<KeySet>) -> bool {
        Arc::ptr_eq(&self.set.borrow(), set)
    }

    /// Completes when a rotation has ended the trust in the certificate `chain`.
    pub(crate) fn wait_until_distrusted(
        &self,
        chain: Vec<CertificateDer<'static>>,
    ) -> impl Future<Output = ()> + use<> {
        let mut set = self.set.subscribe();
        async move { _ = set.wait_for(|set| !set.is_chain_trusted(&chain)).await }
    }

    /// Returns true if the log in `state` has the token key of any generation on disk.
    pub(crate) fn has_token_key_in_log(&self, state: &ControlState) -> bool {
        self.current_key_set()
            .generations
            .iter()
            .any(|keys| state.token_keys.contains(&keys.token.token_key()))
    }

    /// Returns `prefix-` followed by 256 unguessable bits. A retried request gets the same secret
    /// on every node, so that it matches what the first attempt wrote to the log.
    pub(crate) fn derive_retry_stable_secret(&self, prefix: &str, ids: &IdGenerator) -> String {
        let of_request = |request: &RequestId| {
            // Ed25519 signatures are deterministic and require the private key.
            let message = [prefix.as_bytes(), b" ", request.secret_seed()].concat();
            let signature = self.current_key_set().current.token.pair.sign(&message);
            format!("{prefix}-{}", hex::encode(Sha256::digest(signature.as_ref())))
        };
        REQUEST.try_with(of_request).unwrap_or_else(|_| ids.new_secret(prefix))
    }

    /// Generates the keys of the next rotation, in their storage format.
    pub(crate) fn generate_next_keys(&self, now: Timestamp) -> Result<Secret<Vec<u8>>, KeysError> {
        Ok(self.current_key_set().current.generate_successor(now, &self.random)?)
    }

    /// Parses the output of [`Self::generate_next_keys`].
    pub(crate) fn parse_key_generation(&self, stored: &[u8]) -> Result<KeyGeneration, KeysError> {
        KeyGeneration::parse(&self.dir, stored, &self.random)
    }

    /// Durably stores the output of [`Self::generate_next_keys`] as the staged generation.
    pub(crate) fn store_staged_keys(&self, stored: &[u8]) -> Result<(), KeysError> {
        let _changing = self.change_lock.lock();
        let keys = Arc::new(self.parse_key_generation(stored)?);
        let before = self.current_key_set();
        write_key_file(&key_generation_path(&self.dir, &keys.token.id), stored, &self.files)?;
        let in_use = KeysInUse { staged: Some(keys.token.id.clone()), ..before.in_use.clone() };
        self.replace_key_set(
            in_use,
            std::iter::once(keys).chain(before.generations.iter().cloned()).collect(),
        )
    }

    /// Applies the activations and retirements in `state`. It ignores a state that is older than
    /// the keys on disk, as that of a new node is.
    pub(crate) fn apply_rotations(&self, state: &ControlState) -> Result<(), KeysError> {
        let _changing = self.change_lock.lock();
        let log = &state.log.keys;
        let before = self.current_key_set();
        if log.version <= before.version() {
            return Ok(());
        }
        let staged = log.staged.as_ref().map(|staged| staged.token_key_id.clone());
        let is_earlier = |id: &String| ![log.current.as_ref(), staged.as_ref()].contains(&Some(id));
        let overlapping = state.token_keys.iter().map(|key| key.id.clone()).filter(is_earlier);
        let in_use = KeysInUse {
            version: log.version,
            current: log.current.clone(),
            overlapping: overlapping.collect(),
            staged,
        };
        self.replace_key_set(in_use, before.generations.clone())
    }

    fn replace_key_set(
        &self,
        in_use: KeysInUse,
        all: Vec<Arc<KeyGeneration>>,
    ) -> Result<(), KeysError> {
        let set = KeySet::new(in_use, all)?;
        set.in_use.save(&self.dir)?;
        self.set.send_replace(Arc::new(set));
        Ok(())
    }
}
