//! Detects categories that depend on the rest of the table. A `gender` column is personal data next
//! to a name but not next to a shoe size. A `bonus` column is compensation next to a salary.

use std::collections::BTreeSet;

use crate::column::{base_type_name, has_low_cardinality, non_empty_values, percent_matching};
use crate::detectors::dates;
use crate::employment::{self, EmployeeLink};
use crate::name_hints::{has_listed_word, is_last_word_listed};
use crate::tags::DataCategory;
use crate::{ColumnSample, name_hints};

const GENDER_COLUMNS: &str = "gender sex geschlecht sexe sexo sesso geslacht pronouns";
const GENDER_VALUES: &str = "male female man woman non-binary nonbinary diverse männlich weiblich";
const NATIONALITY_WORDS: &str = "nationality nationalities citizenship nationalite nacionalidad nacionalidade nazionalita \
    nationaliteit staatsangehoerigkeit staatsangehorigkeit";
const EXPIRY_WORDS: &str = "exp expiry expiration expires expire thru";
const CARD_WORDS: &str = "card cards cc creditcard";
const TOKEN_TABLES: &str = "session sessions token tokens";
const TOKEN_COLUMNS: &str = "id key sid value jti jwt cookie refresh bearer code";
/// Words in the name of a table whose codes let somebody log in or take over an account.
const ONE_TIME_CODE_TABLES: &str = "verification verifications challenge challenges mfa otp otps totp factor factors magic reset resets \
    oauth auth login logins invitation invitations invite invites confirmation confirmations activation activations recovery";
/// The words that the name of such a code consists of.
const ONE_TIME_CODE_WORDS: &str = "code codes nonce pin user device short hashed access invite invitation confirmation activation";
const HEALTH_COLUMNS: &str =
    "disease diseases illness illnesses disability disabilities comorbidities ailment";
/// Conditions and treatments. Words with a common other meaning, such as "stroke" or "aids", are left out.
const HEALTH_CONDITIONS: &str = "abortion addiction alcoholism alzheimer anorexia anxiety arthritis asthma autism bipolar bronchitis \
    burnout cancer chemotherapy covid dementia depression diabetes dialysis epilepsy flu hepatitis hiv hypertension infertility \
    influenza ivf leukemia leukaemia migraine miscarriage obesity oncology parkinson pneumonia pregnancy pregnant psychiatric \
    psychotherapy ptsd radiotherapy rehab schizophrenia sclerosis surgery tuberculosis tumor tumour";
/// Words in the names of business identifiers, such as order numbers.
const BUSINESS_ID_WORDS: &str = "order invoice sku ean upc isbn gtin tracking shipment ticket product item batch lot serial \
    transaction booking reference ref coupon voucher customer user account employee member loyalty uuid guid hash checksum \
    version time timestamp date at";
/// The minimum number of digits in a government-issued identity number.
const NATIONAL_ID_DIGITS_MIN: usize = 7;
/// Fewer values than this may have the same length by chance.
const SAME_LENGTH_VALUES_MIN: usize = 5;
/// The minimum length of a session token, in bytes.
const TOKEN_BYTES_MIN: usize = 20;
/// The minimum length of a token that consists only of letters and digits, in bytes.
const RANDOM_TOKEN_BYTES_MIN: usize = 12;

/// The categories detected in a table's columns.
pub(crate) struct TableContext {
    /// True if any column holds personal data.
    pub(crate) is_personal: bool,
    /// True if a column holds the names of personal fields.
    pub(crate) has_personal_keys: bool,
    pub(crate) kinds: BTreeSet<DataCategory>,
}

