//! Tests that masked columns stay masked when their relation is renamed (E3).

use writ_edge_postgres::policy_gate::sensitivity::KnownColumns;
use writ_edge_testkit::gates::*;
use writ_model::flow::describe_flows;
use writ_model::{Catalog, Verdict};
use writ_postgres::decision::sensitive_columns;

fn refusal(gate: &mut PolicyGate, text: &str) -> String {
    let decision = gate.decide(text.as_bytes(), NOW);
    match &decision.policy.verdict {
        Verdict::Deny(denial) => denial.reason.clone(),
        other => other.as_str().to_owned(),
    }
}

#[test]
fn a_table_with_masked_columns_may_be_renamed_and_moved() {
    let mut dana = gate("user:dana");
    for text in ["ALTER TABLE customers RENAME TO people", "ALTER TABLE customers SET SCHEMA app"] {
        assert_eq!(refusal(&mut dana, text), "hold", "as other changes of a table: {text}");
    }

    // A later statement would find no masks under the new name, so the session decides it afterwards.
    let both = "ALTER TABLE customers RENAME TO people; SELECT ssn FROM people";
    assert_eq!(dana.decide(both.as_bytes(), NOW).joined_rule_ids(), "separate-statements");
}

#[test]
fn table_rename_that_would_unmask_columns_is_refused() {
    let open = r#"permit (principal, action == Action::"Unmasked", resource in Table::"shop/public/scratch");"#;
    let mut dana = gate_with("user:dana", open);
    let to = |name: &str| format!("ALTER TABLE customers RENAME TO {name}");
    assert!(refusal(&mut dana, &to("scratch")).contains("policy would unmask"));
    assert_eq!(refusal(&mut dana, &to("people")), "hold", "control");
}

/// Returns the sensitive columns in schema `public`, as `relation.column`.
fn tagged_columns(catalog: &Catalog, known: &KnownColumns) -> Vec<String> {
    let all = sensitive_columns(catalog, known, |_| false);
    let own = all.iter().filter(|found| found.column.schema == "public");
    own.map(|found| format!("{}.{}", found.column.relation, found.column.column)).collect()
}

#[test]
fn renamed_table_keeps_its_tags_until_it_is_reclassified() {
    let columns = [("pay", "integer", 'N')];
    let before = Catalog::new(150_000, vec![table(1, "a", &columns)], vec![]);
    let now = Catalog::new(150_000, vec![table(1, "b", &columns)], vec![]);
    let known = KnownColumns::new(&[], &[classified("a", "pay", Some("pii.pay"))]);
    assert_eq!(tagged_columns(&now, &known), [""; 0], "control: nobody knows of `b`");
    assert_eq!(
        tagged_columns(&now, &known.copy_to_renamed(&before, &now).expect("renamed")),
        ["b.pay"]
    );
    let looked = KnownColumns::new(&[], &[classified("b", "pay", None)]);
    assert!(looked.copy_to_renamed(&before, &now).is_none(), "the newer word counts");
}

#[test]
fn tags_follow_a_column_when_names_are_swapped() {
    let of = |customers: &str, orders: &str, ssn: &str, note: &str| {
        let columns = |first: &str, second: &str| {
            [(first.to_owned(), "text", 'S'), (second.to_owned(), "text", 'S')]
        };
        let made = |oid, name: &str, columns: [(String, &str, char); 2]| {
            let columns =
                columns.each_ref().map(|(name, sort, letter)| (name.as_str(), *sort, *letter));
            table(oid, name, &columns)
        };
        let relations =
            vec![made(1, customers, columns(ssn, note)), made(2, orders, columns("ssn", "note"))];
        Catalog::new(150_000, relations, vec![])
    };
    let before = of("customers", "orders", "ssn", "note");
    let known = KnownColumns::new(
        &[],
        &[
            classified("customers", "ssn", Some("pii.national_id")),
            classified("customers", "note", None),
            classified("orders", "ssn", None),
            classified("orders", "note", None),
        ],
    );
    assert!(known.follow_renames(&before, &before).is_none());
    for (now, place) in [
        (of("orders", "customers", "ssn", "note"), "orders.ssn"),
        (of("customers", "orders", "note", "ssn"), "customers.note"),
        (of("others", "orders", "ssn", "note"), "others.ssn"),
    ] {
        let carried = known.follow_renames(&before, &now).expect("names changed");
        assert_eq!(tagged_columns(&now, &carried), [place]);
        assert_ne!(tagged_columns(&now, &known), [place], "control: by names alone");
    }
}

