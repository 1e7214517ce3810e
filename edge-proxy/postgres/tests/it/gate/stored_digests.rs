//! Pins the digest of definitions that an approved template stores.
//!
//! A change of its encoding would end every approved template, and edges of different versions would disagree.

use serde_json::{Value, json};
use writ_edge_postgres::policy_gate::definitions_digest;
use writ_model::Catalog;

const SQL: &str = "UPDATE orders SET total = total +++ 1::amount";

/// Returns a catalog with one object of each type, by the names under which catalogs are stored.
fn catalog_json() -> Value {
    let column = json!({"number": 1, "name": "total", "type_name": "amount", "type_category": "N",
        "not_null": true, "generated": false});
    json!({
        "relations": [{"oid": 20_000, "schema": "public", "name": "orders", "kind": "table", "owner": "app",
            "columns": [column], "parents": [], "has_triggers": true, "row_security": false, "row_estimate": 1.0}],
        "functions": [{"oid": 20_001, "schema": "public", "name": "audit", "language": "sql",
            "volatility": "volatile", "security_definer": false}],
        "code": {
            "functions": [{"oid": 20_001, "body": "SELECT 1", "parsed": false, "arguments": [], "settings": [],
                "support": [], "trigger": true, "has_scalar_args": false}],
            "operators": [{"schema": "public", "name": "+++", "function": 20_001}],
            "casts": [{"source": "integer", "target": "amount", "function": 20_001}],
            "domains": [{"name": "amount", "base": "integer", "functions": [20_001], "types": []}],
            "hooks": [{"relation": 20_000, "event": "trigger", "column": 0, "function": 20_001, "arguments": []}],
            "keys": [{"relation": 20_000, "name": "orders_pkey", "kind": "primary", "columns": [1], "referenced": 0,
                "referenced_columns": [], "has_action": false}],
            "dependencies": [],
            "triggers": {},
            "versions": {"functions": {}, "relations": {}, "views": {}, "printed": {}},
        },
    })
}

fn hex_digest(mut json: Value) -> String {
    fn take<T: serde::de::DeserializeOwned>(json: &mut Value, key: &str) -> T {
        serde_json::from_value(json[key].take()).expect("a valid part of a catalog")
    }
    let catalog = Catalog::new(150_000, take(&mut json, "relations"), take(&mut json, "functions"))
        .with_implicit_code(take(&mut json, "code"));
    let digest = definitions_digest(SQL, &["public".to_owned()], &catalog);
    digest.map(|byte| format!("{byte:02x}")).concat()
}

#[test]
fn digest_of_unchanged_definitions_is_the_same_in_every_version() {
    let pinned = "f00548d7a630af5fa9a3b1e1e5f516fc7bb30ac97f28f087c9b6b93ae037f41f";
    assert_eq!(hex_digest(catalog_json()), pinned);
    for part in ["functions", "operators", "casts", "domains", "hooks", "keys"] {
        let mut without = catalog_json();
        without["code"][part] = json!([]);
        assert_ne!(hex_digest(without), pinned, "control: the digest covers {part}");
    }
}
