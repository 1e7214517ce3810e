//! Tests of the default policy pack, which applies in a fresh installation.

use writ_model::facts::WriteExtent;
use writ_model::{DurationMs, Epoch, OpaqueReason, StatementFacts, StatementKind as K, Verdict};

use crate::common::*;

fn verdict(
    p: &writ_policy::Policies,
    who: &writ_model::Actor,
    env: &str,
    f: &StatementFacts,
) -> &'static str {
    decide(p, who, env, f).verdict.as_str()
}

/// Returns a write to a column that is masked for nobody.
fn unmasked_column_write() -> writ_model::RelationUse {
    relation("public", "customers", &["tier"])
}

/// Returns statements that are allowed for everyone with access, in every environment.
fn harmless_statements() -> Vec<(&'static str, StatementFacts)> {
    let pg_class = relation("pg_catalog", "pg_class", &["oid", "relname", "relkind"]);
    let pg_namespace = relation("pg_catalog", "pg_namespace", &["oid", "nspname"]);
    vec![
        ("select", facts(&[K::Select], &[customers()], &[])),
        ("select 1", facts(&[K::Select], &[], &[])),
        ("\\d", facts(&[K::Select], &[pg_class, pg_namespace], &[])),
        ("insert", facts(&[K::Insert], &[], &[unmasked_column_write()])),
        ("update where", facts(&[K::Update], &[customers()], &[unmasked_column_write()])),
        ("delete where", facts(&[K::Delete], &[customers()], &[unmasked_column_write()])),
        ("merge", facts(&[K::Merge], &[customers()], &[unmasked_column_write()])),
        ("copy from stdin", facts(&[K::CopyIn], &[], &[unmasked_column_write()])),
        ("copy to stdout", facts(&[K::CopyOut], &[customers()], &[])),
        ("create table", facts(&[K::Create], &[], &[])),
        ("create table as", facts(&[K::Create, K::Select], &[customers()], &[])),
        ("explain", facts(&[K::Explain, K::Select], &[customers()], &[])),
        ("listen", facts(&[K::Notify], &[], &[])),
        ("set", facts(&[K::Set], &[], &[])),
        ("begin", facts(&[K::Transaction], &[], &[])),
        ("declare cursor", facts(&[K::Cursor, K::Select], &[customers()], &[])),
        ("fetch", facts(&[K::Cursor], &[], &[])),
        ("prepare", facts(&[K::Prepare, K::Select], &[customers()], &[])),
        ("vacuum", facts(&[K::Maintenance], &[], &[])),
        ("discard", facts(&[K::Discard], &[], &[])),
        ("comment only", facts(&[K::Empty], &[], &[])),
    ]
}

fn destructive_statements() -> Vec<(&'static str, StatementFacts)> {
    let mut drop = facts(&[K::Drop], &[], &[]);
    drop.defines.insert("customers".to_owned());
    let unbounded = |kind| {
        let mut f = facts(&[kind], &[customers()], &[unmasked_column_write()]);
        f.extent = WriteExtent::Everything;
        f
    };
    vec![
        ("drop", drop),
        ("alter", facts(&[K::Alter], &[], &[])),
        ("truncate", facts(&[K::Truncate], &[], &[unmasked_column_write()])),
        ("update", unbounded(K::Update)),
        ("delete", unbounded(K::Delete)),
        ("explain delete", {
            let mut f = facts(&[K::Explain, K::Delete], &[], &[unmasked_column_write()]);
            f.extent = WriteExtent::Everything;
            f
        }),
    ]
}

fn always_denied_statements() -> Vec<(&'static str, StatementFacts)> {
    let opaque = |kind, why| {
        let mut f = facts(&[kind], &[customers()], &[]);
        f.opaque.insert(why);
        f
    };
    vec![
        ("grant", facts(&[K::Grant], &[], &[])),
        ("create role", facts(&[K::Role], &[], &[])),
        ("set role", facts(&[K::SetRole], &[], &[])),
        ("alter system", facts(&[K::Server], &[], &[])),
        ("copy program", facts(&[K::CopyProgram], &[], &[customers()])),
        ("copy server file", facts(&[K::CopyServerFile], &[customers()], &[])),
        ("do", facts(&[K::Do], &[], &[])),
        ("call", facts(&[K::Call], &[], &[])),
        ("unknown", facts(&[K::Unknown], &[], &[])),
        ("bad syntax", opaque(K::Unknown, OpaqueReason::Syntax("at FOO".to_owned()))),
        (
            "untrusted function",
            opaque(K::Select, OpaqueReason::UntrustedFunction("public.leak".to_owned())),
        ),
        ("dblink", opaque(K::Select, OpaqueReason::DynamicSql("dblink".to_owned()))),
        ("rewrite", opaque(K::Select, OpaqueReason::Rewrite("FOR UPDATE".to_owned()))),
    ]
}

