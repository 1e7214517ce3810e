//! Columns that are sensitive if they describe a person, and harmless if they describe a business.

use writ_classify::{DataCategory, classify_table};
use writ_model::ids::DETECTED_TAGS;

use crate::common::{FAMILY, GIVEN, Numbers, column, rows};

/// Returns the tag of the column `table.name`, or `-`. Its table has one other column, `beside`.
fn tag_beside(beside: &str, path: &str, kind: &str, values: Vec<String>) -> String {
    let (table, name) = path.split_once('.').expect("table.column");
    let other = match beside {
        "email" => column(table, beside, "text", rows(|n| format!("u{}@example.org", n.digits(4)))),
        _ => column(table, beside, "int4", rows(|n| n.below(900).to_string())),
    };

    let findings = classify_table(&[other, column(table, name, kind, values)]);
    findings[1].tag.as_ref().map_or("-".to_owned(), ToString::to_string)
}

fn numbers() -> Vec<String> {
    rows(|n| n.below(900).to_string())
}

fn one_of(words: &[&str]) -> Vec<String> {
    rows(|n| n.pick(words).to_owned())
}

fn company_name(n: &mut Numbers) -> String {
    let start = n.pick(&["Blue", "North", "Rapid", "Bright", "Iron"]);
    let end = n.pick(&["field", "wave", "stone", "works"]);
    format!("{start}{end}{}", n.pick(&[" Inc", " GmbH", " Labs", ""]))
}

fn person_name(n: &mut Numbers) -> String {
    format!("{} {}", n.pick(&GIVEN), n.pick(&FAMILY))
}

#[test]
fn the_finances_of_people_are_tagged() {
    for (beside, path) in [
        ("user_id", "credit_checks.annual_income"),
        ("user_id", "credit_checks.credit_score"),
        ("user_id", "credit_checks.outstanding_debt"),
        ("user_id", "credit_checks.score"),
        ("email", "signups.income"),
        ("id", "customers.netWorth"),
        ("org_id", "applications.fico"),
        ("id", "applications.borrower_income"),
        ("borrowerid", "loans.amount"),
        ("loan_id", "loan_schedule.overdue_total"),
    ] {
        assert_eq!(tag_beside(beside, path, "int4", numbers()), "pii.financial", "{path}");
    }

    let flags = one_of(&["t", "f"]);
    assert_eq!(tag_beside("user_id", "credit_checks.bankrupt", "bool", flags), "pii.financial");
    assert_eq!(tag_beside("id", "employees.income", "int4", numbers()), "pii.salary");
    assert!(DETECTED_TAGS.contains(&DataCategory::Financial.as_str()));
}

#[test]
fn the_finances_of_businesses_stay_readable() {
    for (beside, path) in [
        ("email", "companies.revenue"),
        ("email", "companies.annual_income"),
        ("company_id", "company_ratings.credit_score"),
        ("user_id", "ledger.credit"),
        ("user_id", "ledger.debit"),
        ("user_id", "ledger.income"),
        ("email", "accounts.credits"),
        ("email", "users.credit"),
        ("created_by_user_id", "quarters.net_income"),
        ("users", "quarters.income"),
        ("user_id", "invoices.income_account_id"),
        ("id", "offers.min_credit_score"),
        ("user_id", "credit_notes.amount"),
        ("id", "loan_plans.amount"),
        ("company_id", "company_loans.amount"),
    ] {
        assert_eq!(tag_beside(beside, path, "int4", numbers()), "-", "{path}");
    }
}

#[test]
fn health_data_is_tagged_only_if_it_describes_people() {
    let leave = || one_of(&["vacation", "sick", "maternity"]);
    let states = || one_of(&["healthy", "sick", "degraded"]);
    for (beside, path, kind, values, expected) in [
        ("employee_id", "leave.kind", "text", leave(), "health.record"),
        ("user_id", "requests.absence_type", "status_enum", leave(), "health.record"),
        ("id", "staff.status", "text", one_of(&["active", "sick_leave"]), "health.record"),
        ("employee_id", "balances.sick_days", "int4", numbers(), "health.record"),
        ("email", "members.has_diabetes", "bool", one_of(&["t", "f"]), "health.record"),
        ("patient_id", "visits.weight", "int4", numbers(), "health.record"),
        ("id", "patients.health", "text", states(), "health.record"),
        ("employee_id", "leave.kind", "text", one_of(&["vacation", "training"]), "-"),
        ("employee_id", "leave.reason", "text", rows(|n| n.token("ab ", 9)), "health.record"),
        ("pat_id", "examinations.rr", "int4", numbers(), "health.record"),
        ("pat_id", "examinations.fee", "int4", numbers(), "-"),
        ("pat_id", "appointments.slot", "int4", numbers(), "-"),
        ("student_id", "examinations.marks", "int4", numbers(), "-"),
        ("employee_id", "leave.days", "int4", numbers(), "-"),
        ("id", "leave_types.name", "text", leave(), "-"),
        ("user_id", "services.health", "text", states(), "-"),
        ("email", "customers.health_score", "int4", numbers(), "-"),
        ("customer_id", "parcels.weight", "int4", numbers(), "-"),
        ("patient_id", "visits.treatment_id", "int4", numbers(), "-"),
    ] {
        assert_eq!(tag_beside(beside, path, kind, values), expected, "{path}");
    }
}

#[test]
fn names_of_organizations_stay_readable_beside_personal_data() {
    for path in [
        "organizations.name",
        "companies.legal_name",
        "teams.name",
        "vendors.name",
        "orders.supplier_name",
        "supplier.sup_name",
        "employee_teams.name",
        "accounts.name",
    ] {
        assert_eq!(tag_beside("email", path, "text", rows(company_name)), "-", "{path}");
    }

    let named_after_founders =
        rows(|n| format!("{} {}", n.pick(&FAMILY), n.pick(&["Ltd", "Inc."])));
    assert_eq!(tag_beside("email", "companies.name", "text", named_after_founders), "-");

    for path in ["signups.name", "company_reviews.name", "companies.owner_name"] {
        assert_eq!(tag_beside("email", path, "text", rows(company_name)), "unclassified", "{path}");
    }
}

#[test]
fn names_of_people_stay_masked_in_tables_of_organizations() {
    let some_people = rows(|n| if n.below(5) == 0 { person_name(n) } else { company_name(n) });
    let unknown_names = rows(|n| format!("Q{} V{}", n.token("aeiklo", 5), n.token("aeiklo", 6)));
    for (path, values, expected) in [
        ("vendors.name", rows(person_name), "pii.name"),
        ("organizations.name", rows(person_name), "pii.name"),
        ("team_members.name", rows(company_name), "pii.name"),
        ("vendors.name", some_people, "unclassified"),
        ("vendors.name", unknown_names, "unclassified"),
        ("vendors.name", rows(|n| person_name(n).to_lowercase()), "unclassified"),
        ("accounts.name", rows(|n| n.token("aeiklo", 7)), "unclassified"),
        ("vendors.name", Vec::new(), "unclassified"),
        ("teams.name", rows(|n| format!("{}'s team", n.token("aeiklo", 5))), "unclassified"),
    ] {
        assert_eq!(tag_beside("email", path, "text", values), expected, "{path}");
    }
}
