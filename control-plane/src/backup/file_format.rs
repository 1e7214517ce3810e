//! The backup file format: a sequence of encrypted parts that only the recovery key decrypts and
//! that cannot be reordered undetected.
//!
//! The file begins with [`MAGIC`], one byte for the format version, the name of the recovery key (4
//! bytes) and an encapsulated secret (65 bytes). Each part follows as a 4-byte big-endian length
//! and the ciphertext. The encryption is HPKE (RFC 9180) with P-256, HKDF-SHA-256 and AES-256-GCM.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::str::FromStr;

use aws_lc_rs::agreement::{ECDH_P256, PrivateKey};
use prost::Message;
use rustls::crypto::aws_lc_rs::hpke::DH_KEM_P256_HKDF_SHA256_AES_256;
use rustls::crypto::hpke::{
    EncapsulatedSecret, Hpke, HpkeOpener, HpkePrivateKey, HpkePublicKey, HpkeSealer,
};
use writ_model::crypto::Sha256;

const MAGIC: &[u8] = b"writ control plane backup\n";
/// The start of a backup from before the first release. Its format version is also 1.
const DEVELOPMENT_BUILD_MAGIC: &[u8] = b"writ backup\n";
/// The format version that this release writes. A reader rejects versions that it does not know.
const FORMAT_VERSION: u8 = 1;
/// The length of a public key and of an encapsulated secret: an uncompressed point.
const KEY_BYTES: usize = 65;
const KEY_NAME_BYTES: usize = 4;
/// The size of the header that precedes the encapsulated secret.
const HEADER_PREFIX_BYTES: usize = MAGIC.len() + 1 + KEY_NAME_BYTES;
/// Maximum size of an encrypted part, in bytes: one message of events plus headroom.
const PART_BYTES_MAX: u32 = 64 * 1024 * 1024;
/// The prefix of a recovery key in text form.
const KEY_PREFIX: &str = "writ-recovery-";

/// An error from encrypting or decrypting a backup file.
#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// The file could not be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is not a backup.
    #[error("this file is not a control plane backup")]
    NoBackup,
    /// The file is from before the first release.
    #[error(
        "a development build made this backup before Writ's first release, and this version cannot read it. Nothing was changed. Restore it with that build, or create a new cluster with `writ init`"
    )]
    DevelopmentBuild,
    /// The file has a newer format than this version supports.
    #[error("a newer version of Writ made this backup; restore it with that version")]
    Newer,
    /// The file is encrypted to a different recovery key.
    #[error("this backup requires the recovery key {needed}, but {given} was given")]
    OtherKey {
        /// The name of the key that the file is encrypted to.
        needed: RecoveryKeyName,
        /// The name of the key that was given.
        given: RecoveryKeyName,
    },
    /// The file is corrupt or was modified.
    #[error("this backup is corrupt or was modified; use another copy or an earlier backup")]
    Altered,
    /// The file is truncated.
    #[error("this backup is truncated; use another copy or an earlier backup")]
    CutOff,
    /// Encryption failed.
    #[error("could not encrypt the backup")]
    Seal,
}

/// The public prefix of a recovery key's text form. It identifies the key and reveals nothing about
/// the secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryKeyName([u8; KEY_NAME_BYTES]);

impl fmt::Display for RecoveryKeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{KEY_PREFIX}{}-…", hex::encode(self.0))
    }
}

/// The public half of a recovery key. Backups are encrypted to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecoveryPublicKey([u8; KEY_BYTES]);

impl RecoveryPublicKey {
    /// Parses the hex form in which the key is stored.
    pub(crate) fn from_hex(text: &str) -> Option<Self> {
        let mut bytes = [0; KEY_BYTES];
        hex::decode_to_slice(text.trim_ascii(), &mut bytes).ok()?;
        Some(Self(bytes))
    }

    pub(crate) fn to_hex(self) -> String {
        hex::encode(self.0)
    }