fn non_agent_actors() -> [writ_model::Actor; 4] {
    [
        dana(),
        actor("service:billing", &[]),
        actor("user:ada", &["admins"]),
        actor("user:bo", &["dba", "auditors"]),
    ]
}

#[test]
fn only_an_agents_table_lock_is_held() {
    let policies = default_policies();
    let lock = facts(&[K::Lock], &[customers()], &[]);

    for actor in non_agent_actors() {
        assert_eq!(decide(&policies, &actor, "prod", &lock).verdict, Verdict::Allow);
    }
    assert!(matches!(decide(&policies, &danas_agent(), "prod", &lock).verdict, Verdict::Hold(_)));
}

#[test]
fn harmless_statements_pass_for_people_services_and_agents() {
    let p = default_policies();
    let mut everyone = non_agent_actors().to_vec();
    everyone.push(danas_agent());
    for who in &everyone {
        for env in ["prod", "staging"] {
            for (name, f) in harmless_statements() {
                let decision = decide(&p, who, env, &f);
                assert_eq!(
                    decision.verdict,
                    Verdict::Allow,
                    "{name} by {} in {env}",
                    who.principal.id
                );
                assert_eq!(decision.epoch, Epoch(7));
                assert_eq!(decision.strict, f.needs_strict_audit(), "{name}"); // E6
            }
        }
    }
}

#[test]
fn destruction_in_prod_waits_for_a_dba() {
    let p = default_policies();
    for who in &non_agent_actors() {
        for (name, f) in destructive_statements() {
            let decision = decide(&p, who, "prod", &f);
            let Verdict::Hold(terms) = &decision.verdict else { panic!("{name}: {decision:?}") };
            assert_eq!(terms.approvers, vec!["dba".parse().expect("a group")], "{name}");
            assert_eq!((terms.quorum, terms.expires), (1, DurationMs::from_seconds(300)));
            assert!(terms.reason.contains("wait for a DBA"), "{name}");
            assert!(decision.strict, "{name}: held statements are strict (E6)");
            assert!(rule_ids(&decision).iter().any(|r| r.starts_with("pack.hold-")), "{name}");
        }
    }
}

#[test]
fn destruction_in_prod_is_refused_for_agents() {
    let p = default_policies();
    for admin_behind in
        [danas_agent(), agent(&["admins", "dba"], &[("user:ada", &["admins", "dba"])])]
    {
        for (name, f) in destructive_statements() {
            let decision = decide(&p, &admin_behind, "prod", &f);
            assert_eq!(decision.verdict.as_str(), "deny", "{name}");
            assert!(reason(&decision).starts_with("agents may not"), "{name}");
            assert!(next_step(&decision).contains("the person you act for"), "{name}");
            assert!(rule_ids(&decision).iter().any(|r| r.starts_with("pack.agents-no-")), "{name}");
        }
    }
}

#[test]
fn destructive_statements_are_allowed_in_staging() {
    let p = default_policies();
    for (name, f) in destructive_statements() {
        assert_eq!(verdict(&p, &dana(), "staging", &f), "allow", "{name}");
        assert_eq!(verdict(&p, &danas_agent(), "staging", &f), "allow", "{name}");
    }
}

