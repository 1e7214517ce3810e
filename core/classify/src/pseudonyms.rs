//! Keeps a column of pseudonyms from getting the tag of its source, which would hash it a second time.

use writ_model::mask::pseudonym_length;

use crate::column::non_empty_values;
use crate::tags::DataCategory;
use crate::{ColumnSample, encoded};

pub(crate) const HARMLESS_REASON: &str = "pseudonyms";

/// Returns true if the column's values are pseudonyms, and so cannot be data of the category `kind`.
pub(crate) fn rule_out(sample: &ColumnSample, kind: DataCategory) -> bool {
    let values = non_empty_values(sample);
    !can_be_hexadecimal(kind)
        && sample.type_category == 'S'
        && pseudonym_length(&values).is_some()
        && encoded::assess_encoded(&values).is_none()
}

/// Returns true if real data of this category can look like a hash.
fn can_be_hexadecimal(kind: DataCategory) -> bool {
    use DataCategory as C;

    match kind {
        C::Password | C::Key | C::Mac | C::Ip | C::Location | C::HealthRecord | C::Unclassified => {
            true
        }
        C::Email
        | C::Phone
        | C::Name
        | C::Address
        | C::BirthDate
        | C::NationalId
        | C::Salary
        | C::Employment
        | C::Financial
        | C::Vehicle
        | C::Special
        | C::Gender
        | C::Nationality
        | C::FreeText
        | C::Card
        | C::CardExpiry
        | C::Iban
        | C::BankAccount
        | C::Diagnosis
        | C::Medication => false,
    }
}
