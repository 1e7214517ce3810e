//! Recognizes the names of organizations, which stay readable next to personal data.

use crate::ColumnSample;
use crate::column::{ColumnAssessment, non_empty_values, percent_matching};
use crate::detectors::person_names;
use crate::name_hints::{self, has_listed_word, is_last_word_listed, split_words};
use crate::subjects::{ORGANIZATION_WORDS, TRADER_WORDS, is_word_for_person};
use crate::tags::DataCategory;

/// Words that show that a name belongs to a business.
const BUSINESS_WORDS: &str = "inc incorporated llc llp ltd limited plc corp corporation co company gmbh ag kg sa sas sarl srl \
    spa bv nv ab oy pty ltda group holdings partners associates sons labs systems solutions services technologies software \
    industries logistics consulting supplies supply trading foods bank university hospital foundation";
/// Words that can precede `name` in the column with an organization's own name.
const NAME_QUALIFIERS: &str = "display legal trade trading short official registered";
/// The percentage of personal names at which a column no longer counts as names of organizations.
const PERSONAL_PERCENT_MIN: usize = 2;
/// The percentage of values that need a business word to overrule the detector of personal names.
const BUSINESS_PERCENT_MIN: usize = 30;
/// The confidence, in percent. It is low enough that query results are still screened.
const CONFIDENCE_PERCENT: u8 = 60;
/// The reason in the assessment of such a column.
pub(crate) const HARMLESS_REASON: &str = "names of organizations";

/// The kind of party whose names a column holds.
#[derive(PartialEq)]
enum NamedParty {
    Organization,
    /// A party that may be a sole trader.
    Trader,
    /// An account, which is a company in some applications and a user in others.
    Account,
}

/// Returns a harmless assessment if the column holds names of organizations, and otherwise
/// `assessment`.
pub(crate) fn reassess_organization_names(
    sample: &ColumnSample,
    assessment: ColumnAssessment,
) -> ColumnAssessment {
    let Some(party) = named_party(sample) else { return assessment };
    let values = non_empty_values(sample);

    let has_evidence = match assessment {
        // Many firms are named after their founders.
        ColumnAssessment::Is(DataCategory::Name, ..) => {
            percent_matching(&values, has_business_word) >= BUSINESS_PERCENT_MIN
        }
        ColumnAssessment::Unsure(_) if party == NamedParty::Account => {
            percent_matching(&values, has_business_word) >= 50
        }
        // The dictionaries miss many personal names, so the form of the values must not fit either.
        ColumnAssessment::Unsure(_) if party == NamedParty::Trader => {
            !values.is_empty() && percent_matching(&values, could_be_personal_name) < 50
        }
        ColumnAssessment::Unsure(_) => true,
        ColumnAssessment::Is(..) | ColumnAssessment::Harmless(..) => false,
    };
    if !has_evidence || percent_matching(&values, identifies_person) >= PERSONAL_PERCENT_MIN {
        return assessment;
    }
    ColumnAssessment::Harmless(CONFIDENCE_PERCENT, HARMLESS_REASON)
}

/// Returns the party that a text column names, as `teams.name` and `orders.vendor_name` do.
fn named_party(sample: &ColumnSample) -> Option<NamedParty> {
    let words = split_words(&sample.column.column);
    let (last_word, qualifiers) = words.split_last()?;
    let is_name = name_hints::is_word_for_name(last_word) || words == ["title"];
    if sample.type_category != 'S' || !is_name {
        return None;
    }

    // Some schemas start each column with an abbreviation of the table: `supplier.sup_name`.
    let table = split_words(&sample.column.relation);
    let noun = table.last()?;
    let is_own_name = qualifiers.iter().all(|word| {
        noun.starts_with(word.as_str()) || NAME_QUALIFIERS.split_whitespace().any(|it| it == word)
    });
    let owner = if is_own_name { table.as_slice() } else { qualifiers };

    if is_last_word_listed(owner, ORGANIZATION_WORDS) {
        // `employee_teams` has teams, but `employee_banks` may have account holders.
        let mentions_people = owner.iter().any(|word| is_word_for_person(word));
        return Some(if mentions_people { NamedParty::Trader } else { NamedParty::Organization });
    }
    if is_last_word_listed(owner, TRADER_WORDS) {
        return Some(NamedParty::Trader);
    }
    is_last_word_listed(owner, "account accounts").then_some(NamedParty::Account)
}

fn has_business_word(value: &str) -> bool {
    has_listed_word(&split_words(&value.replace('.', "")), BUSINESS_WORDS)
}

/// Returns true if `value` has the form of a person's name, in any letter case.
fn could_be_personal_name(value: &str) -> bool {
    let has_name_format = person_names::has_full_name_format(&value.to_uppercase())
        || person_names::is_east_asian_name(value);
    has_name_format && !has_business_word(value)
}

/// Returns true if `value` is a known personal name, or is derived from one.
fn identifies_person(value: &str) -> bool {
    // Applications name a new account's organization after its owner: "Dana's workspace".
    let is_possessive = value.contains("'s ") || value.contains("’s ");
    if is_possessive && is_last_word_listed(&split_words(value), ORGANIZATION_WORDS) {
        return true;
    }

    could_be_personal_name(value)
        && !person_names::find_person_names(&value.to_uppercase()).is_empty()
}
