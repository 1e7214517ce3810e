//! Detects categories that depend on the rest of the table. A `gender` column is personal data next
//! to a name but not next to a shoe size. A `bonus` column is compensation next to a salary.

use std::collections::BTreeSet;

use crate::column::{base_type_name, has_low_cardinality, non_empty_values, percent_matching};
use crate::detectors::dates;
use crate::employment::{self, EmployeeLink};
use crate::name_hints::{has_listed_word, is_last_word_listed};
use crate::subjects::RowSubject;
use crate::tags::DataCategory;
use crate::{ColumnSample, finances, health, name_hints};

const GENDER_COLUMNS: &str = "gender sex geschlecht sexe sexo sesso geslacht pronouns";
const GENDER_VALUES: &str = "male female man woman non-binary nonbinary diverse männlich weiblich";
const NATIONALITY_WORDS: &str = "nationality nationalities citizenship nationalite nacionalidad nacionalidade nazionalita \
    nationaliteit staatsangehoerigkeit staatsangehorigkeit";
const EXPIRY_WORDS: &str = "exp expiry expiration expires expire thru";
const CARD_WORDS: &str = "card cards cc creditcard";
const TOKEN_TABLES: &str = "session sessions token tokens";
const TOKEN_COLUMNS: &str = "id key sid value jti jwt cookie refresh bearer code";
/// The words that the name of a web framework's table of sessions consists of, and those of its column of data.
const SESSION_STORE_TABLES: &str =
    "session sessions user users web http auth login app django flask php ci express spring rails";
const SESSION_STORE_COLUMNS: &str = "session sess data payload content contents dump";
/// Words in the name of a table whose codes let somebody log in or take over an account.
const ONE_TIME_CODE_TABLES: &str = "verification verifications challenge challenges mfa otp otps totp factor factors magic reset resets \
    oauth auth login logins invitation invitations invite invites confirmation confirmations activation activations recovery";
/// The words that the name of such a code consists of.
const ONE_TIME_CODE_WORDS: &str = "code codes nonce pin user device short hashed access invite invitation confirmation activation";
const HEALTH_COLUMNS: &str =
    "disease diseases illness illnesses disability disabilities comorbidities ailment";
/// Conditions and treatments. Words with a common other meaning, such as "stroke" or "aids", are left out.
pub(crate) const HEALTH_CONDITIONS: &str = "abortion addiction alcoholism alzheimer anorexia anxiety arthritis asthma autism bipolar bronchitis \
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
    pub(crate) subject: RowSubject,
    pub(crate) clinical_scope: health::ClinicalScope,
    /// True if a column holds the names of personal fields.
    pub(crate) has_personal_keys: bool,
    pub(crate) kinds: BTreeSet<DataCategory>,
}

/// Returns the category and reason for a column in which nothing was detected without the table's
/// context. The first rule that applies wins.
pub(crate) fn category_from_context(
    sample: &ColumnSample,
    table: &TableContext,
) -> Option<(DataCategory, &'static str)> {
    let name = name_hints::split_words(&sample.column.column);
    let relation = name_hints::split_words(&sample.column.relation);
    let values = non_empty_values(sample);
    let is_named_for_people = name_hints::suggests_people_table(&sample.column.relation);
    let is_about_people = table.is_personal || is_named_for_people;

    // A column such as `nationality_id` counts only in a table about people.
    let is_id = is_last_word_listed(&name, "id");
    if has_listed_word(&name, NATIONALITY_WORDS) && (is_about_people || !is_id) {
        return Some((DataCategory::Nationality, "suggested by the column name"));
    }
    if is_about_people && is_gender_column(&name, &values) {
        return Some((DataCategory::Gender, "a gender in a table of people"));
    }

    // A salary column shows that the table is about employees.
    let has_salary = table.kinds.contains(&DataCategory::Salary);
    let link = if has_salary { EmployeeLink::Salary } else { EmployeeLink::None };
    let employment = employment::employment_category(&sample.column, sample.type_category, link);
    if employment.is_some() {
        return employment;
    }
    if finances::is_personal_finance_column(sample, table.subject) {
        return Some((DataCategory::Financial, "a person's income, credit or debt"));
    }

    if is_named_for_people && is_nickname_column(sample, &name) {
        return Some((DataCategory::Name, "a user name in a table of people"));
    }

    // In a table of keys and values, the keys show what the values are.
    let is_string = sample.type_category == 'S';
    if table.has_personal_keys && is_string && is_last_word_listed(&name, "value") {
        return Some((DataCategory::FreeText, "values under keys that suggest personal data"));
    }

    if is_card_expiry_column(sample, table, &relation, &name) {
        return Some((DataCategory::CardExpiry, "the expiry date of a payment card"));
    }
    if is_auth_token_column(sample, &relation, &name, &values) {
        return Some((DataCategory::Key, "a token in a table of sessions or tokens"));
    }
    if is_session_data_column(sample, &relation, &name) {
        return Some((DataCategory::Key, "the stored data of web sessions"));
    }
    if is_one_time_code(&relation, &name, &values) {
        return Some((DataCategory::Password, "a one-time code in a table about logins"));
    }
    if is_health_condition(sample, &name, &values) {
        return Some((DataCategory::Diagnosis, "the name or the values are health conditions"));
    }
    if let Some(reason) = health::find_health_data(sample, table) {
        return Some((DataCategory::HealthRecord, reason));
    }
    if table.is_personal && could_be_national_id(sample, &name, &values) {
        let reason = "unrecognized fixed-length codes, and the table has personal data";
        return Some((DataCategory::Unclassified, reason));
    }

    None
}