/// Returns the category and reason for a column in which nothing was detected without the table's
/// context.
pub(crate) fn category_from_context(
    sample: &ColumnSample,
    table: &TableContext,
) -> Option<(DataCategory, &'static str)> {
    let name = name_hints::split_words(&sample.column.column);
    let relation = name_hints::split_words(&sample.column.relation);
    let values = non_empty_values(sample);

    let of_people = table.is_personal || name_hints::suggests_people_table(&sample.column.relation);
    let is_word = |v: &str| has_listed_word(&[v.to_lowercase()], GENDER_VALUES);
    let has_salary = table.kinds.contains(&DataCategory::Salary);
    let link = if has_salary { EmployeeLink::Salary } else { EmployeeLink::None };
    let of_cards =
        table.kinds.contains(&DataCategory::Card) || has_listed_word(&relation, CARD_WORDS);

    if has_listed_word(&name, NATIONALITY_WORDS) && (of_people || !is_last_word_listed(&name, "id"))
    {
        Some((DataCategory::Nationality, "suggested by the column name"))
    } else if of_people
        && (has_listed_word(&name, GENDER_COLUMNS) || percent_matching(&values, is_word) >= 80)
    {
        Some((DataCategory::Gender, "a gender in a table of people"))
    } else if let Some(found) =
        employment::employment_category(&sample.column, sample.type_category, link)
    {
        Some(found)
    } else if name_hints::suggests_people_table(&sample.column.relation)
        && is_nickname_column(sample, &name)
    {
        Some((DataCategory::Name, "a user name in a table of people"))
    } else if table.has_personal_keys
        && sample.type_category == 'S'
        && is_last_word_listed(&name, "value")
    {
        Some((DataCategory::FreeText, "values under keys that suggest personal data"))
    } else if has_listed_word(&name, EXPIRY_WORDS)
        && (has_listed_word(&name, CARD_WORDS) || of_cards)
        && !is_non_payment_card_column(sample)
    {
        Some((DataCategory::CardExpiry, "the expiry date of a payment card"))
    } else if is_auth_token_column(sample, &relation, &name, &values) {
        Some((DataCategory::Key, "a token in a table of sessions or tokens"))
    } else if is_one_time_code(&relation, &name, &values) {
        Some((DataCategory::Password, "a one-time code in a table about logins"))
    } else if is_health_condition(sample, &name, &values) {
        Some((DataCategory::Diagnosis, "the name or the values are health conditions"))
    } else if table.is_personal && could_be_national_id(sample, &name, &values) {
        Some((
            DataCategory::Unclassified,
            "unrecognized fixed-length codes, and the table has personal data",
        ))
    } else {
        None
    }
}

fn is_non_payment_card_column(sample: &ColumnSample) -> bool {
    let words =
        name_hints::split_words(&format!("{} {}", sample.column.relation, sample.column.column));
    has_listed_word(&words, "gift loyalty sim")
}

fn is_nickname_column(sample: &ColumnSample, name: &[String]) -> bool {
    sample.type_category == 'S' && is_last_word_listed(name, "handle nickname")
}

/// Returns true if the values of a column name personal fields, as in a table of keys and values.
pub(crate) fn has_personal_field_name_values(sample: &ColumnSample) -> bool {
    let is_personal = |key: &&str| {
        name_hints::suggested_category(key).is_some_and(DataCategory::marks_table_as_personal)
    };
    is_last_word_listed(
        &name_hints::split_words(&sample.column.column),
        "key name field attribute property",
    ) && non_empty_values(sample).iter().filter(|key| !key.contains(' ')).any(is_personal)
}