    fn name(&self) -> RecoveryKeyName {
        let digest = Sha256::digest(self.0);
        let mut name = [0; KEY_NAME_BYTES];
        name.copy_from_slice(&digest[..KEY_NAME_BYTES]);
        RecoveryKeyName(name)
    }
}

/// The private key that decrypts backups. The operator keeps it. It is never stored in a backup or
/// on the control plane's machine.
pub struct RecoveryKey {
    secret: HpkePrivateKey,
    recipient: RecoveryPublicKey,
}

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RecoveryKey").field(&self.recipient.name()).finish()
    }
}

/// The error for a string that is not a valid recovery key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid recovery key; check it for typos. It begins with `writ-recovery-` and was printed by the first backup"
)]
pub struct InvalidRecoveryKey;

impl RecoveryKey {
    /// Generates a new key.
    pub(crate) fn generate() -> Result<Self, SealError> {
        let made = DH_KEM_P256_HKDF_SHA256_AES_256.generate_key_pair();
        let (_, secret) = made.map_err(|_| SealError::Seal)?;
        Self::from_secret(secret).ok_or(SealError::Seal)
    }

    fn from_secret(secret: HpkePrivateKey) -> Option<Self> {
        let key = PrivateKey::from_private_key(&ECDH_P256, secret.secret_bytes()).ok()?;
        let public = key.compute_public_key().ok()?;
        let recipient = RecoveryPublicKey(public.as_ref().try_into().ok()?);
        Some(Self { secret, recipient })
    }

    pub(crate) fn public_key(&self) -> RecoveryPublicKey {
        self.recipient
    }

    /// Returns the secret in text form, for the operator to keep. Every call site needs a security
    /// review.
    #[must_use]
    pub fn expose_secret_text(&self) -> String {
        let name = hex::encode(self.recipient.name().0);
        format!("{KEY_PREFIX}{name}-{}", hex::encode(self.secret.secret_bytes()))
    }
}

impl FromStr for RecoveryKey {
    type Err = InvalidRecoveryKey;

    fn from_str(text: &str) -> Result<Self, InvalidRecoveryKey> {
        let parts = text.trim().strip_prefix(KEY_PREFIX).and_then(|rest| rest.split_once('-'));
        let (name, secret) = parts.ok_or(InvalidRecoveryKey)?;
        let secret = hex::decode(secret).map_err(|_| InvalidRecoveryKey)?;
        let key = Self::from_secret(HpkePrivateKey::from(secret)).ok_or(InvalidRecoveryKey)?;
        // The name acts as a checksum, which distinguishes a typo from the key of another backup.
        if hex::encode(key.recipient.name().0) == name { Ok(key) } else { Err(InvalidRecoveryKey) }
    }
}

/// Encrypts parts and writes them to a file.
pub(crate) struct PartSealer<W> {
    out: W,
    sealer: Box<dyn HpkeSealer>,
}

impl<W: Write> PartSealer<W> {
    pub(crate) fn new(mut out: W, recipient: &RecoveryPublicKey) -> Result<Self, SealError> {
        let prefix = [MAGIC, &[FORMAT_VERSION], &recipient.name().0].concat();
        let public = HpkePublicKey(recipient.0.to_vec());
        let sealing = DH_KEM_P256_HKDF_SHA256_AES_256.setup_sealer(&prefix, &public);
        let (EncapsulatedSecret(secret), sealer) = sealing.map_err(|_| SealError::Seal)?;
        out.write_all(&prefix)?;
        out.write_all(&secret)?;
        Ok(Self { out, sealer })
    }

    pub(crate) fn write_part(&mut self, part: &impl Message) -> Result<(), SealError> {
        let sealed = self.sealer.seal(&[], &part.encode_to_vec()).map_err(|_| SealError::Seal)?;
        let length = u32::try_from(sealed.len()).ok().filter(|length| *length <= PART_BYTES_MAX);
        self.out.write_all(&length.ok_or(SealError::Seal)?.to_be_bytes())?;
        Ok(self.out.write_all(&sealed)?)
    }

