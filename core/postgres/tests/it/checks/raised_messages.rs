//! Tests which code counts as having seen a masked value when it raises a message (E3).

use writ_model::catalog::Volatility;
use writ_model::implicit_code::{FunctionBody, HookEvent, ImplicitCode, RelationHook};
use writ_model::{Catalog, Function};
use writ_postgres::may_raise_masked_value;

use crate::shop::{analysis, catalog, masks};

const CUSTOMERS: u32 = 20_000;
const ORDERS: u32 = 20_001;
const RAISES: u32 = 40_000;
const CONTEXT: &str = "PL/pgSQL function raises() line 1 at RAISE";

/// Returns the shop with the function `raises`, which has this body and is a trigger on `table`.
fn shop_with_trigger(table: u32, body: &str) -> Catalog {
    let definitions = [
        (RAISES, "raises", body),
        (40_001, "ssn_of", "BEGIN RETURN (SELECT ssn FROM customers WHERE id = $1); END"),
        (40_002, "total_of", "BEGIN RETURN (SELECT total FROM orders WHERE id = $1); END"),
    ];

    let mut functions = Vec::new();
    let mut code = ImplicitCode::default();
    for (oid, name, text) in definitions {
        functions.push(Function {
            oid,
            schema: "public".to_owned(),
            name: name.to_owned(),
            language: "plpgsql".to_owned(),
            volatility: Volatility::Volatile,
            security_definer: false,
        });
        code.functions.push(FunctionBody {
            oid,
            body: Some(text.to_owned()),
            ..FunctionBody::default()
        });
    }
    code.hooks.push(RelationHook {
        relation: table,
        event: HookEvent::Trigger,
        column: 0,
        function: RAISES,
        arguments: Vec::new(),
    });

    Catalog::new(150_000, catalog().relations().to_vec(), functions).with_implicit_code(code)
}

fn is_hidden(table: u32, body: &str) -> bool {
    may_raise_masked_value(CONTEXT, None, &shop_with_trigger(table, body), &masks())
}

#[test]
fn code_that_reaches_no_masked_column_may_raise_its_own_text() {
    for body in [
        "RAISE 'customers may not order %', NEW.total",
        "RAISE '%', total_of(1) -- not from customers",
        "RAISE '%', (SELECT max(id) FROM ids)",
    ] {
        assert!(!is_hidden(ORDERS, body), "{body}");
    }
}

#[test]
fn the_text_of_code_that_can_reach_a_masked_column_is_hidden() {
    assert!(is_hidden(CUSTOMERS, "RAISE '%', NEW"));

    for body in [
        "RAISE '%', (SELECT ssn FROM public.CUSTOMERS)",
        "RAISE '%', (SELECT secret FROM top_people)",
        "RAISE '%', (SELECT token FROM events)",
        r#"RAISE '%', (SELECT t FROM "Odd ""Table" t)"#,
        r#"RAISE '%', (SELECT ssn FROM U&"\0063ustomers")"#,
        "RAISE '%', ssn_of(1)",
        "RAISE '%', query_to_xml(NEW.note, true, true, '')",
        "EXECUTE NEW.note INTO found; RAISE '%', found",
        "EXCEPTION WHEN others THEN RAISE 'failed: %', SQLERRM",
    ] {
        assert!(is_hidden(ORDERS, body), "{body}");
    }
}

#[test]
fn the_callers_of_a_function_and_the_statement_count_too() {
    let shop = shop_with_trigger(ORDERS, "RAISE '%', $1");
    let masks = masks();

    for context in [
        format!("{CONTEXT}\nPL/pgSQL function public.ssn_of(integer) line 1 at RETURN"),
        format!("{CONTEXT}\nPL/pgSQL function inline_code_block line 1 at PERFORM"),
        format!("{CONTEXT}\nSQL statement \"UPDATE ONLY \"public\".\"customers\" SET id = $1\""),
        "PL/pgSQL function unknown() line 1 at RAISE".to_owned(),
        String::new(),
    ] {
        assert!(may_raise_masked_value(&context, None, &shop, &masks), "{context}");
    }

    for (text, expected) in [
        ("UPDATE customers SET name = 'x' WHERE id = 1", true),
        ("INSERT INTO orders (id) SELECT id FROM customers", false),
    ] {
        let statement = analysis(text);
        let found = may_raise_masked_value(CONTEXT, Some(statement.facts()), &shop, &masks);
        assert_eq!(found, expected, "{text}");
    }
}
