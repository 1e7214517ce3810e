//! Infers categories from column and table names.

pub(crate) mod phrases;
mod secrets;
pub(crate) mod translations;

use std::sync::LazyLock;

use crate::name_hints::phrases::PhraseMatcher;
use crate::tags::DataCategory;

/// Splits a name into words: `shippingAddress_2` → `shipping`, `address`, `2`.
pub(crate) fn split_words(name: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut before_lower = false;
    for c in name.chars() {
        let starts = c.is_uppercase() && before_lower;
        let is_part = c.is_alphanumeric() || is_indic_or_thai(c);
        if (starts || !is_part) && !word.is_empty() {
            words.push(std::mem::take(&mut word));
        }
        before_lower = c.is_lowercase();
        if is_part {
            word.extend(c.to_lowercase());
        }
    }
    if !word.is_empty() {
        words.push(word);
    }
    words
}

/// Returns true if one of `words` is in `list`, which is separated by white space.
pub(crate) fn has_listed_word(words: &[String], list: &str) -> bool {
    list.split_whitespace().any(|listed| words.iter().any(|word| word == listed))
}

/// Returns true if the last of `words` is in `list`.
pub(crate) fn is_last_word_listed(words: &[String], list: &str) -> bool {
    has_listed_word(words.last().map(std::slice::from_ref).unwrap_or_default(), list)
}

/// Returns true if consecutive `words` form a phrase of `list`. White space separates the phrases,
/// and `_` the words of a phrase.
pub(crate) fn has_listed_phrase(words: &[String], list: &str) -> bool {
    list.split_whitespace().any(|phrase| {
        (0..words.len()).any(|start| {
            let mut rest = words.iter().skip(start);
            phrase.split('_').all(|part| rest.next().is_some_and(|word| word == part))
        })
    })
}

/// Returns true for characters of Indic scripts and Thai, including combining marks that are not
/// alphabetic.
fn is_indic_or_thai(c: char) -> bool {
    matches!(c, '\u{900}'..='\u{963}' | '\u{981}'..='\u{dff}' | '\u{e31}'..='\u{e4e}')
}

/// Final words that mark a column as metadata about a value, as in `email_verified`.
const METADATA_SUFFIXES: [&str; 36] = [
    "at",
    "on",
    "by",
    "count",
    "status",
    "state",
    "type",
    "kind",
    "sent",
    "verified",
    "confirmed",
    "enabled",
    "id",
    "template",
    "subject",
    "opt",
    "in",
    "out",
    "preference",
    "preferences",
    "valid",
    "is",
    "required",
    "expires",
    "expiry",
    "changed",
    "updated",
    "attempts",
    "length",
    "format",
    "provider",
    "version",
    "policy",
    "ttl",
    "flag",
    "limit",
];

/// Final words of column names that suggest no personal data.
const HARMLESS_SUFFIXES: [&str; 68] = [
    "id",
    "uuid",
    "guid",
    "sku",
    "ean",
    "upc",
    "isbn",
    "status",
    "state",
    "type",
    "kind",
    "currency",
    "country",
    "locale",
    "language",
    "lang",
    "timezone",
    "tz",
    "role",
    "plan",
    "tier",
    "level",
    "category",
    "color",
    "colour",
    "size",
    "unit",
    "price",
    "amount",
    "total",
    "quantity",
    "qty",
    "count",
    "version",
    "hash",
    "checksum",
    "digest",
    "etag",
    "slug",
    "url",
    "tracking",
    "order",
    "number",
    "no",
    "ref",
    "reference",
    "code",
    "region",
    "channel",
    "source",
    "priority",
    "method",
    "agent",
    "domain",
    "host",
    "hostname",
    "path",
    "file",
    "filename",
    "mime",
    "extension",
    "browser",
    "platform",
    "device",
    "industry",
    "model",
    "brand",
    "tag",
];

/// Final words of the names of free-text columns.
const FREE_TEXT_SUFFIXES: [&str; 20] = [
    "note",
    "notes",
    "comment",
    "comments",
    "body",
    "bio",
    "about",
    "message",
    "messages",
    "content",
    "text",
    "remark",
    "remarks",
    "description",
    "memo",
    "transcript",
    "feedback",
    "summary",
    "payload",
    "details",
];

