//! Keyed masks, computed with HMAC-SHA-256 from PostgreSQL's built-in functions.
//!
//! The key is held in two session settings, in hexadecimal: the HMAC key block with its inner
//! padding, and with its outer padding. If a session lacks these settings, the masked value is
//! NULL.

use crate::mask_sql::mask_expressions::{MaskInput, op};
use crate::mask_sql::unkeyed_masks::redact_out_of_range_dates;

/// The settings that hold the mask key: its 64-byte block with HMAC's inner and outer padding, in
/// hexadecimal. Set them at session startup, so that RESET restores them.
pub const MASK_KEY_SETTINGS: [&str; 2] = ["writ.mask_key_inner", "writ.mask_key_outer"];

/// The minimum length of a hash, in characters. Shorter columns are redacted, because their hashes
/// would collide.
const HASH_COLUMN_LENGTH_MIN: usize = writ_model::mask::HASH_CHARACTERS_MIN as usize;
/// The maximum length of a tokenised string, in characters. Longer strings are redacted, which
/// bounds the work.
const TOKEN_CHARACTERS_MAX: usize = 1_024;
/// The magnitude from which numbers of an unbounded type are redacted instead of getting noise.
const NOISE_INPUT_MAX: &str = "1e30";
/// Floating-point numbers closer to zero than this are redacted: noise could underflow.
const NOISE_INPUT_MIN: &str = "1e-30";
const SECONDS_PER_DAY: u32 = 86_400;
/// The number of noise steps in each direction.
const NOISE_STEPS: u32 = 1_000_000;

/// The domain separator of an HMAC. It keeps different masks of one value unrelated.
#[derive(Debug, Clone, Copy)]
enum HmacPurpose {
    Hash,
    Token,
    Noise,
    Shift,
}

impl HmacPurpose {
    /// The byte that goes into the HMAC before the value.
    fn prefix(self) -> &'static str {
        match self {
            Self::Hash => "01",
            Self::Token => "02",
            Self::Noise => "03",
            Self::Shift => "04",
        }
    }
}

/// Returns SQL for the HMAC of `message`, a `bytea` expression. The key is read once per statement,
/// not per row.
fn hmac_sql(purpose: HmacPurpose, message: &str) -> String {
    let [inner, outer] = MASK_KEY_SETTINGS;
    let read = |setting: &str, suffix: &str| {
        let key = format!("NULLIF(pg_catalog.current_setting('{setting}', true), '')");
        format!("(SELECT pg_catalog.decode({}, 'hex'))", op(&key, "||", &format!("'{suffix}'")))
    };
    let inner = read(inner, purpose.prefix());
    let outer = read(outer, "");
    let digest = format!("pg_catalog.sha256({})", op(&inner, "||", message));
    format!("pg_catalog.sha256({})", op(&outer, "||", &digest))
}

/// Returns SQL for a number from 0 to 2^63 - 1, taken from the first bytes of an HMAC.
fn hmac_to_bigint_sql(hmac: &str) -> String {
    let digits = format!("pg_catalog.encode(pg_catalog.substr({hmac}, 1, 8), 'hex')");
    let bits = op("'x'::pg_catalog.text", "||", &digits);
    op(&format!("({bits}::bit(64))::pg_catalog.int8"), "&", "9223372036854775807")
}

/// Returns SQL for a value's bytes, which are the same in every session and for every type that can
/// hold the value. Returns `None` for types without keyed masks.
fn canonical_bytes_sql(column: &MaskInput<'_>) -> Option<String> {
    let value = column.value;
    Some(match column.base {
        _ if column.is_text() => {
            // To the server's own encoding: nothing is converted, and nothing can fail.
            format!(
                "pg_catalog.convert_to({}, pg_catalog.getdatabaseencoding())",
                column.cast_to_text()
            )
        }
        "smallint" | "integer" | "bigint" => {
            format!("pg_catalog.int8send(({value})::pg_catalog.int8)")
        }
        "numeric" => format!("pg_catalog.numeric_send(pg_catalog.trim_scale({value}))"),
        "real" | "double precision" => {
            format!("pg_catalog.float8send(({value})::pg_catalog.float8)")
        }
        "date" => format!("pg_catalog.date_send({value})"),
        "timestamp" | "timestamp without time zone" => {
            format!("pg_catalog.timestamp_send({value})")
        }
        "timestamp with time zone" => format!("pg_catalog.timestamptz_send({value})"),
        "uuid" => format!("pg_catalog.uuid_send({value})"),
        "bytea" => value.to_owned(),
        _ => return None,
    })
}

