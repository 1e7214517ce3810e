//! Gives the second analysis the SQL that a faulty rewrite could produce (E11).

use writ_model::ColumnMasks;
use writ_model::mask::ColumnMask;
use writ_postgres::{CheckedRewrite, NameContext, Rewrite, RewriteFault};

use crate::shop::{analysis, catalog, masks};

fn check(text: &str, sent: &str, masks: &ColumnMasks) -> Result<CheckedRewrite, RewriteFault> {
    analysis(text).check_rewrite(sent, &catalog(), &NameContext::default(), masks)
}

fn is_mismatch(text: &str, sent: &str, masks: &ColumnMasks) -> bool {
    matches!(check(text, sent, masks), Err(RewriteFault::Mismatch(_)))
}

#[test]
fn sql_that_was_not_rewritten_fails_wherever_it_reads_a_masked_column() {
    for text in [
        "SELECT ssn FROM customers",
        "SELECT * FROM customers",
        "SELECT c FROM customers c",
        "SELECT d FROM customers c (a, b, c, d)",
        "SELECT id FROM customers WHERE ssn = '1'",
        "SELECT id FROM customers ORDER BY ssn",
        "SELECT 1 FROM customers a JOIN app.customers b USING (ssn)",
        "SELECT (SELECT c.ssn) FROM customers c",
        "SELECT secret FROM top_people",
        "SELECT token FROM events",
        "COPY customers TO STDOUT",
        "DELETE FROM customers WHERE ssn IS NULL",
        "DELETE FROM customers WHERE id = 1 RETURNING *",
        "UPDATE customers SET name = ssn WHERE id = 1",
        "UPDATE customers SET ssn = CASE WHEN id = 1 THEN ssn ELSE 'x' END",
        "CREATE TEMP TABLE t AS SELECT ssn FROM customers",
    ] {
        assert!(is_mismatch(text, text, &masks()), "{text}");
        assert!(check(text, text, &ColumnMasks::default()).is_ok(), "control: {text}");
    }
}

#[test]
fn a_masked_column_may_be_the_target_of_an_assignment() {
    for text in [
        "UPDATE customers SET ssn = '1' WHERE id = 1",
        "INSERT INTO customers (id, ssn) VALUES (1, '2')",
    ] {
        assert_eq!(
            check(text, text, &masks()),
            Ok(CheckedRewrite { reads_real_values: false }),
            "{text}"
        );
    }
}

#[test]
fn the_same_relations_must_be_named() {
    let text = "DELETE FROM orders WHERE id = 1";
    for sent in [
        "DELETE FROM public.plain WHERE id = 1",
        "DELETE FROM public.orders USING public.plain",
        "SELECT 1",
    ] {
        assert!(is_mismatch(text, sent, &masks()), "{sent}");
    }
    assert!(check(text, "DELETE FROM public.orders WHERE id = 1", &masks()).is_ok());
}

#[test]
fn a_computed_mask_may_read_its_column_only_in_its_exact_form() {
    let mut partial = ColumnMasks::default();
    let mask = ColumnMask {
        kind: "partial(1,1)".parse().expect("a kind"),
        tag: "pii.name".parse().expect("a tag"),
    };
    partial.insert("public", "customers", "name", mask);

    let text = "SELECT name FROM customers";
    let Ok(Rewrite::Text(sent)) =
        analysis(text).rewrite(&catalog(), &NameContext::default(), &partial)
    else {
        panic!("no rewrite")
    };
    assert_eq!(check(text, &sent, &partial), Ok(CheckedRewrite { reads_real_values: true }));

    for faulty in [sent.replace(", 1)", ", 9)"), sent.replace(" AS name", " || name AS name")] {
        assert_ne!(faulty, sent);
        assert!(is_mismatch(text, &faulty, &partial), "{faulty}");
    }
}