/// Returns true if the words of a column's name, or most of its values, suggest a gender.
fn is_gender_column(name: &[String], values: &[&str]) -> bool {
    let is_gender = |value: &str| has_listed_word(&[value.to_lowercase()], GENDER_VALUES);
    has_listed_word(name, GENDER_COLUMNS) || percent_matching(values, is_gender) >= 80
}

/// Returns true if the column holds the expiry dates of payment cards.
fn is_card_expiry_column(
    sample: &ColumnSample,
    table: &TableContext,
    relation: &[String],
    name: &[String],
) -> bool {
    let is_about_cards = table.kinds.contains(&DataCategory::Card)
        || has_listed_word(relation, CARD_WORDS)
        || has_listed_word(name, CARD_WORDS);
    has_listed_word(name, EXPIRY_WORDS) && is_about_cards && !is_non_payment_card_column(sample)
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

/// Returns true if the column holds the tokens in a table of sessions, tokens or API keys.
/// `relation` and `name` are the words in the names of the table and of the column.
fn is_auth_token_column(
    sample: &ColumnSample,
    relation: &[String],
    name: &[String],
    values: &[&str],
) -> bool {
    let is_api_key_table =
        is_last_word_listed(relation, "key keys") && has_listed_word(relation, "api access");
    if !is_api_key_table && !is_last_word_listed(relation, TOKEN_TABLES) {
        return false;
    }

    // A rotated token keeps its predecessor under any name, such as `parent`.
    let is_string = sample.type_category == 'S';
    if is_string && !is_last_word_listed(name, "id name") && are_random_tokens(values) {
        return true;
    }

    // Otherwise the name must denote this row's token. `user_id` refers to something else.
    let is_about_this_row = name.len() == 1 || has_listed_word(name, "session refresh access");
    if !is_about_this_row || !is_last_word_listed(name, TOKEN_COLUMNS) {
        return false;
    }

    // A UUID can be a token too, but one that is named `id` is usually just a primary key.
    let has_token_type = is_string || (base_type_name(sample) == "uuid" && name != ["id"]);
    let is_long_word = |value: &str| value.len() >= TOKEN_BYTES_MIN && !value.contains(' ');
    has_token_type && percent_matching(values, is_long_word) >= 80
}

/// Returns true if the column holds what a web application keeps for each session, such as access tokens and the
/// fields of a form. That is usually signed or serialized, and a sample can lack the sessions that have any.
fn is_session_data_column(sample: &ColumnSample, relation: &[String], name: &[String]) -> bool {
    let consists_of =
        |words: &[String], list| words.chunks(1).all(|word| has_listed_word(word, list));
    let is_document = sample.type_category == 'S' || base_type_name(sample).starts_with("json");

    is_document
        && is_last_word_listed(relation, "session sessions")
        && consists_of(relation, SESSION_STORE_TABLES)
        && !name.is_empty()
        && consists_of(name, SESSION_STORE_COLUMNS)
}

/// Returns true if all of `values` differ, and nearly all are long strings of letters and digits.
fn are_random_tokens(values: &[&str]) -> bool {
    let is_random = |value: &str| {
        value.len() >= RANDOM_TOKEN_BYTES_MIN
            && value.bytes().all(|byte| byte.is_ascii_alphanumeric())
            && !value.bytes().all(|byte| byte.is_ascii_digit())
    };

    values.len() >= SAME_LENGTH_VALUES_MIN
        && values.iter().collect::<BTreeSet<_>>().len() == values.len()
        && percent_matching(values, is_random) >= 90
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

/// Returns true if a column's sampled `values` could be identity numbers of a country that no
/// detector knows. `name` has the words of the column's name. The word lists that it is compared
/// with are separated by spaces.
fn could_be_national_id(sample: &ColumnSample, name: &[String], values: &[&str]) -> bool {
    if values.len() < SAME_LENGTH_VALUES_MIN {
        return false;
    }
    let Some(first_value) = values.first() else { return false };

    // The column must hold strings (`S`) or integers (`N`), and must not be named like a key.
    let can_hold_id = match sample.type_category {
        'S' => name != ["id"],
        'N' => base_type_name(sample).contains("int") && !is_last_word_listed(name, "id"),
        _ => false,
    };
    if !can_hold_id || has_listed_word(name, BUSINESS_ID_WORDS) {
        return false;
    }

    // A common prefix of letters, as in `ORD-`, marks a business's own numbers.
    if let Some(prefix) = first_value.get(..2)
        && prefix.bytes().all(|byte| byte.is_ascii_alphabetic())
        && values.iter().all(|value| value.starts_with(prefix))
    {
        return false;
    }

    // Identity numbers have one length, consist mostly of digits, and seldom repeat.
    let has_id_format = |value: &str| {
        let digits = value.bytes().filter(u8::is_ascii_digit).count();
        let letters = value.bytes().filter(u8::is_ascii_alphabetic).count();
        value.len() == first_value.len()
            && (NATIONAL_ID_DIGITS_MIN..=20).contains(&digits)
            && letters <= 4
            && !dates::is_date(value)
    };
    let distinct_count = values.iter().collect::<BTreeSet<_>>().len();
    let are_mostly_distinct = 2 * distinct_count > values.len();
    are_mostly_distinct && percent_matching(values, has_id_format) >= 90
}
