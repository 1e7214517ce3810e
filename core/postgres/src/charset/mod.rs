//! Converts between PostgreSQL's client encodings and UTF-8.
//!
//! The mappings are those of PostgreSQL's own conversions. `encoding_rs` follows the WHATWG
//! standard, which differs in places, and `charset/differences.txt` lists what PostgreSQL 15 has
//! there. Each line holds an encoding, the bytes of a character (or the first and last of a range),
//! and the code point of the first, or `-` if PostgreSQL has none. The live test
//! `slow_every_character_decodes_as_in_postgres` compares every character.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use encoding_rs::{self as rs, Encoding};

/// One of PostgreSQL's client encodings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Charset(&'static EncodingSpec);

#[derive(Debug, PartialEq, Eq)]
struct EncodingSpec {
    /// PostgreSQL's name.
    name: &'static str,
    decoder: EncodingDecoder,
    /// The aliases that PostgreSQL accepts.
    aliases: &'static [&'static str],
}

/// The decoder for an encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EncodingDecoder {
    /// UTF-8. Also used for a client that requests no conversion (`SQL_ASCII`).
    Utf8,
    Of(&'static Encoding),
    /// An unsupported encoding. Only ASCII can be decoded.
    Unknown,
}

/// An error from decoding a client's bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CharsetError {
    /// The bytes are not a valid character, or the character has no equivalent in UTF-8.
    #[error("byte sequence {bytes} is not a valid character in encoding \"{encoding}\"")]
    Character {
        /// The bytes, as PostgreSQL writes them.
        bytes: String,
        /// The encoding.
        encoding: &'static str,
    },
    /// The encoding is not supported.
    #[error("client_encoding {0} is not supported")]
    Encoding(&'static str),
}

const UTF8: EncodingSpec = EncodingSpec {
    name: "UTF8",
    decoder: EncodingDecoder::Utf8,
    aliases: &["unicode", "sqlascii"],
};

const fn supported_encoding(
    name: &'static str,
    by: &'static Encoding,
    aliases: &'static [&'static str],
) -> EncodingSpec {
    EncodingSpec { name, decoder: EncodingDecoder::Of(by), aliases }
}

const fn unsupported_encoding(name: &'static str) -> EncodingSpec {
    EncodingSpec { name, decoder: EncodingDecoder::Unknown, aliases: &[] }
}

static ENCODINGS: &[EncodingSpec] = &[
    UTF8,
    supported_encoding("LATIN1", rs::WINDOWS_1252, &["iso88591"]),
    supported_encoding("LATIN2", rs::ISO_8859_2, &["iso88592"]),
    supported_encoding("LATIN3", rs::ISO_8859_3, &["iso88593"]),
    supported_encoding("LATIN4", rs::ISO_8859_4, &["iso88594"]),
    supported_encoding("LATIN5", rs::WINDOWS_1254, &["iso88599"]),
    supported_encoding("LATIN6", rs::ISO_8859_10, &["iso885910"]),
    supported_encoding("LATIN7", rs::ISO_8859_13, &["iso885913"]),
    supported_encoding("LATIN8", rs::ISO_8859_14, &["iso885914"]),
    supported_encoding("LATIN9", rs::ISO_8859_15, &["iso885915"]),
    supported_encoding("LATIN10", rs::ISO_8859_16, &["iso885916"]),
    supported_encoding("ISO_8859_5", rs::ISO_8859_5, &[]),
    supported_encoding("ISO_8859_6", rs::ISO_8859_6, &[]),
    supported_encoding("ISO_8859_7", rs::ISO_8859_7, &[]),
    supported_encoding("ISO_8859_8", rs::ISO_8859_8, &[]),
    supported_encoding("WIN866", rs::IBM866, &["alt", "windows866"]),
    supported_encoding("WIN874", rs::WINDOWS_874, &["windows874"]),
    supported_encoding("WIN1250", rs::WINDOWS_1250, &["windows1250"]),
    supported_encoding("WIN1251", rs::WINDOWS_1251, &["windows1251", "win"]),
    supported_encoding("WIN1252", rs::WINDOWS_1252, &["windows1252"]),
    supported_encoding("WIN1253", rs::WINDOWS_1253, &["windows1253"]),
    supported_encoding("WIN1254", rs::WINDOWS_1254, &["windows1254"]),
    supported_encoding("WIN1255", rs::WINDOWS_1255, &["windows1255"]),
    supported_encoding("WIN1256", rs::WINDOWS_1256, &["windows1256"]),
    supported_encoding("WIN1257", rs::WINDOWS_1257, &["windows1257"]),
    supported_encoding(
        "WIN1258",
        rs::WINDOWS_1258,
        &["windows1258", "abc", "tcvn", "tcvn5712", "vscii"],
    ),
    supported_encoding("KOI8R", rs::KOI8_R, &["koi8"]),
    supported_encoding("KOI8U", rs::KOI8_U, &[]),
    supported_encoding("SJIS", rs::SHIFT_JIS, &["shiftjis", "mskanji", "win932", "windows932"]),
    supported_encoding("EUC_JP", rs::EUC_JP, &[]),
    supported_encoding("EUC_KR", rs::EUC_KR, &[]),
    supported_encoding("EUC_CN", rs::GBK, &[]),
    supported_encoding("UHC", rs::EUC_KR, &["win949", "windows949"]),
    supported_encoding("GBK", rs::GBK, &["win936", "windows936"]),
    supported_encoding("GB18030", rs::GB18030, &[]),
    supported_encoding("BIG5", rs::BIG5, &["win950", "windows950"]),
    unsupported_encoding("EUC_JIS_2004"),
    unsupported_encoding("EUC_TW"),
    unsupported_encoding("JOHAB"),
    unsupported_encoding("MULE_INTERNAL"),
    unsupported_encoding("SHIFT_JIS_2004"),
];

