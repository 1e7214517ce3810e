//! Tests of the privileges of MySQL accounts.

use std::sync::Arc;

use writ_decision::limited_roles::LimitedRole;
use writ_decision::sensitivity::KnownColumns;
use writ_model::config::{DatabaseEngine, LoginKind};
use writ_model::limited_role::RoleSettings;
use writ_mysql::decision::ClassifiedMysqlCatalog;
use writ_mysql::hardening::{AccountGrants, GrantPlan, ServerSchemas};

use crate::shop::shop_catalog;

const OWNER: &str = "GRANT ALL PRIVILEGES ON `shop`.* TO `main`@`%`";

fn rows(lines: &[&str]) -> Vec<Vec<String>> {
    lines.iter().map(|line| vec![(*line).to_owned()]).collect()
}

fn excess(kind: LoginKind, line: &str) -> Vec<String> {
    let rows = rows(&["GRANT USAGE ON *.* TO `w`@`%` IDENTIFIED BY PASSWORD '*AB'", line]);
    let role = LimitedRole::base(&RoleSettings::for_database("w", DatabaseEngine::Mysql), kind);
    let problems = AccountGrants::new("w", &rows).excess_privileges(&role);
    problems.into_iter().map(|it| format!("{} {}", it.object, it.description)).collect()
}

/// Plans a base account if the main login has `lines`. Nothing is classified, so every text column is masked.
fn plan(kind: LoginKind, lines: &[&str], has_partial_revokes: bool) -> GrantPlan {
    let names = vec!["my_shop".to_owned(), "shop".to_owned()];
    let schemas = ServerSchemas { names, has_partial_revokes };
    let tables = ClassifiedMysqlCatalog::new(Arc::new(shop_catalog()), KnownColumns::default());

    let role = LimitedRole::base(&RoleSettings::for_database("w", DatabaseEngine::Mysql), kind);
    GrantPlan::new(&role, &AccountGrants::new("main", &rows(lines)), &schemas, &tables)
}

/// Returns the statements that correct an account with the grants `held`, without the account's name.
fn repairs(plan: &GrantPlan, held: &[&str]) -> Vec<String> {
    let mut statements = Vec::new();
    for repair in plan.repairs(&AccountGrants::new("w", &rows(held))) {
        statements.extend(repair.sql.rsplitn(3, ' ').last().map(str::to_owned));
    }
    statements
}

#[test]
fn an_account_gets_no_privilege_that_the_main_login_lacks() {
    let narrow = [
        "GRANT LOCK TABLES, DROP ON `m_\\_%p`.* TO `main`@`%`",
        "GRANT ALL PRIVILEGES ON `shop`.`orders` TO `main`@`%`",
        "GRANT SELECT (`id`, `ssn`, `a), DROP ON *.* TO b`), UPDATE (`id`) ON `shop`.`people` TO `main`@`%`",
        "GRANT EXECUTE, ALTER ROUTINE ON PROCEDURE `shop`.`p` TO `main`@`%`",
        "GRANT SELECT ON `mysql`.`user` TO `main`@`%`",
    ];
    let expected = [
        "GRANT EXECUTE ON PROCEDURE `shop`.`p`",
        "GRANT LOCK TABLES ON `my\\_shop`.*",
        "GRANT REFERENCES, SHOW VIEW, SELECT (`id`, `total`) ON `shop`.`orders`",
        "GRANT SELECT (`id`) ON `shop`.`people`",
    ];
    assert_eq!(repairs(&plan(LoginKind::Restricted, &narrow, false), &[]), expected);

    let partial = [
        "GRANT EXECUTE, UPDATE ON *.* TO `main`@`%`",
        "REVOKE EXECUTE, UPDATE ON `shop`.* FROM `main`@`%`",
    ];
    let expected = ["GRANT EXECUTE ON `my_shop`.*"];
    assert_eq!(repairs(&plan(LoginKind::Writer, &partial, true), &[]), expected);
}