/// Masks a value with a keyed hash.
pub(crate) fn hash_mask_sql(column: &MaskInput<'_>, characters: u8) -> Option<String> {
    let type_name = column.type_name;
    let hmac = hmac_sql(HmacPurpose::Hash, &canonical_bytes_sql(column)?);
    let hashed = match column.base {
        _ if column.is_text() => {
            let length = usize::from(characters);
            let length = column.length_max().map_or(length, |max| max.min(length));
            if length < HASH_COLUMN_LENGTH_MIN {
                return None;
            }
            format!("pg_catalog.left(pg_catalog.encode({hmac}, 'hex'), {length})")
        }
        "uuid" => hmac_to_uuid_sql(&hmac),
        "bytea" => hmac,
        "bigint" => hmac_to_bigint_sql(&hmac),
        "integer" => op(&hmac_to_bigint_sql(&hmac), "&", "2147483647"),
        _ => return None,
    };
    Some(format!("({hashed})::{type_name}"))
}

fn hmac_to_uuid_sql(hmac: &str) -> String {
    format!("pg_catalog.encode(pg_catalog.substr({hmac}, 1, 16), 'hex')")
}

/// Masks a value with a token that replaces digits by digits and letters by letters. Non-ASCII
/// letters become lower-case ASCII letters.
pub(crate) fn token_mask_sql(column: &MaskInput<'_>) -> Option<String> {
    let hmac = hmac_sql(HmacPurpose::Token, &canonical_bytes_sql(column)?);
    match column.base {
        _ if column.is_text() => Some(text_token_mask_sql(column, &hmac)),
        "uuid" => Some(format!("({})::{}", hmac_to_uuid_sql(&hmac), column.type_name)),
        _ => integer_token_mask_sql(column, &hmac),
    }
}

/// Masks an integer with a token that has the same sign and number of digits, and fits the type.
fn integer_token_mask_sql(column: &MaskInput<'_>, hmac: &str) -> Option<String> {
    let MaskInput { type_name, value, .. } = column;
    let max = integer_bounds(column.base)?.1;
    let wide = format!("({value})::pg_catalog.numeric");
    let digits = format!("pg_catalog.length((pg_catalog.abs({wide}))::pg_catalog.text)");
    let one = op(&digits, "=", "1");
    let below = op(&wide, "<", "0");
    let low = "writ_range.low";
    let high = "writ_range.high";
    let width = op(&op(high, "-", low), "+", "1");
    let chosen = op(low, "+", &op("writ_range.chosen", "%", &width));
    Some(format!(
        "(SELECT {}::{type_name} FROM (SELECT CASE WHEN {below} THEN -1 \
         ELSE 1 END AS sign, CASE WHEN {one} THEN \
         0::pg_catalog.numeric ELSE pg_catalog.rpad('1', {digits}, '0')::pg_catalog.numeric END AS low, \
         LEAST(pg_catalog.rpad('9', {digits}, '9')::pg_catalog.numeric, {max}::pg_catalog.numeric) AS high, \
         ({})::pg_catalog.numeric AS chosen) writ_range)",
        op("writ_range.sign", "*", &chosen),
        hmac_to_bigint_sql(hmac)
    ))
}

/// Masks text with a token in which `hmac` chooses a replacement for each digit and letter.
fn text_token_mask_sql(column: &MaskInput<'_>, hmac: &str) -> String {
    let text = column.cast_to_text();
    let character = token_character_sql();
    // The HMAC has 32 bytes, which are reused for longer text.
    let place = op("writ_letters.place", "%", "32");
    let length = format!("pg_catalog.length({text})");
    let is_too_long = op(&length, ">", &TOKEN_CHARACTERS_MAX.to_string());

    // The subquery splits the text into characters, pairs each with a byte of the HMAC, and joins
    // their replacements. If the text is too long or the key is missing, the value is redacted.
    format!(
        "CASE WHEN {is_too_long} THEN {constant} WHEN {text} IS NULL THEN NULL::{type_name} ELSE COALESCE((SELECT \
         (pg_catalog.string_agg({character}, '' ORDER BY writ_chosen.place))::{type_name} FROM (SELECT \
         writ_letters.letter, writ_letters.place, pg_catalog.ascii(writ_letters.letter) AS code, \
         pg_catalog.get_byte(writ_key.hmac, {place}::pg_catalog.int4) AS byte FROM (SELECT {hmac} AS hmac OFFSET 0) \
         writ_key, pg_catalog.regexp_split_to_table({text}, '') WITH ORDINALITY AS writ_letters(letter, place)) \
         writ_chosen WHERE writ_chosen.byte IS NOT NULL), {constant}) END",
        constant = column.redacted_sql(),
        type_name = column.type_name,
    )
}