    /// Returns the underlying writer.
    pub(crate) fn into_file(self) -> W {
        self.out
    }
}

/// Reads and decrypts the parts of a file in order.
pub(crate) struct PartOpener<R> {
    file: R,
    opener: Box<dyn HpkeOpener>,
}

fn map_read_error(error: io::Error) -> SealError {
    match error.kind() {
        ErrorKind::UnexpectedEof => SealError::CutOff,
        _ => SealError::Io(error),
    }
}

impl<R: Read> PartOpener<R> {
    /// Reads the header of a backup, and prepares to decrypt its parts with `key`.
    pub(crate) fn new(mut file: R, key: &RecoveryKey) -> Result<Self, SealError> {
        // The header starts with the magic bytes, the format version and the recovery key's name.
        let mut prefix = Vec::new();
        file.by_ref().take(HEADER_PREFIX_BYTES as u64).read_to_end(&mut prefix)?;
        if prefix.starts_with(DEVELOPMENT_BUILD_MAGIC) {
            return Err(SealError::DevelopmentBuild);
        }

        let after_magic = prefix.strip_prefix(MAGIC).ok_or(SealError::NoBackup)?;
        let (format, name) = after_magic.split_first().ok_or(SealError::CutOff)?;
        match *format {
            FORMAT_VERSION => {}
            // No release writes version 0.
            0 => return Err(SealError::Altered),
            _ => return Err(SealError::Newer),
        }

        // Compare the names first, so that a wrong key is not reported as an altered file.
        let name_bytes = name.try_into().map_err(|_| SealError::CutOff)?;
        let needed = RecoveryKeyName(name_bytes);
        let given = key.recipient.name();
        if needed != given {
            return Err(SealError::OtherKey { needed, given });
        }

        // The rest of the header is the HPKE encapsulated secret. The prefix is an input of the key
        // derivation, so any change to it makes decryption fail.
        let mut secret = vec![0; KEY_BYTES];
        file.read_exact(&mut secret).map_err(map_read_error)?;
        let suite = DH_KEM_P256_HKDF_SHA256_AES_256;
        let opener = suite.setup_opener(&EncapsulatedSecret(secret), &prefix, &key.secret);
        let opener = opener.map_err(|_| SealError::Altered)?;
        Ok(Self { file, opener })
    }

    pub(crate) fn read_part<M: Message + Default>(&mut self) -> Result<M, SealError> {
        let mut length = [0; 4];
        self.file.read_exact(&mut length).map_err(map_read_error)?;
        let length = u32::from_be_bytes(length);
        if length > PART_BYTES_MAX {
            return Err(SealError::Altered);
        }
        // Grow the buffer while reading, so that a corrupt length cannot force a large allocation.
        let mut sealed = Vec::new();
        self.file.by_ref().take(length.into()).read_to_end(&mut sealed)?;
        if sealed.len() < length as usize {
            return Err(SealError::CutOff);
        }
        let part = self.opener.open(&[], &sealed).map_err(|_| SealError::Altered)?;
        M::decode(&part[..]).map_err(|_| SealError::Altered)
    }

