//! Tests that an approval's basis covers only the definitions and permissions relevant to the
//! statement (C4, E5).

use writ_edge_postgres::PostgresDecision;
use writ_edge_postgres::gate::LocalCatalogResult;
use writ_edge_testkit::gates::*;
use writ_model::implicit_code::{DefinitionVersions, FunctionBody, ImplicitCode};
use writ_model::{BasisDigest, Function};

const TEXT: &str = "DELETE FROM v_old WHERE expired(id)";

fn relations() -> Vec<Relation> {
    let view = Relation {
        kind: RelationKind::View,
        definition: Some(" SELECT orders.id FROM public.orders WHERE false;".into()),
        ..table(20_002, "v_old", &[("id", "integer", 'N')])
    };
    vec![
        table(20_000, "customers", &[("id", "integer", 'N')]),
        table(20_001, "orders", &[("id", "integer", 'N'), ("note", "text", 'S')]),
        view,
    ]
}

/// Returns the basis of `TEXT` for `who`, after applying `change` to the catalog and configuration.
fn basis(
    who: &str,
    change: impl FnOnce(&mut Vec<Relation>, &mut ImplicitCode, &mut EdgeConfig),
) -> BasisDigest {
    let (gate, decision) = decide_after(who, change);
    gate.basis(&decision, &[])
}

fn decide_after(
    who: &str,
    change: impl FnOnce(&mut Vec<Relation>, &mut ImplicitCode, &mut EdgeConfig),
) -> (PolicyGate, Arc<PostgresDecision>) {
    let before = state();
    let mut relations = relations();
    let mut config = EdgeConfig::clone(&before.config);
    let mut behind = ImplicitCode {
        functions: vec![FunctionBody { oid: 20_100, ..FunctionBody::default() }],
        versions: DefinitionVersions {
            functions: [(20_100, "700".into())].into(),
            relations: [(20_001, "701".into())].into(),
            ..DefinitionVersions::default()
        },
        ..ImplicitCode::default()
    };
    change(&mut relations, &mut behind, &mut config);
    let function = Function {
        oid: 20_100,
        schema: "public".into(),
        name: "expired".into(),
        language: "c".into(),
        volatility: Volatility::Immutable,
        security_definer: false,
    };
    let catalog = Catalog::new(150_000, relations, vec![function]).with_implicit_code(behind);
    let known = KnownColumns::new(
        config.classifications.values().next().map_or(&[][..], Vec::as_slice),
        &[],
    );
    let state = DatabaseState::new(
        Arc::new(config),
        Arc::clone(&before.policies),
        before.database.clone(),
        Arc::new(catalog),
        known,
    );
    let mut gate = gate_on(Arc::new(state), who, NOW).expect("may connect");
    let decision = gate.decide(TEXT.as_bytes(), NOW);
    (gate, decision)
}

fn classify_id_column(config: &mut EdgeConfig, relation: &str, tag: Option<&str>) {
    let column = classified(relation, "id", tag);
    config.classifications.insert("shop".parse().expect("a name"), vec![column]);
}

#[test]
fn unrelated_changes_leave_the_basis_unchanged() {
    let before = basis("user:dana", |_, _, _| {});
    let same = [
        ("another epoch", basis("user:dana", |_, _, config| config.epoch = Epoch(99))),
        (
            "a new table",
            basis("user:dana", |relations, _, _| {
                relations.push(table(20_009, "scratch", &[("id", "integer", 'N')]));
            }),
        ),
        ("rows", basis("user:dana", |relations, _, _| relations[1].row_estimate = 1e6)),
        (
            "another table's trigger",
            basis("user:dana", |_, behind, _| {
                behind.versions.relations.insert(20_000, "702".into());
            }),
        ),
        (
            "a colleague",
            basis("user:dana", |_, _, config| {
                let new = principal("user:new", &["developers"], None);
                config.principals.insert(new.id.clone(), new);
            }),
        ),
    ];
    for (what, after) in same {
        assert_eq!(after, before, "{what}");
    }
}