#[test]
fn a_grant_on_a_masked_column_or_on_a_view_over_one_is_revoked() {
    let plan = plan(LoginKind::Restricted, &[OWNER], false);
    let mut held = vec![
        "GRANT REFERENCES, LOCK TABLES, EXECUTE, SHOW VIEW ON `shop`.* TO `w`@`%`",
        "GRANT SELECT (`order_id`) ON `shop`.`lines` TO `w`@`%`",
        "GRANT SELECT (n) ON `shop`.`log` TO `w`@`%`",
        "GRANT SELECT (`id`, `total`) ON `shop`.`orders` TO `w`@`%`",
        "GRANT SELECT (`id`) ON `shop`.`people` TO `w`@`%`",
    ];
    let exposed = |held: &[&str]| plan.exposed_tables(&AccountGrants::new("w", &rows(held))).len();
    assert_eq!((repairs(&plan, &held), exposed(&held)), (Vec::new(), 0));

    held.extend([
        "GRANT SELECT ON `shop`.`codes` TO `w`@`%`",
        "GRANT SELECT ON `shop`.`orders` TO `w`@`%`",
        "GRANT SELECT (`SSN`) ON `shop`.`people` TO `w`@`%`",
    ]);
    let expected = [
        "REVOKE SELECT ON `shop`.`codes`",
        "REVOKE SELECT ON `shop`.`orders`",
        "REVOKE SELECT (`SSN`) ON `shop`.`people`",
        "GRANT SELECT (`id`, `total`) ON `shop`.`orders`",
    ];
    assert_eq!(repairs(&plan, &held), expected);
    assert_eq!(exposed(&held), 3);
}

#[test]
fn only_the_listed_privileges_on_a_users_database_are_accepted() {
    let server_owner = ["GRANT ALL PRIVILEGES ON *.* TO `main`@`%`"];
    for own in repairs(&plan(LoginKind::Writer, &server_owner, false), &[]) {
        assert_eq!(excess(LoginKind::Writer, &format!("{own} TO `w`@`%`")), [""; 0], "{own}");
    }
    assert_eq!(
        excess(LoginKind::Restricted, "GRANT EXECUTE, UPDATE ON `a`.* TO `w`@`%`"),
        ["`a`.* has UPDATE"]
    );

    for (line, problem) in [
        ("GRANT SELECT ON `a`.* TO `w`@`%`", "`a`.* has SELECT"),
        ("GRANT SELECT, DROP ON `a`.`t` TO `w`@`%`", "`a`.`t` has DROP"),
        ("GRANT FILE ON *.* TO `w`@`%`", "*.* has FILE"),
        ("GRANT SELECT ON `mysql`.* TO `w`@`%`", "`mysql`.* has SELECT"),
        ("GRANT INSERT ON `a`.* TO `w`@`%` WITH GRANT OPTION", "`a`.* has GRANT OPTION"),
        ("GRANT `dba`@`%` TO `w`@`%`", "roles has the role `dba`@`%`"),
        ("GRANT ALTER ON `a`.* TO PUBLIC", "`a`.* has ALTER"),
    ] {
        assert_eq!(excess(LoginKind::Writer, line), [problem]);
    }
}

#[test]
fn each_database_on_which_the_main_login_lacks_a_privilege_is_named() {
    let names = ["billing", "foreign", "logs", "shop"].map(str::to_owned).to_vec();
    let schemas = ServerSchemas { names, has_partial_revokes: false };
    let grants = rows(&[
        "GRANT PROCESS ON *.* TO `main`@`%`",
        OWNER,
        "GRANT SELECT, UPDATE, SHOW VIEW ON `bill%`.* TO `main`@`%`",
        "GRANT INSERT ON `logs`.`events` TO `main`@`%`",
    ]);

    let problems = AccountGrants::new("main", &grants).main_login_problems(&schemas);
    let described =
        Vec::from_iter(problems.iter().map(|it| format!("{} {}", it.object, it.description)));
    let expected =
        ["`billing`.* lacks TRIGGER", "`logs`.* lacks TRIGGER", "`logs`.* lacks SHOW VIEW"];
    assert_eq!(described, expected);
}
