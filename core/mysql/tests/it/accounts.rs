//! Tests of the privileges of MySQL accounts.

use writ_model::config::LoginKind;
use writ_mysql::hardening::{AccountGrants, ServerSchemas, setup_statements};

fn excess(kind: LoginKind, line: &str) -> Vec<String> {
    let rows = [
        vec!["GRANT USAGE ON *.* TO `w`@`%` IDENTIFIED BY PASSWORD '*AB'".to_owned()],
        vec![line.to_owned()],
    ];
    let problems = AccountGrants::new("w", &rows).excess_privileges(kind);
    problems.into_iter().map(|it| format!("{} {}", it.object, it.description)).collect()
}

/// Returns the grants that an account gets if the main login has `lines`.
fn grants(kind: LoginKind, lines: &[&str], has_partial_revokes: bool) -> Vec<String> {
    let rows: Vec<_> = lines.iter().map(|line| vec![(*line).to_owned()]).collect();
    let schemas = ServerSchemas {
        names: vec!["my_shop".to_owned(), "other".to_owned()],
        has_partial_revokes,
    };
    let wanted = AccountGrants::new("main", &rows).grants_for(kind, &schemas);
    setup_statements("w", &wanted).split_off(2)
}

#[test]
fn an_account_gets_no_privilege_that_the_main_login_lacks() {
    let narrow = [
        "GRANT SELECT, DROP ON `m_\\_%p`.* TO `main`@`%`",
        "GRANT ALL PRIVILEGES ON `other`.`orders` TO `main`@`%`",
        "GRANT SELECT (`id`, `a), DROP ON *.* TO b`), UPDATE (`id`) ON `other`.`people` TO `main`@`%`",
        "GRANT EXECUTE, ALTER ROUTINE ON PROCEDURE `other`.`p` TO `main`@`%`",
        "GRANT SELECT ON `mysql`.`user` TO `main`@`%`",
    ];
    let expected = [
        "GRANT EXECUTE ON PROCEDURE `other`.`p` TO `w`@'%'",
        "GRANT SELECT ON `my\\_shop`.* TO `w`@'%'",
        "GRANT SELECT, SHOW VIEW ON `other`.`orders` TO `w`@'%'",
        "GRANT SELECT (`id`), SELECT (`a), DROP ON *.* TO b`) ON `other`.`people` TO `w`@'%'",
    ];
    assert_eq!(grants(LoginKind::Restricted, &narrow, false), expected);

    let partial =
        ["GRANT SELECT, UPDATE ON *.* TO `main`@`%`", "REVOKE UPDATE ON `other`.* FROM `main`@`%`"];
    let expected =
        ["GRANT SELECT, UPDATE ON `my_shop`.* TO `w`@'%'", "GRANT SELECT ON `other`.* TO `w`@'%'"];
    assert_eq!(grants(LoginKind::Writer, &partial, true), expected);
}

#[test]
fn only_the_listed_privileges_on_a_users_database_are_accepted() {
    let own =
        grants(LoginKind::Writer, &["GRANT ALL PRIVILEGES ON *.* TO `main`@`%`"], false).remove(0);
    assert!(own.ends_with(r"ON `my\_shop`.* TO `w`@'%'"), "{own}");
    assert_eq!(excess(LoginKind::Writer, &own), [""; 0]);
    assert_eq!(
        excess(LoginKind::Restricted, "GRANT SELECT, UPDATE ON `a`.* TO `w`@`%`"),
        ["`a`.* has UPDATE"]
    );
    for (line, problem) in [
        ("GRANT SELECT, DROP ON `a`.`t` TO `w`@`%`", "`a`.`t` has DROP"),
        ("GRANT FILE ON *.* TO `w`@`%`", "*.* has FILE"),
        ("GRANT SELECT ON `mysql`.* TO `w`@`%`", "`mysql`.* has SELECT"),
        ("GRANT SELECT ON `a`.* TO `w`@`%` WITH GRANT OPTION", "`a`.* has GRANT OPTION"),
        ("GRANT `dba`@`%` TO `w`@`%`", "roles has the role `dba`@`%`"),
        ("GRANT ALTER ON `a`.* TO PUBLIC", "`a`.* has ALTER"),
    ] {
        assert_eq!(excess(LoginKind::Writer, line), [problem]);
    }
}