/// Phrases that indicate a category anywhere in a column name. Words are joined by `_`.
const PHRASES: [(&str, DataCategory); 101] = [
    ("email", DataCategory::Email),
    ("e_mail", DataCategory::Email),
    ("mail_address", DataCategory::Email),
    ("emailaddress", DataCategory::Email),
    ("email_address", DataCategory::Email),
    ("phone", DataCategory::Phone),
    ("telephone", DataCategory::Phone),
    ("phonenumber", DataCategory::Phone),
    ("mobile", DataCategory::Phone),
    ("cell", DataCategory::Phone),
    ("msisdn", DataCategory::Phone),
    ("fax", DataCategory::Phone),
    ("telefon", DataCategory::Phone),
    ("handy", DataCategory::Phone),
    ("whatsapp", DataCategory::Phone),
    ("first_name", DataCategory::Name),
    ("firstname", DataCategory::Name),
    ("fname", DataCategory::Name),
    ("last_name", DataCategory::Name),
    ("lastname", DataCategory::Name),
    ("lname", DataCategory::Name),
    ("middle_name", DataCategory::Name),
    ("maiden_name", DataCategory::Name),
    ("full_name", DataCategory::Name),
    ("fullname", DataCategory::Name),
    ("given_name", DataCategory::Name),
    ("family_name", DataCategory::Name),
    ("surname", DataCategory::Name),
    ("forename", DataCategory::Name),
    ("vorname", DataCategory::Name),
    ("nachname", DataCategory::Name),
    ("customer_name", DataCategory::Name),
    ("patient_name", DataCategory::Name),
    ("employee_name", DataCategory::Name),
    ("contact_name", DataCategory::Name),
    ("recipient_name", DataCategory::Name),
    ("cardholder", DataCategory::Name),
    ("cardholder_name", DataCategory::Name),
    ("account_holder", DataCategory::Name),
    ("username", DataCategory::Name),
    ("user_name", DataCategory::Name),
    ("address", DataCategory::Address),
    ("addr", DataCategory::Address),
    ("street", DataCategory::Address),
    ("address_line", DataCategory::Address),
    ("postcode", DataCategory::Address),
    ("postal_code", DataCategory::Address),
    ("zip", DataCategory::Address),
    ("zipcode", DataCategory::Address),
    ("strasse", DataCategory::Address),
    ("plz", DataCategory::Address),
    ("dob", DataCategory::BirthDate),
    ("birthdate", DataCategory::BirthDate),
    ("birthday", DataCategory::BirthDate),
    ("birth", DataCategory::BirthDate),
    ("born", DataCategory::BirthDate),
    ("born_on", DataCategory::BirthDate),
    ("geburtsdatum", DataCategory::BirthDate),
    ("ssn", DataCategory::NationalId),
    ("social_security", DataCategory::NationalId),
    ("national_id", DataCategory::NationalId),
    ("nationalid", DataCategory::NationalId),
    ("passport", DataCategory::NationalId),
    ("tax_id", DataCategory::NationalId),
    ("taxid", DataCategory::NationalId),
    ("driver_license", DataCategory::NationalId),
    ("drivers_license", DataCategory::NationalId),
    ("driving_licence", DataCategory::NationalId),
    ("nino", DataCategory::NationalId),
    ("aadhaar", DataCategory::NationalId),
    ("cpf", DataCategory::NationalId),
    ("identity_number", DataCategory::NationalId),
    ("ip", DataCategory::Ip),
    ("ip_address", DataCategory::Ip),
    ("ipaddress", DataCategory::Ip),
    ("religion", DataCategory::Special),
    ("ethnicity", DataCategory::Special),
    ("sexual_orientation", DataCategory::Special),
    ("card_number", DataCategory::Card),
    ("cardnumber", DataCategory::Card),
    ("credit_card", DataCategory::Card),
    ("creditcard", DataCategory::Card),
    ("debit_card", DataCategory::Card),
    ("cc_number", DataCategory::Card),
    ("pan", DataCategory::Card),
    ("cvv", DataCategory::Card),
    ("cvc", DataCategory::Card),
    ("iban", DataCategory::Iban),
    ("bank_account", DataCategory::BankAccount),
    ("account_number", DataCategory::BankAccount),
    ("routing_number", DataCategory::BankAccount),
    ("sort_code", DataCategory::BankAccount),
    ("password", DataCategory::Password),
    ("passwd", DataCategory::Password),
    ("pwd", DataCategory::Password),
    ("passwort", DataCategory::Password),
    ("passphrase", DataCategory::Password),
    ("diagnosis", DataCategory::Diagnosis),
    ("icd", DataCategory::Diagnosis),
    ("icd10", DataCategory::Diagnosis),
    ("medication", DataCategory::Medication),
];