    /// Checks that no data follows the last part that was read.
    pub(crate) fn expect_eof(mut self) -> Result<(), SealError> {
        match self.file.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(SealError::Altered),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encrypt_parts(key: &RecoveryKey, parts: &[&str]) -> Vec<u8> {
        let mut file = Vec::new();
        let mut sealer = PartSealer::new(&mut file, &key.public_key()).expect("begun");
        parts.iter().for_each(|part| sealer.write_part(&part.to_string()).expect("sealed"));
        file
    }

    fn decrypt_parts(
        key: &RecoveryKey,
        file: &[u8],
        parts: usize,
    ) -> Result<Vec<String>, SealError> {
        let mut opener = PartOpener::new(file, key)?;
        let opened = (0..parts).map(|_| opener.read_part()).collect::<Result<_, _>>()?;
        opener.expect_eof().map(|()| opened)
    }

    #[test]
    fn altered_truncated_or_extended_backup_is_rejected() {
        let key = RecoveryKey::generate().expect("a key");
        let file = encrypt_parts(&key, &["what is secret", "", "and more"]);
        let parts = decrypt_parts(&key, &file, 3).expect("control: it opens");
        assert_eq!(parts, ["what is secret", "", "and more"]);
        assert!(!file.windows(6).any(|bytes| bytes == b"secret"));
        for place in 0..file.len() {
            for bit in [1, 0x80] {
                let mut altered = file.clone();
                altered[place] ^= bit;
                assert!(decrypt_parts(&key, &altered, 3).is_err(), "byte {place}, bit {bit}");
            }
            let cut = decrypt_parts(&key, &file[..place], 3).expect_err("cut");
            let expected =
                if place < MAGIC.len() { "not a control plane backup" } else { "truncated" };
            assert!(cut.to_string().contains(expected), "cut at {place}: {cut}");
        }
        let longer = [&file[..], &[0]].concat();
        assert!(matches!(decrypt_parts(&key, &longer, 3), Err(SealError::Altered)));
    }

    #[test]
    fn reordered_or_duplicated_backup_parts_are_rejected() {
        let key = RecoveryKey::generate().expect("a key");
        let file = encrypt_parts(&key, &["one", "two"]);
        let (head, parts) = file.split_at(HEADER_PREFIX_BYTES + KEY_BYTES);
        let (one, two) = parts.split_at(parts.len() / 2);
        assert!(
            decrypt_parts(&key, &[head, one, two].concat(), 2).is_ok(),
            "control: of the same length"
        );
        for parts in [[two, one], [one, one], [two, two]] {
            let file = [head, parts[0], parts[1]].concat();
            assert!(matches!(decrypt_parts(&key, &file, 2), Err(SealError::Altered)));
        }
    }

    #[test]
    fn opening_a_backup_reports_a_wrong_key_or_a_newer_format() {
        let key = RecoveryKey::generate();
        let other = RecoveryKey::generate();
        let key = key.expect("a key");
        let other = other.expect("a key");
        let mut file = encrypt_parts(&key, &["one"]);
        let refused = decrypt_parts(&other, &file, 1).expect_err("another key").to_string();
        for key in [&key, &other] {
            assert!(refused.contains(&key.public_key().name().to_string()), "{refused}");
            assert!(
                key.expose_secret_text()
                    .starts_with(key.public_key().name().to_string().trim_end_matches('…'))
            );
        }
        file[MAGIC.len()] = FORMAT_VERSION + 1;
        assert!(matches!(decrypt_parts(&key, &file, 1), Err(SealError::Newer)));
    }

    #[test]
    fn a_backup_from_a_development_build_is_refused() {
        let key = RecoveryKey::generate().expect("a key");
        let file = encrypt_parts(&key, &["one"]);
        assert!(decrypt_parts(&key, &file, 1).is_ok(), "control");

        let older = [DEVELOPMENT_BUILD_MAGIC, &file[MAGIC.len()..]].concat();
        assert!(matches!(decrypt_parts(&key, &older, 1), Err(SealError::DevelopmentBuild)));
    }

    #[test]
    fn recovery_key_text_round_trips_and_typos_are_rejected() {
        let key = RecoveryKey::generate().expect("a key");
        let text = key.expose_secret_text();
        let read: RecoveryKey = format!(" {text}\n").parse().expect("read");
        assert_eq!(read.expose_secret_text(), text);
        assert!(!format!("{key:?}").contains(&text[KEY_PREFIX.len() + 2 * KEY_NAME_BYTES + 1..]));
        let place = text.len() - 20;
        let other = if text.as_bytes()[place] == b'0' { "1" } else { "0" };
        let slip = format!("{}{other}{}", &text[..place], &text[place + 1..]);
        for wrong in [&text[..place], "writ-recovery-", "", &slip] {
            assert!(wrong.parse::<RecoveryKey>().is_err(), "{wrong}");
        }
    }
}