#[test]
fn masked_object_cannot_take_a_recently_used_name() {
    let mut dana = gate("user:dana");
    let taken = "recently referred to another object";
    // `orders` would have to go first, in the same transaction.
    assert!(refusal(&mut dana, "ALTER TABLE customers RENAME TO orders").contains(taken));
    assert!(refusal(&mut dana, "ALTER TABLE customers RENAME ssn TO id").contains(taken));
    assert_eq!(refusal(&mut dana, "ALTER TABLE customers RENAME ssn TO tax_id"), "hold");
    assert_eq!(refusal(&mut dana, "ALTER TABLE orders RENAME status TO state"), "hold", "control");
    // Nor once it has gone: other edges may not have heard of that.
    let before = state();
    let relations = before.catalog.relations().iter().filter(|r| r.name != "orders");
    let now = Catalog::new(150_000, relations.cloned().collect(), vec![]);
    let later = |at: Timestamp| {
        let known = KnownColumns::clone(&before.known_columns);
        let now = DatabaseState::new(
            Arc::clone(&before.config),
            Arc::clone(&before.policies),
            before.database.clone(),
            Arc::new(now.clone()),
            known,
        );
        let state = Arc::new(now.with_cache_from_predecessor(&before, at));
        gate_on(state, "user:dana", NOW).expect("may connect")
    };
    let text = "ALTER TABLE customers RENAME TO orders";
    assert!(refusal(&mut later(Timestamp(NOW.0 - 5_000_000)), text).contains(taken));
    assert_eq!(refusal(&mut later(Timestamp(NOW.0 - 60_000_000)), text), "hold");
}

#[test]
fn schema_rename_that_would_unmask_columns_is_refused() {
    let open =
        r#"permit (principal, action == Action::"Unmasked", resource in Schema::"shop/sandbox");"#;
    let mut dana = gate_with("user:dana", open);
    let to = |name: &str| format!("ALTER SCHEMA public RENAME TO {name}");
    assert!(refusal(&mut dana, &to("sandbox")).contains("policy would unmask"));
    assert_eq!(refusal(&mut dana, &to("other")), "hold", "control");
}

#[test]
fn rename_carries_a_manual_tag_and_cannot_take_a_harmless_name() {
    let before = state();
    let override_of = |relation: &str, tag: Option<&str>| ColumnClassification {
        source: ClassificationSource::Override,
        ..classified(relation, "ssn", tag)
    };
    let to = |overrides: &[ColumnClassification], name: &str| {
        let found = [
            classified("customers", "id", None),
            classified("customers", "ssn", Some("pii.national_id")),
        ];
        let state = DatabaseState::new(
            Arc::clone(&before.config),
            Arc::clone(&before.policies),
            before.database.clone(),
            Arc::clone(&before.catalog),
            KnownColumns::new(overrides, &found),
        );
        let mut dana = gate_on(Arc::new(state), "user:dana", NOW).expect("may connect");
        let text = format!("ALTER TABLE customers RENAME TO {name}");
        let decision = dana.decide(text.as_bytes(), NOW);
        let flows = decision.flows.as_deref().expect("the rename moves `ssn`");
        (refusal(&mut dana, &text), describe_flows(&flows.unpublished))
    };

    let (verdict, _) = to(&[override_of("test_numbers", None)], "test_numbers");
    assert!(verdict.contains("test_numbers.ssn is known as harmless"), "{verdict}");

    let (_, published) = to(&[override_of("customers", Some("pii.tax"))], "people");
    assert!(published.contains("pii.tax) into people.ssn"), "{published}");

    let (verdict, _) = to(&[override_of("test_numbers", None)], "people");
    assert_eq!(verdict, "hold", "control");
}

#[test]
fn refusal_to_reuse_a_freed_name_expires_despite_the_cache() {
    let before = state();
    let relations = before.catalog.relations().iter().filter(|r| r.name != "orders");
    let now = Catalog::new(150_000, relations.cloned().collect(), vec![]);
    let state = DatabaseState::new(
        Arc::clone(&before.config),
        Arc::clone(&before.policies),
        before.database.clone(),
        Arc::new(now),
        KnownColumns::clone(&before.known_columns),
    );
    let state = Arc::new(state.with_cache_from_predecessor(&before, NOW));
    let mut dana = gate_on(state, "user:dana", NOW).expect("may connect");
    let text = b"ALTER TABLE customers RENAME TO orders";
    for _ in 0..3 {
        assert_eq!(dana.decide(text, NOW).policy.verdict.as_str(), "deny");
    }
    let later = Timestamp(NOW.0 + 60_000_000);
    assert_eq!(dana.decide(text, later).policy.verdict.as_str(), "hold");
}