/// Phrases in many languages for identity numbers, accounts, network addresses and locations.
const NUMBER_PHRASES: [(&str, DataCategory); 92] = [
    ("contact_number", DataCategory::Phone),
    ("contact_no", DataCategory::Phone),
    ("tel", DataCategory::Phone),
    ("cellphone", DataCategory::Phone),
    ("telefono", DataCategory::Phone),
    ("telefone", DataCategory::Phone),
    ("telefoonnummer", DataCategory::Phone),
    ("puhelin", DataCategory::Phone),
    ("itin", DataCategory::NationalId),
    ("taxpayer_id", DataCategory::NationalId),
    ("tin", DataCategory::NationalId),
    ("social_security_number", DataCategory::NationalId),
    ("social_insurance_number", DataCategory::NationalId),
    ("national_insurance_number", DataCategory::NationalId),
    ("national_insurance", DataCategory::NationalId),
    ("national_number", DataCategory::NationalId),
    ("ni_number", DataCategory::NationalId),
    ("steuer_id", DataCategory::NationalId),
    ("steueridentifikationsnummer", DataCategory::NationalId),
    ("steuernummer", DataCategory::NationalId),
    ("personalausweis", DataCategory::NationalId),
    ("ausweisnummer", DataCategory::NationalId),
    ("sozialversicherungsnummer", DataCategory::NationalId),
    ("rentenversicherungsnummer", DataCategory::NationalId),
    ("svnr", DataCategory::NationalId),
    ("ahv", DataCategory::NationalId),
    ("nir", DataCategory::NationalId),
    ("insee", DataCategory::NationalId),
    ("securite_sociale", DataCategory::NationalId),
    ("dni", DataCategory::NationalId),
    ("nif", DataCategory::NationalId),
    ("nie", DataCategory::NationalId),
    ("curp", DataCategory::NationalId),
    ("codice_fiscale", DataCategory::NationalId),
    ("codicefiscale", DataCategory::NationalId),
    ("bsn", DataCategory::NationalId),
    ("burgerservicenummer", DataCategory::NationalId),
    ("rijksregisternummer", DataCategory::NationalId),
    ("pesel", DataCategory::NationalId),
    ("personnummer", DataCategory::NationalId),
    ("fodselsnummer", DataCategory::NationalId),
    ("hetu", DataCategory::NationalId),
    ("henkilotunnus", DataCategory::NationalId),
    ("cpr", DataCategory::NationalId),
    ("contribuinte", DataCategory::NationalId),
    ("cnp", DataCategory::NationalId),
    ("egn", DataCategory::NationalId),
    ("rodne_cislo", DataCategory::NationalId),
    ("oib", DataCategory::NationalId),
    ("isikukood", DataCategory::NationalId),
    ("asmens_kodas", DataCategory::NationalId),
    ("personas_kods", DataCategory::NationalId),
    ("pps_number", DataCategory::NationalId),
    ("ppsn", DataCategory::NationalId),
    ("amka", DataCategory::NationalId),
    ("emso", DataCategory::NationalId),
    ("jmbg", DataCategory::NationalId),
    ("tckn", DataCategory::NationalId),
    ("kimlik", DataCategory::NationalId),
    ("nric", DataCategory::NationalId),
    ("rrn", DataCategory::NationalId),
    ("resident_registration_number", DataCategory::NationalId),
    ("id_card", DataCategory::NationalId),
    ("idcard", DataCategory::NationalId),
    ("driving_license", DataCategory::NationalId),
    ("driver_licence", DataCategory::NationalId),
    ("drivers_licence", DataCategory::NationalId),
    ("fuehrerschein", DataCategory::NationalId),
    ("bic", DataCategory::BankAccount),
    ("swift", DataCategory::BankAccount),
    ("swift_code", DataCategory::BankAccount),
    ("bban", DataCategory::BankAccount),
    ("kontonummer", DataCategory::BankAccount),
    ("mac", DataCategory::Mac),
    ("mac_address", DataCategory::Mac),
    ("macaddress", DataCategory::Mac),
    ("hw_address", DataCategory::Mac),
    ("hardware_address", DataCategory::Mac),
    ("lat", DataCategory::Location),
    ("latitude", DataCategory::Location),
    ("lng", DataCategory::Location),
    ("lon", DataCategory::Location),
    ("longitude", DataCategory::Location),
    ("coordinates", DataCategory::Location),
    ("coords", DataCategory::Location),
    ("geolocation", DataCategory::Location),
    ("gps", DataCategory::Location),
    ("nhs_number", DataCategory::HealthRecord),
    ("mrn", DataCategory::HealthRecord),
    ("medical_record", DataCategory::HealthRecord),
    ("health_insurance", DataCategory::HealthRecord),
    ("insurance_member_id", DataCategory::HealthRecord),
];