/// The first byte above ASCII that single-byte encodings use for characters and not for controls.
const FIRST_PRINTABLE_HIGH_BYTE: u8 = 0xa0;

/// A range of characters in which PostgreSQL differs.
struct OverrideRange {
    first_code: u32,
    last_code: u32,
    /// The character of `first_code`, or `None` if the codes have no characters.
    first_character: Option<char>,
}

static DECODING_OVERRIDES: LazyLock<BTreeMap<&'static str, Vec<OverrideRange>>> =
    LazyLock::new(|| {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for line in include_str!("differences.txt").lines() {
            if let Some((name, run)) = parse_override_range(line) {
                all.entry(name).or_default().push(run);
            }
        }
        all
    });

fn parse_override_range(line: &'static str) -> Option<(&'static str, OverrideRange)> {
    let hex = |text| u32::from_str_radix(text, 16).ok();
    let mut words = line.split(' ');
    let name = words.next()?;
    let codes = words.next()?;
    let character = words.next()?;
    let (first, last) = codes.split_once('-').unwrap_or((codes, codes));

    let range = OverrideRange {
        first_code: hex(first)?,
        last_code: hex(last)?,
        first_character: hex(character).and_then(char::from_u32),
    };
    Some((name, range))
}

/// Normalises an encoding name as PostgreSQL does: only letters and digits, in lower case.
fn normalize_name(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()).collect()
}

impl Charset {
    /// UTF-8.
    pub const UTF8: Self = Self(&UTF8);
    /// An encoding that the server reports but this crate does not know.
    pub const NOT_KNOWN: Self = Self(&unsupported_encoding("of an unknown name"));

    /// Returns the encoding of that name, or `None` if PostgreSQL has none either.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let name = normalize_name(name);
        let is = |table: &&EncodingSpec| {
            normalize_name(table.name) == name || table.aliases.contains(&name.as_str())
        };
        ENCODINGS.iter().find(is).map(Self)
    }

    /// Returns true if input is decoded as UTF-8.
    #[must_use]
    pub fn is_utf8(self) -> bool {
        self.0.decoder == EncodingDecoder::Utf8
    }

    /// Returns PostgreSQL's name for the encoding if it is not supported.
    #[must_use]
    pub fn unsupported_name(self) -> Option<&'static str> {
        (self.0.decoder == EncodingDecoder::Unknown).then_some(self.0.name)
    }

    /// Returns the names of the supported encodings, for error messages.
    #[must_use]
    pub fn supported_names() -> String {
        let known = ENCODINGS.iter().filter(|table| table.decoder != EncodingDecoder::Unknown);
        known.map(|table| table.name).collect::<Vec<_>>().join(", ")
    }

    /// Converts `bytes` to UTF-8. UTF-8 input is returned as it is, without validation.
    pub fn decode(self, bytes: &[u8]) -> Result<Cow<'_, [u8]>, CharsetError> {
        match self.0.decoder {
            EncodingDecoder::Utf8 => Ok(Cow::Borrowed(bytes)),
            _ if bytes.is_ascii() => Ok(Cow::Borrowed(bytes)),
            EncodingDecoder::Unknown => Err(CharsetError::Encoding(self.0.name)),
            EncodingDecoder::Of(by) => {
                self.0.decode_bytes(by, bytes).map(|text| Cow::Owned(text.into_bytes()))
            }
        }
    }

    /// Encodes `text`, with `?` for characters that the encoding lacks. Intended for the gateway's
    /// own messages.
    #[must_use]
    pub fn encode(self, text: &str) -> Vec<u8> {
        let EncodingDecoder::Of(by) = self.0.decoder else { return text.as_bytes().to_vec() };
        let one = |character: char| {
            let text = character.to_string();
            let bytes = by.encode(&text).0.into_owned();
            // `encoding_rs` writes an HTML reference for a missing character. Reject that, and
            // anything PostgreSQL decodes differently.
            let same = self.0.decode_char(by, &bytes).is_some_and(|(read, _)| read == character);
            if character.is_ascii() || same { bytes } else { vec![b'?'] }
        };
        text.chars().flat_map(one).collect()
    }
}

