//! The categories of sensitive data and their tags.

/// A category of sensitive data that the classifier can detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataCategory {
    /// E-mail addresses.
    Email,
    /// Telephone numbers.
    Phone,
    /// Names of people.
    Name,
    /// Postal addresses.
    Address,
    /// Dates of birth.
    BirthDate,
    /// Identity, tax, passport and driving licence numbers.
    NationalId,
    /// IP addresses.
    Ip,
    /// MAC addresses.
    Mac,
    /// Geographic positions.
    Location,
    /// Salaries and other compensation.
    Salary,
    /// Assessments of employees, disciplinary records and reasons for leaving.
    Employment,
    /// The income, creditworthiness, debts and wealth of people.
    Financial,
    /// Vehicle license plates.
    Vehicle,
    /// Special categories of personal data: religion, ethnicity and sexual orientation.
    Special,
    /// Gender or sex.
    Gender,
    /// Nationality or citizenship.
    Nationality,
    /// Free text that contains personal data.
    FreeText,
    /// Payment card numbers.
    Card,
    /// Expiry dates of payment cards.
    CardExpiry,
    /// International bank account numbers.
    Iban,
    /// Other account numbers and bank codes.
    BankAccount,
    /// Passwords and password hashes.
    Password,
    /// Keys, tokens and credentials.
    Key,
    /// Diagnoses.
    Diagnosis,
    /// Medication.
    Medication,
    /// Patient numbers and other health data.
    HealthRecord,
    /// Values that cannot be decoded, or uncertain values in a table with personal data.
    Unclassified,
}

impl DataCategory {
    /// Returns the tag, such as `pii.email`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Email => "pii.email",
            Self::Phone => "pii.phone",
            Self::Name => "pii.name",
            Self::Address => "pii.address",
            Self::BirthDate => "pii.birth_date",
            Self::NationalId => "pii.national_id",
            Self::Ip => "pii.ip",
            Self::Mac => "pii.mac",
            Self::Location => "pii.location",
            Self::Salary => "pii.salary",
            Self::Employment => "pii.employment",
            Self::Financial => "pii.financial",
            Self::Vehicle => "pii.vehicle",
            Self::Special => "pii.special",
            Self::Gender => "pii.gender",
            Self::Nationality => "pii.nationality",
            Self::FreeText => "pii.free_text",
            Self::Card => "payment.card",
            Self::CardExpiry => "payment.card_expiry",
            Self::Iban => "payment.iban",
            Self::BankAccount => "payment.bank_account",
            Self::Password => "secret.password",
            Self::Key => "secret.key",
            Self::Diagnosis => "health.diagnosis",
            Self::Medication => "health.medication",
            Self::HealthRecord => "health.record",
            Self::Unclassified => "unclassified",
        }
    }

    /// Returns true if a column of this category marks its table as personal. Uncertain columns of
    /// such a table become `unclassified`.
    pub(crate) fn marks_table_as_personal(self) -> bool {
        !matches!(
            self,
            Self::Ip | Self::Mac | Self::Location | Self::Password | Self::Key | Self::Unclassified
        )
    }
}
