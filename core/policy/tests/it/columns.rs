//! Rules about columns, and exemptions from holds.

use writ_model::StatementKind::{CopyOut, Drop, Insert, Select, Update};
use writ_model::{Actor, StatementFacts};
use writ_policy::{Policies, PolicyFile, PolicySubject, with_default_pack};

use crate::common::{
    actor, agent, dana, danas_agent, database, decide, default_policies, facts, reason, relation,
    request, rule_ids, sensitivity, with_pack,
};

fn select(columns: &[&str]) -> StatementFacts {
    facts(&[Select], &[relation("public", "customers", columns)], &[])
}

fn update(column: &str) -> StatementFacts {
    facts(
        &[Update],
        &[relation("public", "customers", &["id"])],
        &[relation("public", "customers", &[column])],
    )
}

fn verdict(policies: &Policies, actor: &Actor, facts: &StatementFacts) -> &'static str {
    decide(policies, actor, "prod", facts).verdict.as_str()
}

fn compile(text: &str) -> Result<Policies, String> {
    Policies::compile(&with_default_pack(&[PolicyFile {
        name: "own.cedar".into(),
        text: text.into(),
    }]))
    .map_err(|it| it.to_string())
}

#[test]
fn each_way_to_name_a_column_forbids_that_column_only() {
    for condition in [
        r#"resource.tag == "pii.national_id""#,
        r#"resource["tag"] == "pii.national_id""#,
        r#"resource["\u{74}ag"] like "*national*""#,
        r#"resource == Column::"shop/public/customers/ssn""#,
        r#"resource is Column && resource.table == "customers" && resource.name == "ssn""#,
        r#"resource has table && resource.table == "customers" && resource.name == "ssn""#,
        r#"resource in Table::"shop/public/customers" && resource.name == "ssn""#,
    ] {
        let policies = with_pack(&format!(
            r#"forbid (principal, action == Action::"Read", resource) when {{ {condition} }};"#
        ));
        let refused = decide(&policies, &dana(), "prod", &select(&["id", "ssn"]));
        let expected = format!(
            "the rule {} forbids this request (column public.customers.ssn)",
            refused.rules[0]
        );
        assert_eq!(reason(&refused), expected, "{condition}");
        assert_eq!(verdict(&policies, &dana(), &select(&["id", "email"])), "allow", "{condition}");
        assert_eq!(verdict(&policies, &dana(), &update("ssn")), "allow", "{condition}");
    }
}

#[test]
fn a_users_column_rule_applies_to_their_agent_and_to_any_tag_of_a_column() {
    let policies = with_pack(
        r#"forbid (principal is User, action == Action::"Export", resource) when { resource.tag == "b" };"#,
    );
    let actor = danas_agent();
    let database = database("prod");
    let subject = PolicySubject {
        actor: &actor,
        database: &database,
        is_protected: database.environment.as_str().starts_with("prod"),
        epoch: writ_model::Epoch(1),
    };
    let export = facts(&[CopyOut], &[relation("public", "customers", &["ssn"])], &[]);
    for (tags, expected) in [(["a", "b"], "deny"), (["b", "c"], "deny"), (["a", "c"], "allow")] {
        let tags = tags.map(|tag| sensitivity("customers", "ssn", tag));
        assert_eq!(
            policies.decide(&subject, &request(), &export, &tags).verdict.as_str(),
            expected
        );
    }
}

#[test]
fn a_rule_about_tables_is_not_evaluated_on_their_columns() {
    let policies = with_pack(
        r#"forbid (principal, action == Action::"Read", resource) unless { resource == Table::"shop/public/customers" };
           forbid (principal, action == Action::"Read", resource) when { resource.tag == "pii.salary" };"#,
    );
    assert_eq!(verdict(&policies, &dana(), &select(&["id", "ssn"])), "allow");
}

#[test]
fn an_agent_cannot_write_a_column_that_is_masked_for_it() {
    let insert = facts(&[Insert], &[], &[relation("public", "customers", &["id", "email"])]);
    for write in [update("email"), insert] {
        assert_eq!(
            rule_ids(&decide(&default_policies(), &danas_agent(), "staging", &write)),
            ["pack.agents-no-masked-writes"]
        );
        assert_eq!(verdict(&default_policies(), &dana(), &write), "allow");
        assert_eq!(
            verdict(&default_policies(), &agent(&["admins"], &[("user:ada", &["admins"])]), &write),
            "allow"
        );
        assert_eq!(
            verdict(
                &default_policies(),
                &agent(&["admins"], &[("user:dana", &["developers"])]),
                &write
            ),
            "deny"
        );
    }
    assert_eq!(verdict(&default_policies(), &danas_agent(), &update("tier")), "allow");
}

#[test]
fn an_exemption_lifts_only_the_holds_that_it_names() {
    let exemption = r#"@exempt_from("pack.hold-destructive")
        permit (principal == Service::"ci", action == Action::"WithoutApproval", resource) when { context.written == ["scratch"] };"#;
    let drop = |table| facts(&[Drop], &[], &[relation("public", table, &[])]);
    let policies = with_pack(exemption);
    let ci = actor("service:ci", &[]);
    assert_eq!(verdict(&policies, &ci, &drop("scratch")), "allow");
    assert_eq!(verdict(&policies, &ci, &drop("orders")), "hold");
    assert_eq!(verdict(&policies, &actor("service:other", &[]), &drop("scratch")), "hold");
    let other_hold = r#"@id("all") @approvers("dba") forbid (principal, action == Action::"WithoutApproval", resource);"#;
    assert_eq!(
        rule_ids(&decide(
            &with_pack(&[exemption, other_hold].concat()),
            &ci,
            "prod",
            &drop("scratch")
        )),
        ["all", "pack.services"]
    );
}

#[test]
fn column_permits_and_invalid_exemptions_fail_and_row_only_budgets_warn() {
    let anyone = r#"(principal, action == Action::"WithoutApproval", resource);"#;
    for (rule, expected) in [
        (r#"permit (principal, action == Action::"Read", resource) when { resource.tag != "pii.salary" };"#.to_owned(), "per table"),
        (format!(r#"@exempt_from("pack.hold-destructiv") permit {anyone}"#), "no rule with that id holds"),
        (format!(r#"@exempt_from("pack.agents-no-destruction") permit {anyone}"#), "no rule with that id holds"),
        (format!(r#"@exempt_from("pack.hold-many") @approvers("dba") forbid {anyone}"#), "only valid on `permit"),
    ] {
        let error = compile(&rule).expect_err("it is invalid");
        assert!(error.starts_with("own.cedar:1:1: ") && error.contains(expected), "{error}");
    }
    let warnings = |limits: &str| {
        compile(&format!("{limits} permit {anyone}")).expect("it is valid").warnings().len()
    };
    assert_eq!(
        (warnings(r#"@rows_per_day("1")"#), warnings(r#"@rows_per_day("1") @bytes_per_day("1")"#)),
        (1, 0)
    );
}