#[test]
fn administration_and_opaque_statements_are_refused_except_a_dbas_grant() {
    let p = default_policies();
    let mut everyone = non_agent_actors().to_vec();
    everyone.push(agent(&["admins"], &[("user:ada", &["admins"])]));
    for who in &everyone {
        for env in ["prod", "staging"] {
            for (name, f) in always_denied_statements() {
                let decision = decide(&p, who, env, &f);
                if name == "grant" && who.principal.id.to_string() == "user:bo" {
                    assert_eq!(decision.verdict.as_str(), "hold", "in {env}");
                    assert!(rule_ids(&decision).contains(&"pack.hold-grants") && decision.strict);
                    continue;
                }
                assert_eq!(decision.verdict.as_str(), "deny", "{name} by {}", who.principal.id);
                assert!(!decision.rules.is_empty(), "{name}: a refusal names its rule");
                assert!(
                    !reason(&decision).is_empty() && !next_step(&decision).is_empty(),
                    "{name}"
                );
                assert!(decision.strict, "{name}");
            }
        }
    }
}

#[test]
fn default_denials_name_the_untrusted_function_or_statement_kind() {
    let p = default_policies();
    let mut f = facts(&[K::Select], &[], &[]);
    f.opaque.insert(OpaqueReason::UntrustedFunction("public.leak".to_owned()));
    let decision = decide(&p, &dana(), "staging", &f);
    assert_eq!(reason(&decision), "function public.leak is not known to be harmless");
    assert_eq!(rule_ids(&decision), ["closed.opaque"]);
    let decision = decide(&p, &dana(), "staging", &facts(&[K::Grant], &[], &[]));
    assert_eq!(reason(&decision), "no policy permits GRANT or REVOKE through the gateway");
    assert_eq!(rule_ids(&decision), ["closed.administer"]);
}

#[test]
fn one_bad_statement_among_many_refuses_them_all() {
    let p = default_policies();
    let all = facts(&[K::Select, K::Drop, K::Grant], &[customers()], &[]);
    assert_eq!(verdict(&p, &dana(), "prod", &all), "deny");
    let held = facts(&[K::Select, K::Drop], &[customers()], &[]);
    assert_eq!(verdict(&p, &dana(), "prod", &held), "hold");
}

#[test]
fn developers_dbas_admins_and_services_may_connect_but_auditors_may_not() {
    let p = default_policies();
    let ok = |who: &writ_model::Actor| connect(&p, who, "prod").verdict == Verdict::Allow;
    assert!(ok(&dana()));
    assert!(ok(&actor("user:bo", &["dba"])));
    assert!(ok(&actor("user:ada", &["admins"])));
    assert!(ok(&actor("service:billing", &[])));
    assert!(ok(&danas_agent()));
    assert!(ok(&actor("user:both", &["auditors", "developers"])));
    assert!(!ok(&actor("user:ann", &["auditors"])));
    assert!(!ok(&actor("user:new", &[])));
    assert!(!ok(&agent(&["developers"], &[("user:ann", &["auditors"])])));
    let refused = connect(&p, &actor("user:ann", &["auditors"]), "prod");
    assert_eq!(rule_ids(&refused), ["closed.connect"]);
    // Whoever cannot connect cannot decide either, should a session outlive its rights.
    let select = facts(&[K::Select], &[], &[]);
    assert_eq!(verdict(&p, &actor("user:ann", &["auditors"]), "prod", &select), "deny");
}

#[test]
fn only_admins_see_tagged_columns() {
    let p = default_policies();
    assert_eq!(masked_columns(&p, &dana()).len(), 3);
    assert_eq!(masked_columns(&p, &actor("service:billing", &[])).len(), 3);
    assert_eq!(masked_columns(&p, &actor("user:bo", &["dba"])).len(), 3);
    assert!(masked_columns(&p, &actor("user:ada", &["admins"])).is_empty());
    // The whole chain: neither an admin's agent nor an agent made admin for somebody else.
    assert_eq!(masked_columns(&p, &agent(&[], &[("user:ada", &["admins"])])).len(), 3);
    assert_eq!(masked_columns(&p, &agent(&["admins"], &[("user:dana", &["developers"])])).len(), 3);
    assert!(masked_columns(&p, &agent(&["admins"], &[("user:ada", &["admins"])])).is_empty());
}

#[test]
fn a_write_that_could_probe_masked_values_is_held_for_users_and_denied_to_agents() {
    let p = default_policies();
    let mut probe = facts(&[K::Insert], &[], &[customers()]);
    probe.opaque.insert(OpaqueReason::Oracle("public.customers.customers_email_key".into()));
    assert_eq!(verdict(&p, &dana(), "staging", &probe), "hold");
    assert_eq!(verdict(&p, &danas_agent(), "staging", &probe), "deny");
    // Together with anything else that is not known it stays closed.
    probe.opaque.insert(OpaqueReason::UntrustedFunction("public.f".into()));
    assert_eq!(verdict(&p, &dana(), "staging", &probe), "deny");
}