/// Returns SQL for the replacement of the character in one row of `writ_chosen`. A digit or letter
/// is replaced by one of the same class, and a non-ASCII character by a lower-case letter.
fn token_character_sql() -> String {
    let is_digit = is_code_between_sql(b'0', b'9');
    let is_upper = is_code_between_sql(b'A', b'Z');
    let is_lower = is_code_between_sql(b'a', b'z');
    let is_non_ascii = op("writ_chosen.code", ">", "127");

    let digit = choose_character_sql(b'0', b'9');
    let upper = choose_character_sql(b'A', b'Z');
    let lower = choose_character_sql(b'a', b'z');
    format!(
        "CASE WHEN {is_digit} THEN {digit} WHEN {is_upper} THEN {upper} \
         WHEN {is_lower} OR {is_non_ascii} THEN {lower} ELSE writ_chosen.letter END"
    )
}

/// Returns SQL that tests whether the original character is in the range `first..=last`.
fn is_code_between_sql(first: u8, last: u8) -> String {
    let bound = |operator, byte: u8| op("writ_chosen.code", operator, &byte.to_string());
    format!("{} AND {}", bound(">=", first), bound("<=", last))
}

/// Returns SQL for the character in the range `first..=last` that the HMAC's byte chooses.
fn choose_character_sql(first: u8, last: u8) -> String {
    let count = last - first + 1;
    let offset = op("writ_chosen.byte", "%", &count.to_string());
    format!("pg_catalog.chr({})", op(&first.to_string(), "+", &offset))
}

/// The least and the largest value of an integer type.
fn integer_bounds(base: &str) -> Option<(i64, i64)> {
    match base {
        "smallint" => Some((i16::MIN.into(), i16::MAX.into())),
        "integer" => Some((i32::MIN.into(), i32::MAX.into())),
        "bigint" => Some((i64::MIN, i64::MAX)),
        _ => None,
    }
}

/// Returns an SQL expression that masks a numeric column by changing each value by at most
/// `percent` percent. Returns `None` if the column is not a number.
///
/// The factor is derived from the value's own bytes, so equal values get equal noise. The result
/// must fit the column's type, so each type limits it in its own way.
pub(crate) fn noise_mask_sql(column: &MaskInput<'_>, percent: u8) -> Option<String> {
    let MaskInput { type_name, value, base, .. } = column;
    let bytes = canonical_bytes_sql(column)?;
    let factor = noise_factor_sql(&bytes, percent);
    let noisy_numeric = op(&format!("({value})::pg_catalog.numeric"), "*", &factor);

    // An integer is rounded, and kept within the range of its type.
    if let Some((least, most)) = integer_bounds(base) {
        let least = format!("'{least}'::pg_catalog.numeric");
        let most = format!("'{most}'::pg_catalog.numeric");
        let rounded = format!("pg_catalog.round({noisy_numeric}, 0)");
        return Some(clamp_sql(column, &rounded, &least, &most));
    }

    match *base {
        "numeric" => {
            // A declared precision, as in `numeric(5, 2)`, gives a range like that of an integer.
            if let Some((least, most)) = numeric_bounds(type_name) {
                return Some(clamp_sql(column, &noisy_numeric, &least, &most));
            }
            // Without a declared scale, the result keeps the scale of the value.
            let rounded = format!("pg_catalog.round({noisy_numeric}, pg_catalog.scale({value}))");
            let magnitude_min = "0";
            Some(redact_extreme_numbers(column, value, magnitude_min, &rounded))
        }
        "real" | "double precision" => {
            // A float could overflow or underflow when multiplied, so an extreme value is redacted
            // instead.
            let input = format!("({value})::pg_catalog.float8");
            let product = op(&input, "*", &format!("{factor}::pg_catalog.float8"));
            let noisy_float = format!("{product}::{type_name}");
            Some(redact_extreme_numbers(column, &input, NOISE_INPUT_MIN, &noisy_float))
        }
        _ => None,
    }
}

