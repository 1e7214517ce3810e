//! The control plane's private keys on disk. The files are readable only by their owner. Those with a
//! secret are encrypted if the node has a wrapping key.
//!
//! | File | Content |
//! |---|---|
//! | `ca.pem`, `ca.key`, `token.seed`, `config.seed`, `encryption.seed` | The generation of keys from the first start |
//! | `token-ID.json` | A generation from a rotation, named after its token key |
//! | `in-use.json` | The roles of the generations. It is absent until the first rotation |

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use writ_control_core::EventHash;
use writ_model::config::TokenKey;
use writ_model::crypto::Sha256;
use writ_model::{Secret, Timestamp};
use writ_node::atomic_file::FileAccess;
use writ_node::{KeyFiles, atomic_file};

use crate::ids::RandomSource;
use crate::pki::ca::{CaError, CertificateAuthority};

const PRIVATE_DIRECTORY_MODE: u32 = 0o700;
const KEYS_IN_USE_FILE: &str = "in-use.json";
/// The name in every CA certificate.
const CA_NAME: &str = "control plane";

type KeySeed = [u8; 32];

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
    /// The log or `in-use.json` names keys that are not on this node's disk.
    #[error(
        "this node lacks the keys {0} from a rotation; remove the node and join it again, or restore a backup that was made after the rotation"
    )]
    Missing(String),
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
    /// Derives the key from `seed`, which was read from `path`.
    fn new(purpose: &str, seed: &[u8], path: &Path) -> Result<Self, KeysError> {
        let damaged = || KeysError::Damaged(path.to_owned());
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).map_err(|_| damaged())?;
        let pkcs8 = pair.to_pkcs8().map_err(|_| damaged())?.as_ref().to_vec();
        let digest = Sha256::digest(pair.public_key().as_ref());
        let id = format!("{purpose}-{}", hex::encode(&digest[..8]));
        Ok(Self { id, pair, pkcs8: Secret::new(pkcs8) })
    }

    /// Returns the raw 32-byte public key.
    #[must_use]
    pub(crate) fn public_key(&self) -> Vec<u8> {
        self.pair.public_key().as_ref().to_vec()
    }

    /// Returns the public key that verifies tokens signed with this key.
    #[must_use]
    pub(crate) fn token_key(&self) -> TokenKey {
        TokenKey { id: self.id.clone(), ed25519_public: self.public_key() }
    }
}

/// The keys that one rotation replaces together.
pub(crate) struct KeyGeneration {
    /// Signs certificates.
    pub(crate) ca: CertificateAuthority,
    /// Signs tokens. Its id also identifies the generation.
    pub(crate) token: SigningKey,
    /// Signs configurations and log heads.
    pub(crate) config: SigningKey,
    /// The seed of the encryption keys.
    pub(super) encryption_seed: Secret<KeySeed>,
}

/// The storage format of a generation from a rotation.
#[derive(Serialize, Deserialize)]
struct StoredGeneration {
    ca_certificate: String,
    ca_key: String,
    cross_certificates: Vec<String>,
    token_seed: KeySeed,
    config_seed: KeySeed,
    encryption_seed: KeySeed,
}

/// The roles of the generations on disk, by token key id.
///
/// The log has the same facts. This copy serves a node that has not replayed the log yet, and the
/// commands that read the key directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeysInUse {
    /// The log's `KeyRotation::version` that this copy reflects.
    pub(super) version: u64,
    /// The generation that signs. `None` is the generation from the first start.
    pub(super) current: Option<String>,
    /// The earlier generations that are still trusted.
    pub(super) overlapping: Vec<String>,
    /// The generation that is about to become current.
    pub(super) staged: Option<String>,
}

impl KeysInUse {
    pub(super) fn load(dir: &Path) -> Result<Self, KeysError> {
        let path = dir.join(KEYS_IN_USE_FILE);
        let stored = read_key_file(&path, &KeyFiles::PLAIN)?;
        stored.map_or_else(|| Ok(Self::default()), |bytes| parse(&path, &bytes))
    }