#[test]
fn replacing_a_function_is_held_for_users_and_services_and_denied_to_agents() {
    let p = default_policies();
    let mut replaces = facts(&[K::Create], &[], &[]);
    replaces.opaque.insert(OpaqueReason::Replacement("function f".into()));
    for environment in ["prod", "staging"] {
        assert_eq!(verdict(&p, &dana(), environment, &replaces), "hold");
        assert_eq!(verdict(&p, &actor("service:billing", &[]), environment, &replaces), "hold");
        assert_eq!(verdict(&p, &danas_agent(), environment, &replaces), "deny");
    }
    replaces.opaque.insert(OpaqueReason::UntrustedFunction("public.f".into()));
    assert_eq!(verdict(&p, &dana(), "staging", &replaces), "deny");
}

/// `UPDATE orders SET status = 'shipped' WHERE status = 'paid'`.
fn update_without_key() -> StatementFacts {
    let mut f = facts(&[K::Update], &[customers()], &[unmasked_column_write()]);
    f.extent = WriteExtent::Filtered;
    f
}

#[test]
fn prod_writes_not_bounded_by_a_key_get_a_row_limit_for_users_and_agents() {
    let p = default_policies();
    let limit = |who: &writ_model::Actor, env: &str, f: &StatementFacts| {
        let decision = decide(&p, who, env, f);
        assert_eq!(decision.verdict, Verdict::Allow, "everyday work");
        decision.limits.rows_affected_max
    };
    assert_eq!(limit(&dana(), "prod", &update_without_key()), Some(1_000));
    assert_eq!(limit(&danas_agent(), "prod", &update_without_key()), Some(100));
    assert_eq!(limit(&actor("service:billing", &[]), "prod", &update_without_key()), None);
    // Control: elsewhere, and where a key names the rows, nothing is counted.
    assert_eq!(limit(&dana(), "staging", &update_without_key()), None);
    let by_key = facts(&[K::Update], &[customers()], &[unmasked_column_write()]);
    assert_eq!(limit(&danas_agent(), "prod", &by_key), None);
}

#[test]
fn retrying_a_write_over_the_row_limit_is_held_for_users_and_capped_for_agents() {
    let p = default_policies();
    let again = |who: &writ_model::Actor, f: &StatementFacts| {
        let database = database("prod");
        let subject = writ_policy::PolicySubject {
            actor: who,
            database: &database,
            is_protected: database.environment.as_str().starts_with("prod"),
            epoch: Epoch(7),
        };
        let request = writ_policy::RequestContext { rows_undone: Some(4_001), ..request() };
        p.decide(&subject, &request, f, &sensitive_columns())
    };
    let held = again(&dana(), &update_without_key());
    assert!(matches!(held.verdict, Verdict::Hold(_)));
    assert_eq!(held.limits.rows_affected_max, None, "what is approved runs to its end");
    // An agent has no way to more: its person has.
    let agent = again(&danas_agent(), &update_without_key());
    assert_eq!((&agent.verdict, agent.limits.rows_affected_max), (&Verdict::Allow, Some(100)));
}

#[test]
fn unmeasurable_prod_writes_are_held_or_denied_even_if_bounded_by_a_key() {
    let p = default_policies();
    let by_key = StatementFacts { extent: WriteExtent::Bounded, ..update_without_key() };

    for mut f in [update_without_key(), by_key] {
        assert_eq!(verdict(&p, &dana(), "prod", &f), "allow", "control");
        assert_eq!(verdict(&p, &danas_agent(), "prod", &f), "allow", "control");

        f.rows.is_unmeasurable = true;
        assert_eq!(verdict(&p, &dana(), "prod", &f), "hold");
        assert_eq!(verdict(&p, &danas_agent(), "prod", &f), "deny");
        assert_eq!(verdict(&p, &actor("service:billing", &[]), "prod", &f), "allow");
        assert_eq!(verdict(&p, &dana(), "staging", &f), "allow");
    }
}
