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
fn tiers() -> writ_model::RelationUse {
    relation("public", "customers", &["tier"])
}

/// Returns statements that are allowed for everyone with access, in every environment.
fn harmless() -> Vec<(&'static str, StatementFacts)> {
    let pg_class = relation("pg_catalog", "pg_class", &["oid", "relname", "relkind"]);
    let pg_namespace = relation("pg_catalog", "pg_namespace", &["oid", "nspname"]);
    vec![
        ("select", facts(&[K::Select], &[customers()], &[])),
        ("select 1", facts(&[K::Select], &[], &[])),
        ("\\d", facts(&[K::Select], &[pg_class, pg_namespace], &[])),
        ("insert", facts(&[K::Insert], &[], &[tiers()])),
        ("update where", facts(&[K::Update], &[customers()], &[tiers()])),
        ("delete where", facts(&[K::Delete], &[customers()], &[tiers()])),
        ("merge", facts(&[K::Merge], &[customers()], &[tiers()])),
        ("copy from stdin", facts(&[K::CopyIn], &[], &[tiers()])),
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
        ("lock table", facts(&[K::Lock], &[customers()], &[])),
        ("vacuum", facts(&[K::Maintenance], &[], &[])),
        ("discard", facts(&[K::Discard], &[], &[])),
        ("comment only", facts(&[K::Empty], &[], &[])),
    ]
}

fn destructive() -> Vec<(&'static str, StatementFacts)> {
    let mut drop = facts(&[K::Drop], &[], &[]);
    drop.defines.insert("customers".to_owned());
    let unbounded = |kind| {
        let mut f = facts(&[kind], &[customers()], &[tiers()]);
        f.extent = WriteExtent::Everything;
        f
    };
    vec![
        ("drop", drop),
        ("alter", facts(&[K::Alter], &[], &[])),
        ("truncate", facts(&[K::Truncate], &[], &[tiers()])),
        ("update", unbounded(K::Update)),
        ("delete", unbounded(K::Delete)),
        ("explain delete", {
            let mut f = facts(&[K::Explain, K::Delete], &[], &[tiers()]);
            f.extent = WriteExtent::Everything;
            f
        }),
    ]
}

