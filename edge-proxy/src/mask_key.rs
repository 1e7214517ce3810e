//! The HMAC key for hash masks. It is read from a file or generated once.

use std::io;
use std::path::{Path, PathBuf};

use writ_model::Secret;
use writ_model::crypto::hmac_sha256;
use writ_node::KeyFiles;

/// Minimum length of the secret, in bytes.
const SECRET_BYTES_MIN: usize = 32;
/// The block size of HMAC-SHA-256, in bytes.
const BLOCK_BYTES: usize = 64;
/// The label for key derivation. A key for any other purpose would use another label.
const KEY_DERIVATION_LABEL: &[u8] = b"writ mask key 1";
/// The default key file, in the data directory.
const DEFAULT_KEY_FILE: &str = "mask.key";

/// An error in loading the mask key.
#[derive(Debug, thiserror::Error)]
pub enum MaskKeyError {
    /// The key file cannot be read or created.
    #[error(
        "could not access the mask key file {path}: {source}; check `mask_key_file` and its permissions"
    )]
    File {
        /// The file's path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The secret in the file is too short.
    #[error(
        "the mask key file {0} holds less than {SECRET_BYTES_MIN} bytes; create one with \
         `head -c 32 /dev/urandom | base64 > FILE`, and use the same file on every edge"
    )]
    Short(PathBuf),
}

/// The key for hash masks.
#[derive(Debug, Clone)]
pub struct MaskKey {
    /// HMAC's inner and outer padded key blocks, in hexadecimal digits.
    pub(crate) blocks: [Secret<String>; 2],
}

impl MaskKey {
    /// Reads the key from `file`. Without a file, the edge generates its own key and stores it in
    /// the data directory. Hashed values then match within this edge, but not across edges.
    pub fn open(
        file: Option<&Path>,
        data_dir: &Path,
        random: &(dyn Fn(&mut [u8]) + Send + Sync),
        files: &KeyFiles,
    ) -> Result<Self, MaskKeyError> {
        let own = data_dir.join(DEFAULT_KEY_FILE);
        let path = file.unwrap_or(&own);
        let failed = |source| MaskKeyError::File { path: path.to_owned(), source };
        let secret = match files.read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && file.is_none() => {
                create_key_file(path, random, files).map_err(failed)?
            }
            read => read.map_err(failed)?,
        };
        let secret = secret.trim_ascii();
        if secret.len() < SECRET_BYTES_MIN {
            return Err(MaskKeyError::Short(path.to_owned()));
        }
        Ok(Self::from_secret(secret))
    }

    fn from_secret(secret: &[u8]) -> Self {
        let key = hmac_sha256(secret, &[KEY_DERIVATION_LABEL]);
        let blocks = [0x36, 0x5c].map(|pad| {
            let mut block = [pad; BLOCK_BYTES];
            block.iter_mut().zip(key).for_each(|(byte, key)| *byte ^= key);
            Secret::new(hex(&block))
        });
        Self { blocks }
    }
}

fn create_key_file(
    path: &Path,
    random: &(dyn Fn(&mut [u8]) + Send + Sync),
    files: &KeyFiles,
) -> io::Result<Vec<u8>> {
    let mut bytes = [0; SECRET_BYTES_MIN];
    random(&mut bytes);
    let text = hex(&bytes);
    files.create(path, text.as_bytes())?;
    Ok(text.into_bytes())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::engines::postgres::accept::mask_settings::mask_parameters;

    fn random(bytes: &mut [u8]) {
        bytes.fill(7);
    }

    #[test]
    fn startup_parameters_are_the_hmac_inner_and_outer_key_blocks() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("key");
        fs::write(&path, "0123456789abcdef0123456789abcdef\n").expect("a file");
        let key = MaskKey::open(Some(&path), dir.path(), &random, &KeyFiles::PLAIN).expect("a key");
        let block = |pad: u8| {
            let key = hmac_sha256(b"0123456789abcdef0123456789abcdef", &[KEY_DERIVATION_LABEL]);
            let padded = (0..64).map(|at| key.get(at).copied().unwrap_or(0) ^ pad);
            padded.map(|b| format!("{b:02x}")).collect::<String>()
        };
        let parameters: Vec<_> = mask_parameters(&key, false).collect();
        let expected = [
            ("writ.mask_key_inner".to_owned(), block(0x36)),
            ("writ.mask_key_outer".to_owned(), block(0x5c)),
        ];
        assert_eq!(parameters, expected);
        assert!(!format!("{key:?}").contains(&block(0x36)));
    }

    #[test]
    fn default_key_file_is_created_once_with_mode_0600() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("a directory");
        let key = MaskKey::open(None, dir.path(), &random, &KeyFiles::PLAIN).expect("a key");
        let one: Vec<_> = mask_parameters(&key, false).collect();
        let other = |bytes: &mut [u8]| bytes.fill(8);
        let key = MaskKey::open(None, dir.path(), &other, &KeyFiles::PLAIN).expect("a key");
        let two: Vec<_> = mask_parameters(&key, false).collect();
        assert_eq!(one, two);
        let mode =
            fs::metadata(dir.path().join(DEFAULT_KEY_FILE)).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn configured_key_file_must_exist_and_have_32_bytes() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("key");
        let error =
            MaskKey::open(Some(&path), dir.path(), &random, &KeyFiles::PLAIN).expect_err("no file");
        assert!(error.to_string().contains("mask_key_file"), "{error}");
        fs::write(&path, "short").expect("a file");
        let error = MaskKey::open(Some(&path), dir.path(), &random, &KeyFiles::PLAIN)
            .expect_err("a short file");
        assert!(error.to_string().contains("less than 32 bytes"), "{error}");
    }
}
