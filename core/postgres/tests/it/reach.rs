//! Tests of the objects that a statement's names can refer to. The set must include everything that
//! an approval depends on, and nothing unrelated.

use writ_model::catalog::Volatility;
use writ_model::implicit_code::{
    FunctionBody, HookEvent, ImplicitCode, RelationConstraint, RelationConstraintKind,
    RelationHook, UserOperator,
};
use writ_model::{Catalog, Column, Function, Relation, RelationKind};
use writ_postgres::{NameContext, analyze, find_dependencies, named_relations};

fn table(oid: u32, schema: &str, name: &str) -> Relation {
    Relation {
        oid,
        schema: schema.to_owned(),
        name: name.to_owned(),
        kind: RelationKind::Table,
        owner: "app".to_owned(),
        columns: vec![Column {
            number: 1,
            name: "id".to_owned(),
            type_name: "integer".to_owned(),
            type_category: 'N',
            not_null: true,
            generated: false,
        }],
        definition: None,
        parents: vec![],
        has_triggers: false,
        row_security: false,
        row_estimate: 1.0,
    }
}

fn view(oid: u32, name: &str, definition: &str) -> Relation {
    let kind = RelationKind::View;
    Relation { kind, definition: Some(definition.to_owned()), ..table(oid, "public", name) }
}

fn function(oid: u32, name: &str, language: &str) -> Function {
    Function {
        oid,
        schema: "public".to_owned(),
        name: name.to_owned(),
        language: language.to_owned(),
        volatility: Volatility::Volatile,
        security_definer: false,
    }
}

fn body(oid: u32, body: Option<&str>) -> FunctionBody {
    FunctionBody { oid, body: body.map(str::to_owned), ..FunctionBody::default() }
}

fn catalog() -> Catalog {
    let relations = vec![
        table(20_000, "public", "junk"),
        table(20_001, "public", "order_items"),
        table(20_002, "agents", "junk"),
        table(20_003, "public", "order items"),
        Relation { parents: vec![20_000], ..table(20_004, "parts", "part_1") },
        table(20_005, "public", "cascaded"),
        view(20_006, "v_junk", " SELECT junk.id FROM public.junk;"),
        view(20_007, "v_far", " SELECT v_junk.id FROM public.v_junk WHERE keep(v_junk.id);"),
        table(20_008, "public", "unrelated"),
    ];
    let functions = vec![
        function(30_000, "keep", "sql"),
        function(30_001, "inner_one", "sql"),
        function(30_002, "on_junk", "plpgsql"),
        function(30_003, "unrelated_function", "sql"),
        function(30_004, "of_operator", "sql"),
        function(30_005, "unseen", "plpgsql"),
    ];
    let trigger = RelationHook {
        relation: 20_000,
        event: HookEvent::Trigger,
        column: 0,
        function: 30_002,
        arguments: vec![],
    };
    let cascade = RelationConstraint {
        relation: 20_005,
        name: "fk".to_owned(),
        kind: RelationConstraintKind::Foreign,
        columns: vec![1],
        referenced: 20_000,
        referenced_columns: vec![1],
        has_action: true,
    };
    let operator =
        UserOperator { schema: "public".to_owned(), name: "@@@".to_owned(), function: 30_004 };
    Catalog::new(150_000, relations, functions).with_implicit_code(ImplicitCode {
        functions: vec![
            body(30_000, Some("SELECT inner_one($1)")),
            body(30_001, Some("SELECT true")),
            FunctionBody { trigger: true, ..body(30_002, Some("begin return old; end")) },
            body(30_003, Some("SELECT 1")),
            body(30_004, Some("SELECT true")),
            body(30_005, None),
        ],
        operators: vec![operator],
        hooks: vec![trigger],
        keys: vec![cascade],
        ..ImplicitCode::default()
    })
}

fn dependency_oids(text: &str) -> Vec<u32> {
    let catalog = catalog();
    let names = NameContext::default();
    let analysis = analyze(text, &catalog, &names);
    let found = find_dependencies(&[text], analysis.facts(), &catalog, &names);
    found.relations.into_keys().chain(found.functions.into_keys()).collect()
}

#[test]
fn dependencies_follow_views_partitions_triggers_and_functions() {
    let table = [20_000, 20_004, 20_005, 30_002];
    assert_eq!(dependency_oids("DELETE FROM junk"), table, "partitions, cascades and triggers");
    assert_eq!(dependency_oids("DELETE FROM V_Junk"), [20_000, 20_004, 20_005, 20_006, 30_002]);
    let far = [20_000, 20_004, 20_005, 20_006, 20_007, 30_000, 30_001, 30_002];
    assert_eq!(
        dependency_oids("TRUNCATE \"v_far\""),
        far,
        "functions within functions within views"
    );
    assert_eq!(dependency_oids("DROP TABLE \"order items\""), [20_003]);
    assert_eq!(dependency_oids("SELECT 1 @@@ 2"), [30_004]);
    assert_eq!(dependency_oids("DO $$ BEGIN EXECUTE 'DELETE FROM unrelated'; END $$"), [20_008]);
}

#[test]
fn dependencies_exclude_unreferenced_objects() {
    // Control: nothing of the others, though all are in the catalog.
    assert_eq!(dependency_oids("DELETE FROM unrelated"), [20_008]);
    assert_eq!(dependency_oids("SELECT 1 - 2"), [0_u32; 0]);
    // Another schema counts only where it is named.
    assert!(!dependency_oids("DELETE FROM junk").contains(&20_002));
    assert!(dependency_oids("DELETE FROM agents.junk").contains(&20_002));
}

#[test]
fn a_function_with_an_unknown_body_depends_on_all_views_and_functions() {
    let found = dependency_oids("SELECT unseen()");
    for oid in [20_006, 20_007, 30_000, 30_003] {
        assert!(found.contains(&oid), "{oid} of {found:?}");
    }
    assert!(!found.contains(&20_008), "a table that nobody names voids nothing");
}

#[test]
fn named_relations_lists_only_directly_named_relations() {
    let catalog = catalog();
    let names = NameContext::default();
    let named = |text: &str| -> Vec<u32> {
        let mut oids: Vec<u32> =
            named_relations(text, &catalog, &names).iter().map(|relation| relation.oid).collect();
        oids.sort_unstable();
        oids
    };
    assert_eq!(named("TRUNCATE junk, V_FAR"), [20_000, 20_007]);
    assert_eq!(named("DROP TABLE \"agents\".junk"), [20_000, 20_002]);
    assert_eq!(named("DROP TABLE \"order items\""), [20_003]);
    assert_eq!(named("VACUUM"), [0_u32; 0]);
}