fn closed() -> Vec<(&'static str, StatementFacts)> {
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

fn developer_service_admin() -> [writ_model::Actor; 4] {
    [
        dana(),
        actor("service:billing", &[]),
        actor("user:ada", &["admins"]),
        actor("user:bo", &["dba", "auditors"]),
    ]
}

#[test]
fn harmless_statements_pass_for_people_services_and_agents() {
    let p = pack();
    let mut everyone = developer_service_admin().to_vec();
    everyone.push(danas_agent());
    for who in &everyone {
        for env in ["prod", "staging"] {
            for (name, f) in harmless() {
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
    let p = pack();
    for who in &developer_service_admin() {
        for (name, f) in destructive() {
            let decision = decide(&p, who, "prod", &f);
            let Verdict::Hold(terms) = &decision.verdict else { panic!("{name}: {decision:?}") };
            assert_eq!(terms.approvers, vec!["dba".parse().expect("a group")], "{name}");
            assert_eq!((terms.quorum, terms.expires), (1, DurationMs::from_seconds(300)));
            assert!(terms.reason.contains("wait for a DBA"), "{name}");
            assert!(decision.strict, "{name}: held statements are strict (E6)");
            assert!(rules(&decision).iter().any(|r| r.starts_with("pack.hold-")), "{name}");
        }
    }
}

#[test]
fn destruction_in_prod_is_refused_for_agents() {
    let p = pack();
    for admin_behind in
        [danas_agent(), agent(&["admins", "dba"], &[("user:ada", &["admins", "dba"])])]
    {
        for (name, f) in destructive() {
            let decision = decide(&p, &admin_behind, "prod", &f);
            assert_eq!(decision.verdict.as_str(), "deny", "{name}");
            assert!(reason(&decision).starts_with("agents may not"), "{name}");
            assert!(next_step(&decision).contains("the person you act for"), "{name}");
            assert!(rules(&decision).iter().any(|r| r.starts_with("pack.agents-no-")), "{name}");
        }
    }
}

#[test]
fn destruction_elsewhere_passes() {
    let p = pack();
    for (name, f) in destructive() {
        assert_eq!(verdict(&p, &dana(), "staging", &f), "allow", "{name}");
        assert_eq!(verdict(&p, &danas_agent(), "staging", &f), "allow", "{name}");
    }
}

#[test]
fn administration_and_opaque_statements_are_refused_everywhere_for_everyone() {
    let p = pack();
    let mut everyone = developer_service_admin().to_vec();
    everyone.push(agent(&["admins"], &[("user:ada", &["admins"])]));
    for who in &everyone {
        for env in ["prod", "staging"] {
            for (name, f) in closed() {
                let decision = decide(&p, who, env, &f);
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
fn refusals_say_what_is_not_known() {
    let p = pack();
    let mut f = facts(&[K::Select], &[], &[]);
    f.opaque.insert(OpaqueReason::UntrustedFunction("public.leak".to_owned()));
    let decision = decide(&p, &dana(), "staging", &f);
    assert_eq!(reason(&decision), "function public.leak is not known to be harmless");
    assert_eq!(rules(&decision), ["closed.opaque"]);
    let decision = decide(&p, &dana(), "staging", &facts(&[K::Grant], &[], &[]));
    assert_eq!(reason(&decision), "no policy permits grant through the gateway");
    assert_eq!(rules(&decision), ["closed.administer"]);
}

#[test]
fn one_bad_statement_among_many_refuses_them_all() {
    let p = pack();
    let all = facts(&[K::Select, K::Drop, K::Grant], &[customers()], &[]);
    assert_eq!(verdict(&p, &dana(), "prod", &all), "deny");
    let held = facts(&[K::Select, K::Drop], &[customers()], &[]);
    assert_eq!(verdict(&p, &dana(), "prod", &held), "hold");
}

#[test]
fn who_may_connect() {
    let p = pack();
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
    assert_eq!(rules(&refused), ["closed.connect"]);
    // Whoever cannot connect cannot decide either, should a session outlive its rights.
    let select = facts(&[K::Select], &[], &[]);
    assert_eq!(verdict(&p, &actor("user:ann", &["auditors"]), "prod", &select), "deny");
}

#[test]
fn only_admins_see_tagged_columns() {
    let p = pack();
    assert_eq!(masked(&p, &dana()).len(), 3);
    assert_eq!(masked(&p, &actor("service:billing", &[])).len(), 3);
    assert_eq!(masked(&p, &actor("user:bo", &["dba"])).len(), 3);
    assert!(masked(&p, &actor("user:ada", &["admins"])).is_empty());
    // The whole chain: neither an admin's agent nor an agent made admin for somebody else.
    assert_eq!(masked(&p, &agent(&[], &[("user:ada", &["admins"])])).len(), 3);
    assert_eq!(masked(&p, &agent(&["admins"], &[("user:dana", &["developers"])])).len(), 3);
    assert!(masked(&p, &agent(&["admins"], &[("user:ada", &["admins"])])).is_empty());
}

#[test]
fn a_write_that_asks_about_masked_values_waits_for_people_and_is_refused_to_others() {
    let p = pack();
    let mut probe = facts(&[K::Insert], &[], &[customers()]);
    probe.opaque.insert(OpaqueReason::Oracle("public.customers.customers_email_key".into()));
    assert_eq!(verdict(&p, &dana(), "staging", &probe), "hold");
    assert_eq!(verdict(&p, &danas_agent(), "staging", &probe), "deny");
    // Together with anything else that is not known it stays closed.
    probe.opaque.insert(OpaqueReason::UntrustedFunction("public.f".into()));
    assert_eq!(verdict(&p, &dana(), "staging", &probe), "deny");
}

#[test]
fn code_that_others_would_run_is_looked_at() {
    let p = pack();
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
fn by_condition() -> StatementFacts {
    let mut f = facts(&[K::Update], &[customers()], &[tiers()]);
    f.extent = WriteExtent::Filtered;
    f
}

#[test]
fn what_no_key_bounds_a_count_does() {
    let p = pack();
    let limit = |who: &writ_model::Actor, env: &str, f: &StatementFacts| {
        let decision = decide(&p, who, env, f);
        assert_eq!(decision.verdict, Verdict::Allow, "everyday work");
        decision.limits.rows_affected_max
    };
    assert_eq!(limit(&dana(), "prod", &by_condition()), Some(1_000));
    assert_eq!(limit(&danas_agent(), "prod", &by_condition()), Some(100));
    assert_eq!(limit(&actor("service:billing", &[]), "prod", &by_condition()), None);
    // Control: elsewhere, and where a key names the rows, nothing is counted.
    assert_eq!(limit(&dana(), "staging", &by_condition()), None);
    let by_key = facts(&[K::Update], &[customers()], &[tiers()]);
    assert_eq!(limit(&danas_agent(), "prod", &by_key), None);
}

#[test]
fn what_was_too_much_waits_for_a_dba_when_it_comes_again() {
    let p = pack();
    let again = |who: &writ_model::Actor, f: &StatementFacts| {
        let database = database("prod");
        let subject = writ_policy::PolicySubject {
            actor: who,
            database: &database,
            is_protected: database.environment.as_str().starts_with("prod"),
            epoch: Epoch(7),
        };
        let request = writ_policy::RequestContext { rows_undone: Some(4_001), ..request() };
        p.decide(&subject, &request, f, &sensitive())
    };
    let held = again(&dana(), &by_condition());
    assert!(matches!(held.verdict, Verdict::Hold(_)));
    assert_eq!(held.limits.rows_affected_max, None, "what is approved runs to its end");
    // An agent has no way to more: its person has.
    let agent = again(&danas_agent(), &by_condition());
    assert_eq!((&agent.verdict, agent.limits.rows_affected_max), (&Verdict::Allow, Some(100)));
}

#[test]
fn what_cannot_be_counted_waits_or_is_refused_unless_a_key_bounds_it() {
    let p = pack();
    let mut inside_with = by_condition();
    inside_with.uncounted_changes = true;
    let mut with_commit = by_condition();
    with_commit.kinds.insert(K::Transaction);
    with_commit.statements = 3;
    for f in [inside_with, with_commit] {
        assert_eq!(verdict(&p, &dana(), "prod", &f), "hold");
        assert_eq!(verdict(&p, &danas_agent(), "prod", &f), "deny");
        assert_eq!(verdict(&p, &actor("service:billing", &[]), "prod", &f), "allow");
        assert_eq!(verdict(&p, &dana(), "staging", &f), "allow");
        let by_key = StatementFacts { extent: WriteExtent::Bounded, ..f };
        assert_eq!(verdict(&p, &dana(), "prod", &by_key), "allow", "control");
        assert_eq!(verdict(&p, &danas_agent(), "prod", &by_key), "allow", "control");
    }
}