impl EncodingSpec {
    fn decode_bytes(&self, by: &'static Encoding, bytes: &[u8]) -> Result<String, CharsetError> {
        let mut text = String::with_capacity(bytes.len() * 2);
        let mut rest = bytes;
        while let Some(first) = rest.first() {
            let (character, length) = match first {
                0..0x80 => (char::from(*first), 1),
                _ => self.decode_char(by, rest).ok_or_else(|| self.invalid_char_error(rest))?,
            };
            text.push(character);
            rest = rest.get(length..).unwrap_or_default();
        }
        Ok(text)
    }

    fn invalid_char_error(&self, bytes: &[u8]) -> CharsetError {
        let sequence =
            bytes.iter().take(self.first_char_len(bytes)).map(|byte| format!("0x{byte:02x}"));
        CharsetError::Character {
            bytes: sequence.collect::<Vec<_>>().join(" "),
            encoding: self.name,
        }
    }

    /// Returns the length in bytes of the first character, as PostgreSQL counts it.
    fn first_char_len(&self, bytes: &[u8]) -> usize {
        let first = bytes.first().copied().unwrap_or_default();
        let second = bytes.get(1).copied().unwrap_or_default();
        match self.name {
            _ if first < 0x80 => 1,
            "SJIS" if (0xa1..=0xdf).contains(&first) => 1,
            "EUC_JP" if first == 0x8f => 3,
            "GB18030" if second.is_ascii_digit() => 4,
            "SJIS" | "EUC_JP" | "EUC_KR" | "EUC_CN" | "UHC" | "GBK" | "GB18030" | "BIG5" => 2,
            _ => 1,
        }
    }

    /// Decodes the non-ASCII character at the start of `input` as PostgreSQL does, and returns it
    /// with its length in bytes. Returns `None` if PostgreSQL has no such character.
    ///
    /// `whatwg_encoding` is the closest encoding of the WHATWG standard, and does most of the work.
    /// The other steps handle the places where PostgreSQL differs from it.
    fn decode_char(
        &self,
        whatwg_encoding: &'static Encoding,
        input: &[u8],
    ) -> Option<(char, usize)> {
        let length = self.first_char_len(input);
        let bytes = input.get(..length)?;

        // An override is a range of codes that PostgreSQL maps to consecutive characters, or to
        // none if it has no `first_character`. A code is the bytes as one big-endian number.
        let code = bytes.iter().fold(0_u32, |code, byte| code << 8 | u32::from(*byte));
        if let Some(range) = self.find_override(code) {
            let first_character = range.first_character?;
            let offset = code - range.first_code;
            let character = char::from_u32(u32::from(first_character) + offset)?;
            return Some((character, length));
        }

        // In LATIN1, each byte is its own code point.
        let last_byte = bytes.last().copied()?;
        if self.name == "LATIN1" {
            return Some((char::from(last_byte), length));
        }
        if self.name.starts_with("EUC") && !Self::is_euc_sequence(bytes) {
            return None;
        }

        // The bytes must decode to exactly one character.
        let text = whatwg_encoding.decode_without_bom_handling_and_without_replacement(bytes)?;
        let mut characters = text.chars();
        let character = characters.next()?;
        if characters.next().is_some() {
            return None;
        }

        // The WHATWG code pages have control characters where Microsoft's and PostgreSQL's have
        // gaps.
        let is_high_control = last_byte < FIRST_PRINTABLE_HIGH_BYTE && character.is_control();
        if self.name.starts_with("WIN") && is_high_control {
            return None;
        }
        Some((character, length))
    }

    /// Returns the range that contains `code`, if PostgreSQL's mapping of it is listed.
    fn find_override(&self, code: u32) -> Option<&'static OverrideRange> {
        let ranges = DECODING_OVERRIDES.get(self.name)?;
        ranges.iter().find(|range| (range.first_code..=range.last_code).contains(&code))
    }

    /// Returns true if `bytes` has the form of a non-ASCII EUC character. Each byte is at least A1,
    /// apart from the prefixes 8E and 8F.
    fn is_euc_sequence(bytes: &[u8]) -> bool {
        let Some((last, leading)) = bytes.split_last() else { return false };
        *last >= 0xa1 && leading.iter().all(|byte| *byte >= 0xa1 || matches!(*byte, 0x8e | 0x8f))
    }
}
