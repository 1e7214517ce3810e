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

/// Returns the category and reason of a column. `type_category` is that of `pg_type`.
pub(crate) fn employment_category(
    column: &ColumnRef,
    type_category: char,
    link: EmployeeLink,
) -> Option<(DataCategory, &'static str)> {
    let name = split_words(&column.column);
    let table = split_words(&column.relation);
    let is_named = has_listed_word(&table, PERSONNEL_WORDS)
        || has_listed_word(&split_words(&column.schema), PERSONNEL_WORDS);
    if !is_named && link == EmployeeLink::None
        || is_last_word_listed(&name, "id year count at on by")
    {
        return None;
    }

    let has_pay = match link {
        EmployeeLink::ForeignKey => !has_listed_word(&table, BUSINESS_TABLES),
        EmployeeLink::None | EmployeeLink::Salary => has_listed_word(&table, PAY_TABLES),
    };
    let is_pay = has_listed_word(&name, COMPENSATION_WORDS)
        || has_pay && has_listed_word(&name, AMOUNT_WORDS)
        || has_listed_word(&table, PAY_TABLES) && has_listed_word(&name, PAY_CHANGE_WORDS);

    let is_assessment = has_listed_word(&name, APPRAISAL_WORDS)
        || has_listed_word(&name, TERMINATION_WORDS)
            && has_listed_word(&name, "reason cause notes")
        || has_listed_word(&table, APPRAISAL_TABLES)
            && has_listed_word(&name, APPRAISAL_RESULT_WORDS);

    if type_category == 'N' && is_pay {
        Some((DataCategory::Salary, "compensation in a table about employees"))
    } else if matches!(type_category, 'N' | 'S' | 'E' | 'B') && is_assessment {
        Some((DataCategory::Employment, "an assessment in a table about employees"))
    } else {
        None
    }
}
