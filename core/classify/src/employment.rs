//! Recognizes pay and assessments of employees. Their values are ordinary numbers and words, so only
//! the table that they are in identifies them.

use writ_model::ColumnRef;

use crate::name_hints::{has_listed_word, is_last_word_listed, split_words};
use crate::tags::DataCategory;

/// Words in the name of a schema or table about employees.
const PERSONNEL_WORDS: &str =
    "hr employee employees staff personnel compensation payroll appraisals";
/// Words in the name of a table whose amounts are pay.
const PAY_TABLES: &str = "comp compensation raise raises bonus bonuses";
/// Words in the name of a table whose amounts are what an employee sold or spent.
const BUSINESS_TABLES: &str = "order orders sale sales invoice invoices purchase purchases expense expenses deal deals \
    budget budgets quota quotas";
const COMPENSATION_WORDS: &str = "bonus equity commission compensation comp income earnings severance rsu rsus options shares \
    allowance stipend overtime pension ote";
const AMOUNT_WORDS: &str = "amount amounts gross net rate cents";
/// Words for amounts in a table about pay.
const PAY_CHANGE_WORDS: &str =
    "before after old new previous value total increase delta percent pct";
const APPRAISAL_TABLES: &str =
    "performance review reviews appraisal appraisals evaluation evaluations assessment assessments";
const APPRAISAL_RESULT_WORDS: &str = "score grade comments feedback verdict outcome result summary rank strengths weaknesses recommendation";
const APPRAISAL_WORDS: &str = "performance rating appraisal assessment evaluation potential disciplinary misconduct grievance pip";
const TERMINATION_WORDS: &str = "termination dismissal separation leaving exit resignation";

/// How the rest of the database links a table to employees.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum EmployeeLink {
    /// Only the names of the schema and table can tell.
    None,
    /// The table has a salary.
    Salary,
    /// Every foreign key of the table references a table with a salary.
    ForeignKey,
}

/// Returns the category and the reason if a column holds the pay or an assessment of employees.
/// `type_category` is that of `pg_type`.
pub(crate) fn employment_category(
    column: &ColumnRef,
    type_category: char,
    link: EmployeeLink,
) -> Option<(DataCategory, &'static str)> {
    let column_words = split_words(&column.column);
    let table_words = split_words(&column.relation);

    let is_about_employees = link != EmployeeLink::None
        || has_listed_word(&table_words, PERSONNEL_WORDS)
        || has_listed_word(&split_words(&column.schema), PERSONNEL_WORDS);
    if !is_about_employees {
        return None;
    }

    // A column such as `bonus_year` only describes the pay or the assessment.
    if is_last_word_listed(&column_words, "id year count at on by") {
        return None;
    }

    let is_number = type_category == 'N';
    if is_number && is_pay_column(&column_words, &table_words, link) {
        return Some((DataCategory::Salary, "compensation in a table about employees"));
    }

    // An assessment can be a number, a string, an enum or a Boolean.
    let can_hold_assessment = matches!(type_category, 'N' | 'S' | 'E' | 'B');
    if can_hold_assessment && is_assessment_column(&column_words, &table_words) {
        return Some((DataCategory::Employment, "an assessment in a table about employees"));
    }

    None
}

/// Returns true if the words in the names of a column and its table suggest an employee's pay.
fn is_pay_column(column: &[String], table: &[String], link: EmployeeLink) -> bool {
    let is_pay_table = has_listed_word(table, PAY_TABLES);
    let are_amounts_pay = match link {
        EmployeeLink::ForeignKey => !has_listed_word(table, BUSINESS_TABLES),
        EmployeeLink::None | EmployeeLink::Salary => is_pay_table,
    };

    has_listed_word(column, COMPENSATION_WORDS)
        || (are_amounts_pay && has_listed_word(column, AMOUNT_WORDS))
        || (is_pay_table && has_listed_word(column, PAY_CHANGE_WORDS))
}

/// Returns true if the words in the names of a column and its table suggest an assessment.
fn is_assessment_column(column: &[String], table: &[String]) -> bool {
    let is_termination_reason =
        has_listed_word(column, TERMINATION_WORDS) && has_listed_word(column, "reason cause notes");
    let is_appraisal_result =
        has_listed_word(table, APPRAISAL_TABLES) && has_listed_word(column, APPRAISAL_RESULT_WORDS);

    has_listed_word(column, APPRAISAL_WORDS) || is_termination_reason || is_appraisal_result
}
