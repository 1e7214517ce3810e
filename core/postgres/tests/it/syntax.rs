//! Tests of function calls that cannot be judged by their name alone.

use writ_model::StatementKind as Kind;
use writ_model::catalog::{Catalog, Function, Volatility};
use writ_postgres::{NameContext, analyze};

use crate::shop::{analysis, catalog};

/// Returns the reasons why `text` is opaque.
fn opaque_reasons(text: &str) -> Vec<String> {
    analysis(text).facts().opaque.iter().map(|reason| reason.detail().to_owned()).collect()
}

#[test]
fn per_row_advisory_locks_are_opaque_without_a_small_limit() {
    for text in [
        "SELECT count(pg_advisory_lock(g)) FROM generate_series(1, 200000) g",
        "SELECT pg_try_advisory_xact_lock(id) FROM orders",
        "SELECT 1 FROM orders WHERE pg_advisory_lock(id) IS NOT NULL ORDER BY id LIMIT 1",
        "SELECT count(*) FROM orders WHERE pg_try_advisory_lock(id) LIMIT 1",
        "SELECT id FROM orders WHERE pg_try_advisory_lock(id) LIMIT 100000",
        // A limit counts for one run of its query.
        "SELECT (SELECT pg_try_advisory_lock(id) LIMIT 1) FROM orders",
        "SELECT 1 FROM orders o, LATERAL (SELECT pg_try_advisory_lock(o.id) LIMIT 1) l",
        "SELECT (SELECT 1 FROM (SELECT o.id AS x) s WHERE pg_try_advisory_lock(x) LIMIT 1) FROM orders o",
        "SELECT (SELECT (SELECT pg_try_advisory_lock(x) LIMIT 1) FROM (SELECT id AS x) s LIMIT 1) FROM orders",
    ] {
        assert!(opaque_reasons(text).iter().any(|why| why.contains("for each row")), "{text}");
    }
    for text in [
        "SELECT pg_advisory_lock(1), pg_advisory_xact_lock(2, 3)",
        "SELECT id FROM orders WHERE pg_try_advisory_lock(id) LIMIT 1",
        "SELECT pg_advisory_unlock(id) FROM orders",
        "SELECT * FROM orders WHERE id IN (WITH r AS MATERIALIZED (SELECT id FROM orders LIMIT 9) \
         SELECT r.id FROM r WHERE pg_try_advisory_lock(r.id) LIMIT 1) ORDER BY id",
        "SELECT txid_current(), pg_advisory_xact_lock(1) FROM orders FOR UPDATE",
        // As queues do that work off a job at a time.
        "SELECT j.id, pg_try_advisory_lock(j.id) FROM (SELECT id FROM orders ORDER BY id LIMIT 1) j",
    ] {
        assert_eq!(opaque_reasons(text), Vec::<String>::new(), "{text}");
    }
}

/// An older server parses `json_value(…)` as a function call, and a user may have defined that
/// function.
#[test]
fn newer_json_syntax_is_opaque_if_a_user_function_has_its_name() {
    let made = |name: &str| Function {
        oid: 40_000,
        schema: "public".into(),
        name: name.into(),
        language: "plperl".into(),
        volatility: Volatility::Volatile,
        security_definer: false,
    };
    for (name, text) in [
        ("json_value", "SELECT json_value('{}', '$.a')"),
        ("json_scalar", "SELECT json_scalar(1)"),
        ("json_array", "SELECT json_array(1, 2)"),
        ("json_serialize", "SELECT json_serialize('{}')"),
    ] {
        let shop = catalog();
        let functions = shop.functions().iter().cloned().chain([made(name)]).collect();
        let with = Catalog::new(150_000, shop.relations().to_vec(), functions);
        let is_opaque = |catalog: &Catalog| {
            !analyze(text, catalog, &NameContext::default()).facts().opaque.is_empty()
        };
        assert!(is_opaque(&with) && !is_opaque(&shop), "{text}");
    }
}

#[test]
fn two_phase_commit_is_opaque_and_refresh_with_no_data_is_a_truncate() {
    for text in ["PREPARE TRANSACTION 'a'", "COMMIT PREPARED 'a'", "ROLLBACK PREPARED 'a'"] {
        assert_eq!(opaque_reasons(text).len(), 1, "{text}");
    }
    let empties = |text: &str| analysis(text).facts().kinds.contains(&Kind::Truncate);
    assert!(empties("REFRESH MATERIALIZED VIEW stored WITH NO DATA"));
    assert!(!empties("REFRESH MATERIALIZED VIEW stored"));
    let facts = analysis("SET enable_indexonlyscan = on");
    assert!(facts.facts().kinds.contains(&Kind::Server));
}