    pub(super) fn save(&self, dir: &Path) -> Result<(), KeysError> {
        let path = dir.join(KEYS_IN_USE_FILE);
        let bytes = serde_json::to_vec(self).map_err(|_| KeysError::Damaged(path.clone()))?;
        write_owner_only_file(&path, &bytes)
    }
}

impl KeyGeneration {
    /// Returns the SHA-256 of the CA certificate.
    pub(crate) fn ca_digest(&self) -> EventHash {
        EventHash::digest(self.ca.der())
    }

    /// Generates the generation that follows this one, in its storage format.
    pub(super) fn generate_successor(
        &self,
        now: Timestamp,
        random: &RandomSource,
    ) -> Result<Secret<Vec<u8>>, CaError> {
        let (ca_certificate, ca_key) = CertificateAuthority::generate(CA_NAME, now)?;
        let stored = StoredGeneration {
            cross_certificates: self.ca.cross_certify(CA_NAME, &ca_key, now)?,
            ca_certificate,
            ca_key,
            token_seed: new_seed(random),
            config_seed: new_seed(random),
            encryption_seed: new_seed(random),
        };
        serde_json::to_vec(&stored).map(Secret::new).map_err(|e| CaError::Authority(e.to_string()))
    }

    /// Parses the storage format. Errors name `path`.
    pub(super) fn parse(
        path: &Path,
        bytes: &[u8],
        random: &RandomSource,
    ) -> Result<Self, KeysError> {
        let stored: StoredGeneration = parse(path, bytes)?;
        let ca = CertificateAuthority::load(&stored.ca_certificate, &stored.ca_key, random.clone());
        Ok(Self {
            ca: ca?.with_cross_certificates(stored.cross_certificates),
            token: SigningKey::new("token", &stored.token_seed, path)?,
            config: SigningKey::new("config", &stored.config_seed, path)?,
            encryption_seed: Secret::new(stored.encryption_seed),
        })
    }

    /// Loads all generations under `dir`. The last one is from the first start, and is generated
    /// if it does not exist.
    pub(super) fn load_all(
        dir: &Path,
        now: Timestamp,
        random: &RandomSource,
        files: &KeyFiles,
    ) -> Result<Vec<Self>, KeysError> {
        let failed = |source| KeysError::File { path: dir.to_owned(), source };
        fs::DirBuilder::new()
            .recursive(true)
            .mode(PRIVATE_DIRECTORY_MODE)
            .create(dir)
            .map_err(failed)?;

        let mut all = Vec::new();
        for entry in fs::read_dir(dir).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name.starts_with("token-") && path.extension().is_some_and(|end| end == "json") {
                let stored = read_key_file(&path, files)?.unwrap_or_default();
                all.push(Self::parse(&path, &stored, random)?);
            }
        }

        all.push(Self::load_or_create_first(dir, now, random, files)?);
        Ok(all)
    }

    /// Loads the first generation of keys from `dir`, and creates those that do not exist yet.
    fn load_or_create_first(
        dir: &Path,
        now: Timestamp,
        random: &RandomSource,
        files: &KeyFiles,
    ) -> Result<Self, KeysError> {
        let key_path = dir.join("ca.key");
        let certificate_path = dir.join("ca.pem");
        let stored_certificate = read_key_file(&certificate_path, files)?;
        let stored_key = read_key_file(&key_path, files)?;

        // The CA needs both files. A certificate whose key is lost cannot be replaced silently.
        let (certificate, key) = match (stored_certificate, stored_key) {
            (Some(certificate), Some(key)) => {
                let certificate = decode_utf8(&certificate_path, certificate)?;
                let key = decode_utf8(&key_path, key)?;
                (certificate, key)
            }
            (Some(_), None) => return Err(KeysError::Damaged(key_path)),
            // The certificate is written last: a key without one was never used.
            (None, _) => {
                let (certificate, key) = CertificateAuthority::generate(CA_NAME, now)?;
                write_key_file(&key_path, key.as_bytes(), files)?;
                write_owner_only_file(&certificate_path, certificate.as_bytes())?;
                (certificate, key)
            }
        };

        let ca = CertificateAuthority::load(&certificate, &key, random.clone())?;

        // The other keys are independent of each other, and each is created if it is missing.
        let encryption_seed = load_or_create_seed(dir, "encryption", random, files)?;
        let encryption_seed = Secret::new(encryption_seed);
        let token = load_or_create_key(dir, "token", random, files)?;
        let config = load_or_create_key(dir, "config", random, files)?;
        Ok(Self { ca, encryption_seed, token, config })
    }
}

