//! Decides whether the rows of a table describe people or organizations. The same column, such as
//! `income` or `name`, is personal data in the first case and business data in the second.

use crate::ColumnSample;
use crate::name_hints::{self, has_listed_word, is_last_word_listed, split_words};

/// Words for organizations and their parts.
pub(crate) const ORGANIZATION_WORDS: &str = "organization organizations organisation organisations org orgs company companies \
    corporation corporations firm firms institution institutions agency agencies team teams department departments division \
    divisions workspace workspaces branch branches office offices store stores warehouse warehouses bank banks school schools \
    university universities hospital hospitals clinic clinics facility facilities insurer insurers manufacturer manufacturers \
    brand brands carrier carriers publisher publishers firma firmen unternehmen entreprise entreprises societe societes \
    empresa empresas azienda aziende bedrijf bedrijven";
/// Words for parties that can be either an organization or a person, such as a sole trader.
pub(crate) const TRADER_WORDS: &str = "vendor vendors supplier suppliers merchant merchants seller sellers partner partners \
    business businesses employer employers shop shops tenant tenants lieferant lieferanten fournisseur fournisseurs \
    proveedor proveedores";
/// Words for people, besides those of [`name_hints::suggests_people_table`].
const PERSON_WORDS: &str = "applicant borrower borrowers debtor debtors guarantor guarantors candidate candidates emp worker \
    individual individuals household households resident residents taxpayer taxpayers policyholder policyholders \
    beneficiary beneficiaries dependent dependents spouse profile profiles";
/// Words in the name of a table that holds accounting records or statistics.
const REPORTING_WORDS: &str =
    "ledger ledgers journal journals gl country countries region regions census product products";

/// What the rows of a table describe.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum RowSubject {
    Person,
    /// An organization, its accounts or its products.
    Business,
    Unknown,
}

/// Returns what the rows of a table describe. `has_personal_data` is true if one of its columns was
/// found to be personal.
pub(crate) fn find_row_subject(samples: &[ColumnSample], has_personal_data: bool) -> RowSubject {
    let Some(first) = samples.first() else { return RowSubject::Unknown };
    let table = split_words(&first.column.relation);
    if table.iter().any(|word| is_word_for_person(word)) {
        return RowSubject::Person;
    }

    // A company has an e-mail address and an owner too, so its name outweighs both.
    if is_last_word_listed(&table, ORGANIZATION_WORDS) || has_listed_word(&table, REPORTING_WORDS) {
        return RowSubject::Business;
    }
    if has_personal_data || samples.iter().any(is_reference_to_person) {
        return RowSubject::Person;
    }

    // `company_financials` describes companies, now that nothing points to a person.
    if has_listed_word(&table, "company companies organization organisation org corporate") {
        return RowSubject::Business;
    }
    RowSubject::Unknown
}

/// Returns true if `word` denotes a person, as `customer` and `borrowers` do.
pub(crate) fn is_word_for_person(word: &str) -> bool {
    name_hints::suggests_people_table(word) || PERSON_WORDS.split_whitespace().any(|it| it == word)
}

/// Returns the word for the thing that a column refers to: `user` for `user_id` or `userid`.
pub(crate) fn referenced_entity(sample: &ColumnSample) -> Option<String> {
    let words = split_words(&sample.column.column);

    // `created_by_user_id` is the author of a row, not its subject.
    if has_listed_word(&words, "by") {
        return None;
    }
    match words.as_slice() {
        [.., entity, key] if matches!(key.as_str(), "id" | "uuid" | "no" | "number") => {
            Some(entity.clone())
        }
        [key, entity] if key == "id" || key == "fk" => Some(entity.clone()),
        [word] => Some(word.strip_suffix("id").unwrap_or(word).to_owned()),
        _ => None,
    }
}

/// Returns true if a column refers to a person, as `user_id` and `employee` do.
pub(crate) fn is_reference_to_person(sample: &ColumnSample) -> bool {
    // A plural, such as `users`, is a count.
    referenced_entity(sample).is_some_and(|word| !word.ends_with('s') && is_word_for_person(&word))
}
