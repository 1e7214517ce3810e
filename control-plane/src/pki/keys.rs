//! The control plane's private keys on disk. They are generated once and are readable only by their
//! owner.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use sha2::{Digest, Sha256};
use writ_model::config::TokenKey;
use writ_model::{Secret, Timestamp};

use crate::app::{IdGenerator, RandomSource};
use crate::leader::{REQUEST, RequestId};
use crate::pki::ca::{CaError, CertificateAuthority};
use crate::pki::sealing::PasswordSealer;
use crate::pki::value_sealer::ValueSealer;

const PRIVATE_FILE: u32 = 0o600;
const PRIVATE_DIRECTORY: u32 = 0o700;
const SEED_BYTES: usize = 32;

/// An error from loading or creating the keys.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// A file cannot be read or written.
    #[error("{path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A key file has invalid content.
    #[error("{0} is damaged; restore it from a backup")]
    Damaged(PathBuf),
    /// The certificate authority could not be created or loaded.
    #[error(transparent)]
    Ca(#[from] CaError),
}

/// An Ed25519 key with its id.
pub(crate) struct SigningKey {
    /// The key's id, prefixed with its purpose.
    pub(crate) id: String,
    /// The key.
    pub(crate) pair: Ed25519KeyPair,
    /// PKCS#8, for the token library.
    pub(crate) pkcs8: Secret<Vec<u8>>,
}

impl SigningKey {
    /// Returns the raw 32-byte public key.
    #[must_use]
    pub(crate) fn public(&self) -> Vec<u8> {
        self.pair.public_key().as_ref().to_vec()
    }

    /// Returns the public key that verifies tokens signed with this key.
    #[must_use]
    pub(crate) fn token_key(&self) -> TokenKey {
        TokenKey { id: self.id.clone(), ed25519_public: self.public() }
    }
}

/// All private keys of the control plane.
pub(crate) struct ControlPlaneKeys {
    /// Signs certificates.
    pub(crate) ca: CertificateAuthority,
    /// Signs configurations.
    pub(crate) config: SigningKey,
    /// Signs tokens.
    pub(crate) token: SigningKey,
    /// Encrypts password verifiers.
    pub(crate) vault: PasswordSealer,
    /// Encrypts client secrets and the state of federated logins.
    pub(crate) values: ValueSealer,
}

/// Atomically writes a file that only its owner may read.
pub(crate) fn write_private(path: &Path, bytes: &[u8]) -> Result<(), KeysError> {
    let attempt = || {
        let beside = path.with_extension("new");
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(PRIVATE_FILE);
        let mut file = options.open(&beside)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&beside, path)?;
        File::open(path.parent().unwrap_or_else(|| Path::new(".")))?.sync_all()
    };
    attempt().map_err(|source| KeysError::File { path: path.to_owned(), source })
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, KeysError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(KeysError::File { path: path.to_owned(), source }),
    }
}

fn text(path: &Path, bytes: Vec<u8>) -> Result<String, KeysError> {
    String::from_utf8(bytes).map_err(|_| KeysError::Damaged(path.to_owned()))
}

fn seed_file(dir: &Path, purpose: &str) -> PathBuf {
    dir.join(format!("{purpose}.seed"))
}

fn known_seed(path: &Path) -> Result<Option<[u8; SEED_BYTES]>, KeysError> {
    let Some(text) = read(path)? else { return Ok(None) };
    let mut seed = [0; SEED_BYTES];
    hex::decode_to_slice(text.trim_ascii(), &mut seed)
        .map_err(|_| KeysError::Damaged(path.to_owned()))?;
    Ok(Some(seed))
}

/// Reads the seed file for `purpose`, and generates it if it does not exist.
fn seed(dir: &Path, purpose: &str, random: &RandomSource) -> Result<[u8; SEED_BYTES], KeysError> {
    let path = seed_file(dir, purpose);
    if let Some(seed) = known_seed(&path)? {
        return Ok(seed);
    }
    let mut seed = [0; SEED_BYTES];
    random(&mut seed);
    write_private(&path, hex::encode(seed).as_bytes())?;
    Ok(seed)
}

/// Loads the token signing key. Fails if no control plane has generated it yet.
pub(crate) fn known_token_key(dir: &Path) -> Result<SigningKey, KeysError> {
    let path = seed_file(dir, "token");
    let seed = known_seed(&path)?.ok_or_else(|| {
        let source = io::Error::from(io::ErrorKind::NotFound);
        KeysError::File { path, source }
    })?;
    signing_key(dir, "token", seed)
}

fn signing_key(dir: &Path, purpose: &str, seed: [u8; SEED_BYTES]) -> Result<SigningKey, KeysError> {
    let damaged = || KeysError::Damaged(seed_file(dir, purpose));
    let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| damaged())?;
    let pkcs8 = pair.to_pkcs8().map_err(|_| damaged())?.as_ref().to_vec();
    let digest = Sha256::digest(pair.public_key().as_ref());
    let id = format!("{purpose}-{}", hex::encode(&digest[..8]));
    Ok(SigningKey { id, pair, pkcs8: Secret::new(pkcs8) })
}

impl ControlPlaneKeys {
    /// Returns `prefix-` followed by 256 unguessable bits. A retried request gets the same secret
    /// on every node, so that it matches what the first attempt wrote to the log.
    pub(crate) fn secret(&self, prefix: &str, ids: &IdGenerator) -> String {
        let of_request = |request: &RequestId| {
            // Ed25519 signatures are deterministic and require the private key.
            let signature = self.token.pair.sign(format!("{prefix} {}", request.name()).as_bytes());
            format!("{prefix}-{}", hex::encode(Sha256::digest(signature.as_ref())))
        };
        REQUEST.try_with(of_request).unwrap_or_else(|_| ids.secret(prefix))
    }

    /// Loads the keys under `dir`, and generates any that are missing.
    pub(crate) fn load_or_make(
        dir: &Path,
        now: Timestamp,
        random: &RandomSource,
    ) -> Result<Self, KeysError> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(PRIVATE_DIRECTORY)
            .create(dir)
            .map_err(|source| KeysError::File { path: dir.to_owned(), source })?;
        let (key_path, certificate_path) = (dir.join("ca.key"), dir.join("ca.pem"));
        let (certificate, key) = match (read(&certificate_path)?, read(&key_path)?) {
            (Some(certificate), Some(key)) => {
                (text(&certificate_path, certificate)?, text(&key_path, key)?)
            }
            (Some(_), None) => return Err(KeysError::Damaged(key_path)),
            // The certificate is written last: a key without one was never used.
            (None, _) => {
                let (certificate, key) = CertificateAuthority::generate("control plane", now)?;
                write_private(&key_path, key.as_bytes())?;
                write_private(&certificate_path, certificate.as_bytes())?;
                (certificate, key)
            }
        };
        let vault_seed = seed(dir, "vault", random)?;
        let damaged = |_| KeysError::Damaged(seed_file(dir, "vault"));
        Ok(Self {
            ca: CertificateAuthority::load(&certificate, &key, random.clone())?,
            config: signing_key(dir, "config", seed(dir, "config", random)?)?,
            token: signing_key(dir, "token", seed(dir, "token", random)?)?,
            vault: PasswordSealer::new(&vault_seed).map_err(damaged)?,
            values: ValueSealer::new(&vault_seed, random.clone()).map_err(damaged)?,
        })
    }
}
