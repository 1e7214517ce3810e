//! The sample shop catalog for the table-driven tests.

use writ_model::catalog::Volatility;
use writ_model::mask::ColumnMask;
use writ_model::{Catalog, Column, ColumnMasks, Function, MaskKind, Relation, RelationKind};
use writ_postgres::{Analysis, NameContext, QueryPart, Rewrite, analyze, split_query_string};

fn relation(oid: u32, name: &str, kind: RelationKind, columns: &[(&str, &str)]) -> Relation {
    let (schema, name) = name.split_once('.').expect("a schema");
    let column = |(at, (name, type_name)): (usize, &(&str, &str))| Column {
        number: i16::try_from(at + 1).expect("few columns"),
        name: (*name).to_owned(),
        type_name: (*type_name).to_owned(),
        type_category: 'S',
        not_null: *name == "id",
        generated: false,
    };
    Relation {
        oid,
        schema: schema.to_owned(),
        name: name.to_owned(),
        kind,
        owner: "owner".to_owned(),
        columns: columns.iter().enumerate().map(column).collect(),
        definition: None,
        parents: Vec::new(),
        has_triggers: false,
        row_security: false,
        row_estimate: 1000.0,
    }
}

const CUSTOMERS: &[(&str, &str)] = &[
    ("id", "integer"),
    ("name", "text"),
    ("email", "character varying(40)"),
    ("ssn", "character varying(5)"),
    ("born", "date"),
    ("balance", "numeric(10,2)"),
];
const ORDERS: &[(&str, &str)] =
    &[("id", "integer"), ("customer_id", "integer"), ("total", "numeric"), ("note", "text")];
const EVENTS: &[(&str, &str)] = &[("id", "integer"), ("token", "text"), ("at", "timestamp(3)")];

fn view(oid: u32, name: &str, columns: &[(&str, &str)], definition: &str) -> Relation {
    let definition = Some(definition.to_owned());
    Relation { definition, ..relation(oid, name, RelationKind::View, columns) }
}

/// Returns the shop's catalog, without the server's built-in relations and functions.
pub(crate) fn catalog() -> Catalog {
    use RelationKind::{MaterializedView, PartitionedTable, Table};
    let child =
        Relation { parents: vec![20_010], ..relation(20_011, "public.events_old", Table, EVENTS) };
    let stored = Relation {
        kind: MaterializedView,
        ..view(20_008, "public.stored", &[("ssn", "text")], " SELECT ssn FROM public.customers;")
    };
    let watched =
        Relation { has_triggers: true, ..relation(20_012, "public.watched", Table, ORDERS) };
    let relations = vec![
        relation(20_000, "public.customers", Table, CUSTOMERS),
        relation(20_001, "public.orders", Table, ORDERS),
        relation(20_002, "app.customers", Table, CUSTOMERS),
        relation(20_003, "public.Odd \"Table", Table, &[("id", "integer"), ("Sec ret", "text")]),
        relation(20_004, "public.plain", Table, &[("id", "integer"), ("ssn_x", "text")]),
        view(
            20_005,
            "public.people",
            &[("id", "integer"), ("secret", "character varying(5)")],
            " SELECT customers.id,\n    customers.ssn AS secret\n   FROM public.customers;",
        ),
        view(
            20_006,
            "public.top_people",
            &[("secret", "character varying(5)")],
            " SELECT people.secret FROM public.people;",
        ),
        view(20_007, "public.ids", &[("id", "integer")], " SELECT orders.id FROM orders;"),
        stored,
        relation(20_010, "public.events", PartitionedTable, EVENTS),
        child,
        watched,
        view(20_014, "public.vague", &[("ssn", "text")], " SELECT ssn FROM customers;"),
        view(20_013, "public.risky", &[("x", "text")], " SELECT peek(name) AS x FROM plain2;"),
    ];
    let function = |oid, schema: &str, name: &str| Function {
        oid,
        schema: schema.to_owned(),
        name: name.to_owned(),
        language: "sql".to_owned(),
        volatility: Volatility::Immutable,
        security_definer: false,
    };
    let functions = vec![function(30_000, "public", "peek"), function(30_001, "hidden", "lower")];
    Catalog::new(150_000, relations, functions)
}

/// Returns the masks of the test principal.
pub(crate) fn masks() -> ColumnMasks {
    let mut masks = ColumnMasks::default();
    let mut add = |schema: &str, relation: &str, column: &str, tag: &str| {
        let mask = ColumnMask { kind: MaskKind::Redact, tag: tag.parse().expect("a tag") };
        masks.insert(schema, relation, column, mask);
    };
    add("public", "customers", "ssn", "pii.ssn");
    add("public", "customers", "email", "pii.email");
    add("public", "Odd \"Table", "Sec ret", "secret.key");
    add("public", "events_old", "token", "secret.token");
    add("pg_catalog", "pg_authid", "rolpassword", "secret.password");
    masks
}

/// Analyzes `text` against the shop's catalog.
pub(crate) fn analysis(text: &str) -> Analysis {
    analyze(text, &catalog(), &NameContext::default())
}

/// Analyzes and rewrites `text`, and returns the result as one line. Every rewrite must pass its check (E11).
pub(crate) fn outcome(text: &str, names: &NameContext) -> String {
    let catalog = catalog();
    let masks = masks();
    let analysis = analyze(text, &catalog, names);
    if let Some(reason) = analysis.facts().opaque.first() {
        return format!("opaque {}: {}", reason.as_str(), reason.detail());
    }
    match analysis.rewrite(&catalog, names, &masks) {
        Ok(Rewrite::Unchanged) => "unchanged".to_owned(),
        Ok(Rewrite::Text(sent)) => {
            let checked = analysis.check_rewrite(&sent, &catalog, names, &masks);
            assert!(checked.is_ok(), "{text} became {sent}: {checked:?}");
            deparsed(&sent)
        }
        Err(reason) => format!("refused {}: {}", reason.as_str(), reason.detail()),
    }
}

/// Returns the SQL that the server gets if each statement of `text` is analyzed and rewritten by itself.
pub(crate) fn sent_in_parts(text: &str, catalog: &Catalog, masks: &ColumnMasks) -> String {
    let names = NameContext::default();
    let rewrite = |part: QueryPart| match analyze(&part.text, catalog, &names)
        .rewrite(catalog, &names, masks)
    {
        Ok(Rewrite::Text(sent)) => sent,
        Ok(Rewrite::Unchanged) => part.text,
        Err(reason) => panic!("{text}: {reason:?}"),
    };

    let parts = split_query_string(text).expect("SQL");
    parts.into_iter().map(rewrite).collect::<Vec<_>>().join("; ")
}

/// Returns SQL in the parser's spelling. A rewrite may keep the client's.
pub(crate) fn deparsed(sql: &str) -> String {
    let tree = pg_query::parse(sql, pg_query::ParserOptions::default()).expect("SQL");
    tree.deparse(Default::default()).expect("printed")
}