/// Returns the path of the generation whose token key has `id`.
pub(super) fn key_generation_path(dir: &Path, id: &str) -> PathBuf {
    dir.join(format!("{id}.json"))
}

/// Atomically writes a file that only its owner may read.
pub(crate) fn write_owner_only_file(path: &Path, bytes: &[u8]) -> Result<(), KeysError> {
    atomic_file::write(path, bytes, FileAccess::Private)
        .map_err(|source| KeysError::File { path: path.to_owned(), source })
}

/// Atomically writes a file that holds a secret.
pub(crate) fn write_key_file(path: &Path, bytes: &[u8], files: &KeyFiles) -> Result<(), KeysError> {
    files.write(path, bytes).map_err(|source| KeysError::File { path: path.to_owned(), source })
}

fn read_key_file(path: &Path, files: &KeyFiles) -> Result<Option<Vec<u8>>, KeysError> {
    files.read_if_exists(path).map_err(|source| KeysError::File { path: path.to_owned(), source })
}

fn decode_utf8(path: &Path, bytes: Vec<u8>) -> Result<String, KeysError> {
    String::from_utf8(bytes).map_err(|_| KeysError::Damaged(path.to_owned()))
}

fn seed_file_path(dir: &Path, purpose: &str) -> PathBuf {
    dir.join(format!("{purpose}.seed"))
}

fn read_seed(path: &Path, files: &KeyFiles) -> Result<Option<KeySeed>, KeysError> {
    let Some(text) = read_key_file(path, files)? else { return Ok(None) };
    let mut seed = KeySeed::default();
    hex::decode_to_slice(text.trim_ascii(), &mut seed)
        .map_err(|_| KeysError::Damaged(path.to_owned()))?;
    Ok(Some(seed))
}

fn parse<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<T, KeysError> {
    serde_json::from_slice(bytes).map_err(|_| KeysError::Damaged(path.to_owned()))
}

fn new_seed(random: &RandomSource) -> KeySeed {
    let mut seed = KeySeed::default();
    random(&mut seed);
    seed
}

/// Reads the seed file for `purpose`, and generates it if it does not exist.
fn load_or_create_seed(
    dir: &Path,
    purpose: &str,
    random: &RandomSource,
    files: &KeyFiles,
) -> Result<KeySeed, KeysError> {
    let path = seed_file_path(dir, purpose);
    if let Some(seed) = read_seed(&path, files)? {
        return Ok(seed);
    }
    let seed = new_seed(random);
    write_key_file(&path, hex::encode(seed).as_bytes(), files)?;
    Ok(seed)
}

/// Loads the signing key for `purpose` from its seed file, and generates it if it does not exist.
fn load_or_create_key(
    dir: &Path,
    purpose: &str,
    random: &RandomSource,
    files: &KeyFiles,
) -> Result<SigningKey, KeysError> {
    SigningKey::new(
        purpose,
        &load_or_create_seed(dir, purpose, random, files)?,
        &seed_file_path(dir, purpose),
    )
}

/// Loads the current token-signing key. Fails if no control plane has generated it yet.
pub(crate) fn load_token_key(dir: &Path, files: &KeyFiles) -> Result<SigningKey, KeysError> {
    let (path, seed) = match KeysInUse::load(dir)?.current {
        None => (seed_file_path(dir, "token"), read_seed(&seed_file_path(dir, "token"), files)?),
        Some(id) => {
            let path = key_generation_path(dir, &id);
            let stored =
                read_key_file(&path, files)?.map(|bytes| parse::<StoredGeneration>(&path, &bytes));
            (path, stored.transpose()?.map(|stored| stored.token_seed))
        }
    };
    match seed {
        Some(seed) => SigningKey::new("token", &seed, &path),
        None => Err(KeysError::File { path, source: io::ErrorKind::NotFound.into() }),
    }
}
