//! Tests of the exact SQL that rewrites produce.

use expect_test::{Expect, expect};
use writ_postgres::NameContext;

use crate::shop::outcome;

#[allow(clippy::needless_pass_by_value)]
fn check(text: &str, want: Expect) {
    want.assert_eq(&outcome(text, &NameContext::default()));
}

#[test]
fn a_masked_table_is_replaced_by_a_masking_subquery() {
    check(
        "SELECT ssn FROM customers c WHERE id = 1",
        expect![
            "SELECT ssn FROM (SELECT id, '***-*'::varchar(5) AS ssn FROM public.customers) c WHERE id = 1"
        ],
    );
    check(
        "SELECT c.d FROM public.customers c(a, b, c, d)",
        expect![
            "SELECT c.d FROM (SELECT id, name, '***@***.***'::varchar(40) AS email, '***-*'::varchar(5) AS ssn, born, balance FROM public.customers) c(a, b, c, d)"
        ],
    );
}

#[test]
fn copy_of_a_masked_table_becomes_copy_of_a_masking_query() {
    check(
        "COPY public.customers (id, ssn) TO stdout",
        expect![
            "COPY (SELECT id, ssn FROM (SELECT id, name, '***@***.***'::varchar(40) AS email, '***-*'::varchar(5) AS ssn, born, balance FROM ONLY public.customers) customers) TO STDOUT"
        ],
    );
}

#[test]
fn nested_views_are_inlined_down_to_the_masked_table() {
    check(
        "SELECT * FROM top_people",
        expect![
            "SELECT * FROM (SELECT people.secret FROM (SELECT customers.id, customers.ssn AS secret FROM (SELECT id, name, '***@***.***'::varchar(40) AS email, '***-*'::varchar(5) AS ssn, born, balance FROM public.customers) customers) people) top_people"
        ],
    );
}

#[test]
fn a_mask_on_a_partition_applies_to_reads_of_its_parent() {
    check(
        "SELECT token, at FROM ONLY events_old",
        expect![
            "SELECT token, at FROM (SELECT '***'::pg_catalog.text AS token, at FROM ONLY public.events_old) events_old"
        ],
    );
    check(
        "SELECT token FROM events",
        expect![
            "SELECT token FROM (SELECT '***'::pg_catalog.text AS token FROM public.events) events"
        ],
    );
    check("SELECT token FROM ONLY events", expect!["unchanged"]);
}

#[test]
fn returning_star_is_expanded_and_masked() {
    check(
        "DELETE FROM \"Odd \"\"Table\" x WHERE id = 1 RETURNING *, id + 1",
        expect![[
            r#"DELETE FROM public."Odd ""Table" x WHERE id = 1 RETURNING x.id AS id, '***'::pg_catalog.text AS "Sec ret", id + 1"#
        ]],
    );
}

#[test]
fn the_rewrite_preserves_quoted_identifiers() {
    check(
        "SELECT \"Sec ret\" FROM \"Odd \"\"Table\"",
        expect![[
            r#"SELECT "Sec ret" FROM (SELECT '***'::pg_catalog.text AS "Sec ret" FROM public."Odd ""Table") "Odd ""Table""#
        ]],
    );
}

#[test]
fn sql_that_reads_no_masked_column_is_rewritten_only_as_a_precaution() {
    for text in [
        "SELECT id, name FROM customers",
        "SELECT count(*) FROM customers",
        "SELECT id FROM customers FOR UPDATE",
        "UPDATE customers SET ssn = '1' WHERE id = 1 RETURNING id",
        "INSERT INTO customers (id, ssn) VALUES (1, '2') ON CONFLICT (id) DO NOTHING",
        "DELETE FROM customers WHERE id = 1",
        "SELECT * FROM app.customers",
        "SELECT id FROM ids",
        "COPY customers (id, name) TO STDOUT",
        "COPY customers FROM STDIN",
        "LOCK TABLE public.customers IN ACCESS SHARE MODE",
        "WITH customers AS (SELECT 1 AS ssn) SELECT ssn FROM customers",
        "WITH a AS (SELECT 1 AS ssn), customers AS (SELECT ssn FROM a) SELECT * FROM customers",
        "ANALYZE customers",
        "TRUNCATE customers",
        "CREATE INDEX ON customers (ssn)",
        "ALTER TABLE customers ADD COLUMN x int",
        "EXPLAIN DELETE FROM customers",
        "SELECT usename, 'SELECT ssn FROM customers' FROM pg_user",
    ] {
        // A reference to a masked table is replaced all the same, as a precaution.
        let found = crate::shop::analysis(text).rewrite_with_findings(
            &crate::shop::catalog(),
            &NameContext::default(),
            &crate::shop::masks(),
        );
        let found = found.expect(text);
        assert!(
            found.rewrite == writ_postgres::Rewrite::Unchanged || found.is_precaution,
            "{text}"
        );
    }
    let unnamed = outcome("SELECT id, name FROM customers", &NameContext::default());
    assert_eq!(unnamed, "SELECT id, name FROM (SELECT id, name FROM public.customers) customers");
    let unused = outcome("SELECT a FROM customers c (a)", &NameContext::default());
    assert!(unused.contains("'***-*'::varchar(5) AS ssn"), "{unused}");
}

#[test]
fn index_whose_error_could_quote_a_masked_value_cannot_be_approved() {
    let can_be_approved = |expression: &str| {
        let text = format!("CREATE INDEX ON customers (({expression}))");
        outcome(&text, &NameContext::default()).starts_with("refused replacement")
    };
    for safe in ["lower(ssn)", "ssn::text", "to_tsvector('simple', ssn)"] {
        assert!(can_be_approved(safe), "control: {safe}");
    }
    for quoting in
        ["date_trunc(ssn, born)", "date_trunc('day', born, ssn)", "length('', ssn)", "ssn::text[]"]
    {
        assert!(!can_be_approved(quoting), "{quoting}");
    }
}

#[test]
fn subquery_has_a_column_only_if_the_query_can_refer_to_it() {
    let selects_email = |text: &str| {
        let sent = outcome(text, &NameContext::default());
        assert!(sent.contains("FROM public.customers)"), "{text}: {sent}");
        sent.contains(" AS email")
    };
    for text in [
        "SELECT c.id, ssn FROM customers c",
        "SELECT count(*) FROM customers",
        "SELECT o.*, c.name FROM orders o JOIN customers c USING (id)",
    ] {
        assert!(!selects_email(text), "{text}");
    }
    for text in [
        "TABLE customers",
        "SELECT public.customers.* FROM customers",
        "SELECT c FROM customers c",
        "SELECT c.id, count(o.*) FROM customers c, orders o GROUP BY c.id",
        "SELECT (customers).id FROM customers",
        "SELECT a FROM customers c (a)",
        "SELECT 1 FROM customers NATURAL JOIN orders",
        "SELECT j FROM (customers CROSS JOIN orders) j",
        "SELECT 1 FROM customers a JOIN customers b USING (email)",
        "SELECT DISTINCT ON (email) id FROM customers",
        "SELECT count(*) OVER w FROM customers WINDOW w AS (ORDER BY U&\"\\0065mail\")",
        "SELECT (VALUES (EMAIL)) FROM customers",
        "WITH c AS (SELECT id FROM customers ORDER BY email) SELECT id FROM c",
        "WITH d AS (DELETE FROM orders WHERE id IN (SELECT id FROM customers)) SELECT 1",
    ] {
        assert!(selects_email(text), "{text}");
    }
}
