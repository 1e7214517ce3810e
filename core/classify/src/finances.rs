//! Recognizes a person's income, creditworthiness, debts and wealth. The values are ordinary
//! numbers, so the names of the column and its table must identify them.

use crate::ColumnSample;
use crate::name_hints::{has_listed_phrase, has_listed_word, is_last_word_listed, split_words};
use crate::subjects::{self, RowSubject};

/// Phrases that describe a person unless the table is about businesses.
const PERSONAL_PHRASES: &str = "credit_score creditscore credit_rating credit_grade credit_history credit_report \
    creditworthiness bureau_score fico vantagescore schufa cibil bonitaet dti debt_to_income annual_income yearly_income \
    monthly_income annual_earnings monthly_earnings household_income family_income personal_income stated_income disposable_income bankrupt bankruptcy \
    bankruptcies garnishment garnishments alimony jahreseinkommen monatseinkommen haushaltseinkommen";
/// Phrases that describe a person only in a table about people. `credit` and `balance` are absent,
/// because ledgers and prepaid accounts have them too.
const AMBIGUOUS_PHRASES: &str = "income incomes debt debts indebtedness liabilities net_worth networth wealth total_assets \
    amount_owed days_past_due arrears insolvent insolvency foreclosure foreclosures delinquencies defaulted credit_limit credit_utilization \
    loan_amount loan_balance mortgage einkommen schulden revenu dette dettes ingresos deuda deudas renda divida reddito inkomen";
/// Words in the name of a table whose amounts are what a person earns or owes.
const FINANCE_TABLES: &str = "loan loans mortgage mortgages debt debts arrears repayment repayments income incomes liabilities";
/// Words in the name of a table that describes what a lender offers.
const OFFER_TABLES: &str = "type types plan plans offer offers scheme schemes config settings";
const AMOUNT_WORDS: &str =
    "amount amt balance principal outstanding owed overdue installment instalment emi value";
/// Words in the name of a table of credit assessments, next to `credit`.
const CREDIT_CHECK_WORDS: &str =
    "check checks report reports score scores rating ratings assessment assessments bureau history";
/// Words that make a figure a statistic, a threshold or a term of accounting or engineering.
const IMPERSONAL_WORDS: &str =
    "median min max minimum maximum threshold required operating company business tech technical";
/// Last words of a column that only describes or refers to a figure.
const METADATA_WORDS: &str =
    "id uuid at on by date year currency account verified enabled url frequency period provider";

/// Returns true if a column holds the income, creditworthiness, debts or wealth of a person.
pub(crate) fn is_personal_finance_column(sample: &ColumnSample, subject: RowSubject) -> bool {
    let name = split_words(&sample.column.column);
    if is_metadata_or_impersonal(&name) {
        return false;
    }

    // `borrower_income` names its subject, in any table.
    let names_person = name.iter().any(|word| subjects::is_word_for_person(word));
    let subject = if names_person { RowSubject::Person } else { subject };
    match subject {
        RowSubject::Business => false,
        // The tables of a lending system mostly refer to a loan, and only through it to a person.
        RowSubject::Unknown => {
            has_listed_phrase(&name, PERSONAL_PHRASES)
                || (is_loan_detail(sample) && is_figure_of_finance_table(sample, &name))
        }
        RowSubject::Person => {
            has_listed_phrase(&name, PERSONAL_PHRASES)
                || has_listed_phrase(&name, AMBIGUOUS_PHRASES)
                || is_figure_of_finance_table(sample, &name)
        }
    }
}

/// Returns true if the name of a field suggests personal finances without any context.
pub(crate) fn suggests_personal_finances(field: &str) -> bool {
    let name = split_words(field);
    has_listed_phrase(&name, PERSONAL_PHRASES) && !is_metadata_or_impersonal(&name)
}

fn is_metadata_or_impersonal(name: &[String]) -> bool {
    is_last_word_listed(name, METADATA_WORDS) || has_listed_word(name, IMPERSONAL_WORDS)
}

/// Returns true if the table's name gives a plain column its meaning, as in `loans.amount` and
/// `credit_checks.score`.
fn is_figure_of_finance_table(sample: &ColumnSample, name: &[String]) -> bool {
    let table = split_words(&sample.column.relation);
    if has_listed_word(&table, "credit") && has_listed_word(&table, CREDIT_CHECK_WORDS) {
        return is_last_word_listed(name, "score rating grade band result decision report");
    }

    let is_finance_table = has_listed_word(&table, FINANCE_TABLES)
        || has_listed_phrase(&table, "credit_application credit_applications");
    let is_amount = matches!(sample.type_category, 'N' | 'S')
        && has_listed_word(name, AMOUNT_WORDS)
        && !is_last_word_listed(name, "type status no number count");
    is_finance_table && is_amount && !has_listed_word(&table, OFFER_TABLES)
}

fn is_loan_detail(sample: &ColumnSample) -> bool {
    has_listed_word(&split_words(&sample.column.relation), "loan loans mortgage mortgages")
}