/// Words that make a card or an address non-personal, as in `gift_card`.
const NON_PERSONAL_QUALIFIERS: [&str; 15] = [
    "loyalty", "gift", "sim", "graphics", "business", "web", "wallet", "contract", "memory",
    "last4", "masked", "model", "brand", "public", "os",
];

/// Joins words as `_first_second_` and removes accents.
fn join_words_without_accents<W: AsRef<str>>(words: &[W]) -> String {
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    format!("_{}_", words.join("_")).chars().fold(String::new(), |mut all, c| {
        match translations::strip_accent(c) {
            "" => all.push(c),
            plain => all.push_str(plain),
        }
        all
    })
}

/// Returns the category of sensitive data that a column's name suggests, if any. The name is split
/// into words and searched for known phrases, in English and in other languages.
pub(crate) fn suggested_category(name: &str) -> Option<DataCategory> {
    static MATCHER: LazyLock<PhraseMatcher> = LazyLock::new(|| {
        let phrases = [&PHRASES[..], &secrets::PHRASES, &NUMBER_PHRASES].concat();
        PhraseMatcher::new(phrases, |_| true)
    });

    // A trailing number, as in `address_2`, does not count as the last word.
    let words = split_words(name);
    let last_word = words.iter().rfind(|word| word.parse::<u32>().is_err())?;

    // A qualifier can make the value non-personal, as in `gift_card`.
    if words.iter().any(|word| NON_PERSONAL_QUALIFIERS.contains(&word.as_str())) {
        return None;
    }

    let mut normalized_words = Vec::new();
    for word in &words {
        match word.as_str() {
            // With accents removed, these words for pay would read as `lon` (longitude).
            "løn" | "lön" => normalized_words.push("lohn"),
            other => normalized_words.push(other),
        }
    }
    let normalized_name = join_words_without_accents(&normalized_words);

    // The longest phrase wins: `ip_address` is not a postal address.
    let matches = [
        MATCHER.longest_match(&normalized_name),
        translations::match_column_name(&normalized_name),
    ];
    let (phrase, kind) = matches.into_iter().flatten().max_by_key(|(phrase, _)| phrase.len())?;

    // A suffix such as `id` marks metadata, unless it is part of the phrase. `tax_id` holds the
    // value itself, but `address_id` only refers to an address.
    let phrase_has_suffix = phrase.rsplit('_').next() == Some(last_word.as_str());
    if METADATA_SUFFIXES.contains(&last_word.as_str()) && !phrase_has_suffix {
        return None;
    }
    Some(kind)
}

/// Returns true if the table name suggests payroll data.
pub(crate) fn suggests_payroll(table: &str) -> bool {
    suggested_category(table) == Some(DataCategory::Salary)
        || translations::is_payslip_table_name(&join_words_without_accents(&split_words(table)))
}

