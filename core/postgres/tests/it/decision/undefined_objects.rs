//! Tests of detecting undefined functions.

use writ_model::catalog::Volatility;
use writ_model::{Catalog, Function};
use writ_postgres::decision::is_function_missing;

#[test]
fn a_function_is_reported_missing_only_if_the_catalog_lists_all_functions() {
    let function = |name: &str| Function {
        oid: 2_147,
        schema: "pg_catalog".into(),
        name: name.into(),
        language: "internal".into(),
        volatility: Volatility::Immutable,
        security_definer: false,
    };
    let whole = Catalog::new(150_000, vec![], vec![function("count"), function("lo_creat")]);
    for (name, missing) in [
        ("nowhere", true),
        ("app.nowhere", true),
        ("pg_catalog.lo_creat", false),
        ("triggers of public.orders", false),
    ] {
        assert_eq!(is_function_missing(&whole, name), missing, "{name}");
    }
    assert!(!is_function_missing(&Catalog::new(150_000, vec![], vec![]), "nowhere"));
}
