//! Tests of the privileges of MySQL accounts.

use writ_model::config::LoginKind;
use writ_mysql::hardening::{AccountGrants, grant_object, setup_statements};

fn excess(kind: LoginKind, line: &str) -> Vec<String> {
    let rows = [
        vec!["GRANT USAGE ON *.* TO `w`@`%` IDENTIFIED BY PASSWORD '*AB'".to_owned()],
        vec![line.to_owned()],
    ];
    let problems = AccountGrants::new("w", &rows).excess_privileges(kind);
    problems.into_iter().map(|it| format!("{} {}", it.object, it.description)).collect()
}

#[test]
fn only_the_listed_privileges_on_a_users_database_are_accepted() {
    let own = setup_statements(LoginKind::Writer, "w", &[grant_object("my_shop", false)]).remove(2);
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