/// Returns SQL for a factor within `percent` percent of 1, which the HMAC of `bytes` chooses.
fn noise_factor_sql(bytes: &str, percent: u8) -> String {
    let hmac = hmac_sql(HmacPurpose::Noise, bytes);
    let step_count = (NOISE_STEPS * 2 + 1).to_string();
    let step = op(&hmac_to_bigint_sql(&hmac), "%", &step_count);
    let signed_step = op(&step, "-", &NOISE_STEPS.to_string());
    let scaled_step = op(&format!("{signed_step}::pg_catalog.numeric"), "*", &percent.to_string());
    let deviation = op(&scaled_step, "/", &format!("{NOISE_STEPS}00"));
    op("1", "+", &deviation)
}

/// Returns SQL that limits `changed` to the range from `least` to `most`. NULL stays NULL.
fn clamp_sql(column: &MaskInput<'_>, changed: &str, least: &str, most: &str) -> String {
    let MaskInput { type_name, value, .. } = column;
    format!(
        "CASE WHEN {value} IS NULL THEN NULL::{type_name} ELSE (GREATEST(LEAST({changed}, {most}), \
         {least}))::{type_name} END"
    )
}

/// Returns SQL that yields `noisy` if `input` is zero, or if its magnitude is between `min` and
/// [`NOISE_INPUT_MAX`]. Other numbers are redacted, and NULL stays NULL.
fn redact_extreme_numbers(column: &MaskInput<'_>, input: &str, min: &str, noisy: &str) -> String {
    let MaskInput { type_name, value, .. } = column;
    let size = format!("pg_catalog.abs({input})");
    format!(
        "CASE WHEN {value} IS NULL THEN NULL::{type_name} WHEN {} OR ({} AND {}) THEN {noisy} ELSE {} END",
        op(input, "=", "0"),
        op(&size, "<", NOISE_INPUT_MAX),
        op(&size, ">", min),
        column.redacted_sql()
    )
}

/// The least and the largest value of `numeric(p,s)`.
fn numeric_bounds(type_name: &str) -> Option<(String, String)> {
    let inside = type_name.strip_prefix("numeric(")?.strip_suffix(')')?;
    let (precision, scale) = inside.split_once(',')?;
    let precision: i32 = precision.parse().ok()?;
    let scale: i32 = scale.trim().parse().ok()?;
    let whole = precision.checked_sub(scale)?;
    let power = |ten: i32| format!("'1e{ten}'::pg_catalog.numeric");
    let most = op(&power(whole), "-", &power(scale.checked_neg()?));
    Some((format!("(OPERATOR(pg_catalog.-) {most})"), most))
}

/// Masks a date by shifting it by at most `days` days. Equal dates shift by the same amount.
pub(crate) fn date_shift_mask_sql(column: &MaskInput<'_>, days: u16) -> Option<String> {
    let MaskInput { type_name, value, base, .. } = column;
    let by = |most: u32| {
        let chosen =
            hmac_to_bigint_sql(&hmac_sql(HmacPurpose::Shift, &canonical_bytes_sql(column)?));
        let spread = (most * 2 + 1).to_string();
        Some(op(&op(&chosen, "%", &spread), "-", &most.to_string()))
    };

    let days = u32::from(days);
    let moved = match *base {
        "date" => op(value, "+", &format!("{}::pg_catalog.int4", by(days)?)),
        "timestamp" | "timestamp without time zone" | "timestamp with time zone" => {
            // Shift by seconds, because days vary in length in a time zone. Drop fractions of a
            // second, which would identify the row.
            let seconds = format!("{}::pg_catalog.float8", by(days * SECONDS_PER_DAY)?);
            let whole = format!("pg_catalog.date_trunc('second', {value})");
            op(&whole, "+", &op(&seconds, "*", "'1 second'::pg_catalog.interval"))
        }
        _ => return None,
    };

    Some(redact_out_of_range_dates(column, &format!("{moved}::{type_name}")))
}