#[test]
fn basis_changes_with_referenced_objects_principal_or_policies() {
    let before = basis("user:dana", |_, _, _| {});
    let others = [
        (
            "the view",
            basis("user:dana", |relations, _, _| {
                relations[2].definition =
                    Some(" SELECT customers.id FROM public.customers;".into());
            }),
        ),
        (
            "a column of the table below it",
            basis("user:dana", |relations, _, _| {
                relations[1].columns.pop();
            }),
        ),
        ("the table itself", basis("user:dana", |relations, _, _| relations[1].oid = 20_050)),
        (
            "a partition",
            basis("user:dana", |relations, _, _| {
                let part = table(20_009, "part", &[("id", "integer", 'N')]);
                relations.push(Relation { parents: vec![20_001], ..part });
            }),
        ),
        (
            "a trigger or a default",
            basis("user:dana", |_, behind, _| {
                behind.versions.relations.insert(20_001, "702".into());
            }),
        ),
        (
            "a default that runs nothing",
            basis("user:dana", |_, behind, _| {
                behind.versions.relations.insert(20_001, "|702".into());
            }),
        ),
        (
            "the function",
            basis("user:dana", |_, behind, _| {
                behind.versions.functions.insert(20_100, "702".into());
            }),
        ),
        (
            "what a column holds",
            basis("user:dana", |_, _, config| {
                classify_id_column(config, "orders", Some("pii.name"));
            }),
        ),
        (
            "groups",
            basis("user:dana", |_, _, config| {
                let dana = principal("user:dana", &["developers", "leads"], None);
                config.principals.insert(dana.id.clone(), dana);
            }),
        ),
        (
            "the policies",
            basis("user:dana", |_, _, config| {
                config.policies.push(PolicyFile { name: "a".into(), text: "// none".into() });
            }),
        ),
        ("who asks", basis("agent:copilot", |_, _, _| {})),
    ];
    for (what, after) in others {
        assert_ne!(after, before, "{what}");
    }
}

#[test]
fn lock_statements_cover_the_referenced_relations() {
    let mut gate = gate("user:dana");
    let mut locks = |text: &str| {
        let decision = gate.decide(text.as_bytes(), NOW);
        gate.locking_statements(&decision).expect("names stand for something")
    };
    assert_eq!(
        locks("DELETE FROM orders"),
        [r#"DELETE FROM "public".orders"#],
        "as the server locks it"
    );
    assert_eq!(locks("TRUNCATE orders"), [r#"SELECT FROM "public"."orders""#]);
    assert_eq!(locks("VACUUM"), [""; 0]);
}

#[test]
fn dependency_digests_change_only_with_the_referenced_objects() {
    let digests_after = |change: fn(&mut Vec<Relation>, &mut ImplicitCode, &mut EdgeConfig)| {
        let (gate, decision) = decide_after("user:dana", change);
        gate.dependency_digest(&[&decision])
    };
    let before = digests_after(|_, _, _| {});
    let found_out =
        digests_after(|_, _, config| classify_id_column(config, "orders", Some("pii.email")));
    let beside = digests_after(|relations, _, _| {
        relations.push(table(20_009, "scratch", &[("id", "integer", 'N')]));
    });
    assert_eq!((&found_out, &beside), (&before, &before));
    let others = [
        digests_after(|relations, _, _| {
            relations[2].definition = Some(" SELECT customers.id FROM public.customers;".into());
        }),
        digests_after(|relations, _, _| relations[1].oid = 20_050),
        digests_after(|_, behind, _| {
            behind.versions.functions.insert(20_100, "702".into());
        }),
    ];
    for other in others {
        assert_ne!(other, before);
    }
}

#[test]
fn shared_catalog_digests_omit_relations_that_the_session_replaced() {
    let (mut gate, decision) = decide_after("user:dana", |_, _, _| {});
    let own = |oid| {
        let columns = r#"[[1,"id","integer","N",false,false]]"#;
        format!(
            r#"{{"server_version_num":150018,"functions":[],"created_oids":[],"has_fixed_snapshot":false,
            "relations":[[{oid},"public","orders","r","dana",{columns},null,[],false,false,0]]}}"#
        )
    };
    let shared = gate.dependency_digest(&[&decision]);
    let mut sees = |oid: u32| {
        let json = own(oid);
        let read = LocalCatalogResult { json: json.as_bytes(), transaction_start: NOW };
        gate.set_local_catalog(Some(read)).expect("readable");
        gate.dependency_digest(&[&decision])
    };

    assert_eq!(sees(20_001), shared, "control: it is the one that everybody sees");
    assert_ne!(sees(20_050), shared);
}