/// Returns true if the name suggests that the column holds no personal data.
pub(crate) fn suggests_harmless(name: &str) -> bool {
    split_words(name).last().is_some_and(|w| {
        HARMLESS_SUFFIXES.contains(&w.as_str()) || METADATA_SUFFIXES.contains(&w.as_str())
    })
}

/// Returns true if the name suggests free text.
pub(crate) fn suggests_free_text(name: &str) -> bool {
    split_words(name).last().is_some_and(|w| FREE_TEXT_SUFFIXES.contains(&w.as_str()))
}

/// The word `name` and its translations. They can refer to people or to things.
const NAME_WORDS: &str = "name nom nombre nome naam navn namn nimi ad isim nama ten название";

/// Returns true if `word` means "name".
pub(crate) fn is_word_for_name(word: &str) -> bool {
    NAME_WORDS.split_whitespace().any(|listed| listed == word)
}

/// Returns true if the name suggests version numbers, which can look like IP addresses.
pub(crate) fn suggests_version(name: &str) -> bool {
    is_last_word_listed(&split_words(name), "version ver revision firmware build")
}

/// Words for places, companies and things, which have names but are not people.
const NAMED_THINGS: &str = "city town country state region company organization organisation \
    brand product vendor supplier manufacturer lieferant hersteller fournisseur proveedor \
    fornecedor fornitore leverancier hotel team airport";

/// Returns true if the name suggests that the column holds names of places, companies or things.
pub(crate) fn suggests_non_person(name: &str) -> bool {
    has_listed_word(&split_words(name), NAMED_THINGS)
}

/// English words in the name of a table of people.
const PEOPLE_TABLES: &str = "\
    user users customer customers person persons people patient patients employee \
    employees member members contact contacts client clients subscriber subscribers \
    student students guest guests staff applicants leads";

/// Words of other languages in the name of a table of people.
const TRANSLATED_PEOPLE_TABLES: &str = "\
    adherents adherent utilisateurs salaries patients clientes usuarios empleados socios \
    alumnos pacientes funcionarios clienti utenti dipendenti soci kunden kunde \
    mitarbeiter benutzer personen patienten mitglieder klanten medewerkers leden kunder \
    anstallda brukere asiakkaat klienci pracownicy uzytkownicy zakaznici ugyfelek \
    musteriler calisanlar pelanggan karyawan khach сотрудники клиенты пользователи \
    пациенты клієнти πελατες 客户 用户 员工 顧客 会員 社員 患者 고객 회원 직원 ลูกค้า العملاء לקוחות";

/// Returns true if the table name suggests that its rows are people.
pub(crate) fn suggests_people_table(table: &str) -> bool {
    let words = split_words(table);
    has_listed_word(&words, PEOPLE_TABLES) || has_listed_word(&words, TRANSLATED_PEOPLE_TABLES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_names_suggest_categories_by_whole_words_not_substrings() {
        assert_eq!(split_words("shippingAddress_2"), ["shipping", "address", "2"]);
        assert_eq!(split_words("SSN"), ["ssn"]);
        for (name, kind) in [
            ("email", DataCategory::Email),
            ("billingEmail", DataCategory::Email),
            ("email_2", DataCategory::Email),
            ("ip_address", DataCategory::Ip),
            ("address_line_1", DataCategory::Address),
            ("national_id", DataCategory::NationalId),
            ("date_of_birth", DataCategory::BirthDate),
            ("password_hash", DataCategory::Password),
            ("stripe_api_key", DataCategory::Key),
            ("card_number", DataCategory::Card),
            ("mac_address", DataCategory::Mac),
            ("insurance_member_id", DataCategory::HealthRecord),
            ("steuer_id", DataCategory::NationalId),
        ] {
            assert_eq!(suggested_category(name), Some(kind), "{name}");
        }
        for name in [
            "email_verified",
            "emailed_at",
            "password_changed_at",
            "token_count",
            "mac_version",
            "gift_card_number",
            "order_id",
            "shipment",
            "description",
            "phone_model",
            "address_id",
            "skipped",
            "zipper",
        ] {
            assert_eq!(suggested_category(name), None, "{name}");
        }
    }
}