fn is_auth_token_column(
    sample: &ColumnSample,
    relation: &[String],
    name: &[String],
    values: &[&str],
) -> bool {
    let of_api_keys =
        is_last_word_listed(relation, "key keys") && has_listed_word(relation, "api access");
    if !of_api_keys && !is_last_word_listed(relation, TOKEN_TABLES) {
        return false;
    }

    let is_long = |v: &str| v.len() >= TOKEN_BYTES_MIN && !v.contains(' ');
    // `user_id` refers to something else, and a UUID named `id` is usually just a key.
    let is_own = name.len() == 1 || has_listed_word(name, "session refresh access");
    let is_text =
        sample.type_category == 'S' || (base_type_name(sample) == "uuid" && name != ["id"]);

    // A rotated token keeps its predecessor under any name, such as `parent`.
    let is_random = |v: &str| {
        v.len() >= RANDOM_TOKEN_BYTES_MIN
            && v.bytes().all(|b| b.is_ascii_alphanumeric())
            && !v.bytes().all(|b| b.is_ascii_digit())
    };
    let is_unnamed_token = sample.type_category == 'S'
        && !is_last_word_listed(name, "id name")
        && values.len() >= SAME_LENGTH_VALUES_MIN
        && values.iter().collect::<BTreeSet<_>>().len() == values.len()
        && percent_matching(values, is_random) >= 90;

    is_unnamed_token
        || is_own
            && is_text
            && is_last_word_listed(name, TOKEN_COLUMNS)
            && percent_matching(values, is_long) >= 80
}

fn is_one_time_code(relation: &[String], name: &[String], values: &[&str]) -> bool {
    // `country_code` is something else, and the codes of errors repeat.
    has_listed_word(relation, ONE_TIME_CODE_TABLES)
        && !is_last_word_listed(
            relation,
            "types statuses methods roles permissions scopes providers",
        )
        && is_last_word_listed(name, "code codes nonce pin")
        && name.chunks(1).all(|word| has_listed_word(word, ONE_TIME_CODE_WORDS))
        && 2 * values.iter().collect::<BTreeSet<_>>().len() >= values.len()
}

fn is_health_condition(sample: &ColumnSample, name: &[String], values: &[&str]) -> bool {
    let is_medical = has_listed_word(name, "health medical chronic")
        && has_listed_word(name, "condition conditions issue issues");
    if is_medical || is_last_word_listed(name, HEALTH_COLUMNS) {
        return true;
    }
    // A pharmacy's products and a library's books name conditions too.
    let relation = name_hints::split_words(&sample.column.relation);
    if has_listed_word(
        &relation,
        "products product items books articles categories tags departments",
    ) {
        return false;
    }
    let names_one = |v: &str| has_listed_word(&name_hints::split_words(v), HEALTH_CONDITIONS);
    matches!(sample.type_category, 'S' | 'E' | 'A')
        && match has_low_cardinality(values) {
            true => values.iter().any(|v| names_one(v)),
            false => percent_matching(values, names_one) >= 5,
        }
}

/// Returns whether the values could be identity numbers of a country that no detector knows.
fn could_be_national_id(sample: &ColumnSample, name: &[String], values: &[&str]) -> bool {
    if values.len() < SAME_LENGTH_VALUES_MIN {
        return false;
    }
    let Some(first) = values.first() else { return false };

    let is_code = |v: &str| {
        let digits = v.bytes().filter(u8::is_ascii_digit).count();
        let letters = v.bytes().filter(u8::is_ascii_alphabetic).count();
        v.len() == first.len()
            && (NATIONAL_ID_DIGITS_MIN..=20).contains(&digits)
            && letters <= 4
            && !dates::is_date(v)
    };

    // A prefix such as `ORD-` marks a business's own numbers.
    let prefix = first.get(..2).filter(|prefix| prefix.bytes().all(|b| b.is_ascii_alphabetic()));
    let has_prefix = prefix.is_some_and(|prefix| values.iter().all(|v| v.starts_with(prefix)));

    let can_hold_one = match sample.type_category {
        'S' => name != ["id"],
        'N' => base_type_name(sample).contains("int") && !is_last_word_listed(name, "id"),
        _ => false,
    };

    can_hold_one
        && !has_prefix
        && !has_listed_word(name, BUSINESS_ID_WORDS)
        && percent_matching(values, is_code) >= 90
        && 2 * values.iter().collect::<BTreeSet<_>>().len() > values.len()
}
