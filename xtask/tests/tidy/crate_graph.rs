//! Checks which crates depend on which.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::{root, sources};

/// The workspace crates that each crate may import, except in tests.
const MAY_IMPORT: &[(&str, &[&str])] = &[
    ("writ-model", &[]),
    ("writ-postgres-tree", &[]),
    ("writ-postgres", &["writ-model", "writ-postgres-tree", "writ-policy", "writ-decision"]),
    ("writ-policy", &["writ-model"]),
    ("writ-mysql", &["writ-model", "writ-policy", "writ-decision"]),
    ("writ-decision", &["writ-model", "writ-policy"]),
    ("writ-engines", &["writ-model", "writ-decision", "writ-postgres", "writ-mysql"]),
    ("writ-audit", &["writ-model"]),
    ("writ-evidence", &["writ-model", "writ-audit"]),
    ("writ-classify", &["writ-model"]),
    ("writ-proto", &["writ-model"]),
    ("writ-node", &["writ-model", "writ-proto"]),
    ("writ-control-core", &["writ-model", "writ-policy"]),
    ("writ-enforcement", &["writ-model", "writ-policy", "writ-decision", "writ-audit"]),
    (
        "writ-edge-postgres",
        &[
            "writ-enforcement",
            "writ-model",
            "writ-postgres",
            "writ-policy",
            "writ-decision",
            "writ-audit",
        ],
    ),
    (
        "writ-edge-mysql",
        &[
            "writ-enforcement",
            "writ-model",
            "writ-mysql",
            "writ-policy",
            "writ-decision",
            "writ-audit",
        ],
    ),
    (
        "writ-control-plane",
        &[
            "writ-model",
            "writ-decision",
            "writ-engines",
            "writ-policy",
            "writ-audit",
            "writ-proto",
            "writ-node",
            "writ-control-core",
            "writ-lake-client",
        ],
    ),
    (
        "writ-edge-proxy",
        &[
            "writ-model",
            "writ-postgres",
            "writ-policy",
            "writ-decision",
            "writ-audit",
            "writ-classify",
            "writ-proto",
            "writ-node",
            "writ-enforcement",
            "writ-mysql",
            "writ-edge-postgres",
            "writ-edge-mysql",
            "writ-edge-mcp",
        ],
    ),
    ("writ-edge-mcp", &["writ-model", "writ-node"]),
    (
        "writ-lake-client",
        &["writ-model", "writ-policy", "writ-decision", "writ-audit", "writ-evidence", "writ-node"],
    ),
    (
        "writ-console",
        &[
            "writ-model",
            "writ-policy",
            "writ-engines",
            "writ-audit",
            "writ-evidence",
            "writ-proto",
            "writ-node",
            "writ-lake-client",
        ],
    ),
    ("writ-lake-store", &["writ-model", "writ-audit", "writ-proto", "writ-node"]),
    ("writ-lake-pg-dialect", &["writ-model"]),
    (
        "writ-lake-query",
        &[
            "writ-model",
            "writ-audit",
            "writ-proto",
            "writ-node",
            "writ-lake-store",
            "writ-lake-pg-dialect",
        ],
    ),
    (
        "writ-lake-pg-server",
        &[
            "writ-model",
            "writ-audit",
            "writ-node",
            "writ-lake-store",
            "writ-lake-pg-dialect",
            "writ-lake-query",
        ],
    ),
    (
        "writ-audit-lake",
        &[
            "writ-model",
            "writ-policy",
            "writ-audit",
            "writ-proto",
            "writ-node",
            "writ-lake-store",
            "writ-lake-pg-dialect",
            "writ-lake-query",
            "writ-lake-pg-server",
        ],
    ),
    (
        "writ",
        &[
            "writ-edge-mysql",
            "writ-model",
            "writ-policy",
            "writ-decision",
            "writ-engines",
            "writ-audit",
            "writ-evidence",
            "writ-proto",
            "writ-node",
            "writ-control-plane",
            "writ-console",
            "writ-lake-client",
            "writ-edge-mcp",
            "writ-edge-proxy",
            "writ-audit-lake",
            "writ-lake-store",
            "writ-lake-query",
            "writ-lake-pg-server",
        ],
    ),
    ("writ-testkit", &["writ-model"]),
    (
        "writ-edge-testkit",
        &[
            "writ-model",
            "writ-postgres",
            "writ-policy",
            "writ-audit",
            "writ-enforcement",
            "writ-edge-postgres",
            "writ-testkit",
        ],
    ),
    ("xtask", &[]),
    ("writ-loadtest", &["writ-model", "writ-proto", "writ-node"]),
];

/// Dependencies that no source file names. The first enables a feature of an indirect dependency,
/// and generated code uses the second.
const USED_INDIRECTLY: &[&str] = &["prost_of_pg_query", "tonic-prost"];

/// Crates without I/O. They may not depend on anything in `IMPURE`, even indirectly.
const PURE: &[&str] = &[
    "writ-model",
    "writ-postgres-tree",
    "writ-postgres",
    "writ-policy",
    "writ-decision",
    "writ-engines",
    "writ-audit",
    "writ-evidence",
    "writ-classify",
    "writ-control-core",
    "writ-enforcement",
    "writ-edge-postgres",
    "writ-mysql",
    "writ-edge-mysql",
];
const IMPURE: &[&str] =
    &["tokio", "tonic", "hyper", "openraft", "rocksdb", "object_store", "reqwest"];

/// Returns the output of `cargo metadata`. The `cargo_metadata` crate would enable a feature of
/// serde_json, so that most of the workspace would be built a second time for tests.
fn metadata() -> Value {
    let run = |options: &[&str]| {
        let done = Command::new(env!("CARGO"))
            .args([
                "metadata",
                "--format-version",
                "1",
                "--locked",
                "--filter-platform",
                "host-tuple",
            ])
            .args(options)
            .current_dir(root())
            .output()
            .expect("cargo runs");
        done.status.success().then(|| serde_json::from_slice(&done.stdout).expect("JSON"))
    };
    // A fresh machine has downloaded nothing yet.
    run(&["--offline"]).or_else(|| run(&[])).expect("cargo metadata")
}

fn json_array<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value[key].as_array().map_or(&[], Vec::as_slice)
}

fn json_str<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().expect("a text")
}

/// The packages of this workspace.
fn workspace_packages(metadata: &Value) -> Vec<&Value> {
    let members = json_array(metadata, "workspace_members");
    json_array(metadata, "packages").iter().filter(|p| members.contains(&p["id"])).collect()
}

#[test]
fn crates_depend_only_on_allowed_workspace_crates() {
    let metadata = metadata();
    let allowed: BTreeMap<&str, BTreeSet<&str>> =
        MAY_IMPORT.iter().map(|(name, list)| (*name, list.iter().copied().collect())).collect();
    let packages = workspace_packages(&metadata);
    assert!(packages.len() > 10, "{}", packages.len());
    for package in packages {
        let importer = json_str(package, "name");
        let may = allowed
            .get(importer)
            .unwrap_or_else(|| panic!("{importer} is new: say in this test what it may import"));
        for dependency in json_array(package, "dependencies") {
            let name = json_str(dependency, "name");
            let ours = allowed.contains_key(name);
            let for_tests = dependency["kind"] == "dev";
            assert!(!ours || for_tests || may.contains(name), "{importer} must not import {name}");
        }
    }
}

/// The feature `fips` replaces only AWS-LC. Tests may use other libraries, as independent references.
#[test]
fn only_aws_lc_provides_cryptography() {
    const OTHER_LIBRARIES: &[&str] =
        &["sha1", "sha1_smol", "sha2", "md-5", "hmac", "rand", "getrandom", "ring", "openssl"];
    // These uses protect nothing. docs/reference/fips.md lists them.
    let expected = [("writ", "rand"), ("writ-evidence", "sha1_smol")];

    let metadata = metadata();
    let mut found = BTreeSet::new();
    for package in workspace_packages(&metadata) {
        for dependency in json_array(package, "dependencies") {
            let name = json_str(dependency, "name");
            if dependency["kind"].is_null() && OTHER_LIBRARIES.contains(&name) {
                found.insert((json_str(package, "name"), name));
            }
        }
    }
    assert_eq!(found, expected.into());
}

/// Returns true if `text` uses the crate `name` in a path or an import.
fn uses_crate(text: &str, name: &str) -> bool {
    text.match_indices(name).any(|(at, _)| {
        let before = &text[..at];
        let after = &text[at + name.len()..];
        let is_first = !before.ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':');
        is_first
            && (after.starts_with("::")
                || before.ends_with("use ") && after.starts_with([' ', ';']))
    })
}

#[test]
fn every_dependency_is_used() {
    let metadata = metadata();
    let sources = sources();
    let mut unused = Vec::new();
    let mut declared = BTreeSet::new();
    for package in workspace_packages(&metadata) {
        let manifest =
            json_str(package, "manifest_path").strip_prefix(json_str(&metadata, "workspace_root"));
        let directory =
            manifest.expect("a member").trim_start_matches('/').replace("Cargo.toml", "");
        for dependency in json_array(package, "dependencies") {
            let name = dependency["rename"].as_str().unwrap_or(json_str(dependency, "name"));
            let places: &[&str] = match dependency["kind"].as_str() {
                None => &["src/"],
                Some("build") => &["build"],
                Some(_) => &["src/", "tests/", "examples/"],
            };
            let is_used = sources.iter().any(|(file, source)| {
                let file = file.strip_prefix(&directory).unwrap_or_default();
                places.iter().any(|it| file.starts_with(it))
                    && uses_crate(source, &name.replace('-', "_"))
            });
            if !is_used && !USED_INDIRECTLY.contains(&name) {
                unused.push(format!("{directory}Cargo.toml: {name}"));
            }
            declared.insert(name.to_owned());
        }
    }
    let manifest = fs::read_to_string(root().join("Cargo.toml")).expect("the manifest");
    let shared = manifest.lines().skip_while(|line| *line != "[workspace.dependencies]").skip(1);
    let shared = shared.take_while(|line| !line.starts_with('[')).filter(|it| !it.starts_with('#'));
    let names = shared.filter_map(|line| Some(line.split_once(" = ")?.0));
    unused.extend(
        names.filter(|name| !declared.contains(*name)).map(|it| format!("Cargo.toml: {it}")),
    );
    assert!(unused.is_empty(), "remove these, or move them to dev-dependencies: {unused:#?}");
    assert!(uses_crate("use a::b;", "a") && !uses_crate("use ba::a::b; // a", "a"), "control");
}

/// Returns the names of the direct and indirect run-time dependencies of `package`.
fn dependencies<'a>(metadata: &'a Value, package: &str) -> BTreeSet<&'a str> {
    let names: BTreeMap<&str, &str> = json_array(metadata, "packages")
        .iter()
        .map(|p| (json_str(p, "id"), json_str(p, "name")))
        .collect();
    let normal = |dependency: &&Value| {
        json_array(dependency, "dep_kinds").iter().any(|kind| kind["kind"].is_null())
    };
    let edges: BTreeMap<&str, Vec<&str>> = json_array(&metadata["resolve"], "nodes")
        .iter()
        .map(|node| {
            let reached =
                json_array(node, "deps").iter().filter(normal).map(|d| json_str(d, "pkg"));
            (json_str(node, "id"), reached.collect())
        })
        .collect();
    let (start, _) = names.iter().find(|(_, name)| **name == package).expect("a known package");
    let mut seen = BTreeSet::new();
    let mut next = edges[start].clone();
    while let Some(id) = next.pop() {
        if seen.insert(id) {
            next.extend(&edges[id]);
        }
    }
    seen.into_iter().map(|id| names[id]).collect()
}

#[test]
fn pure_crates_have_no_transitive_io_dependencies() {
    let metadata = metadata();
    let impure =
        |package| dependencies(&metadata, package).into_iter().find(|d| IMPURE.contains(d));
    for package in PURE {
        assert_eq!(impure(package), None, "{package} must stay free of I/O");
    }
    assert!(impure("writ-edge-proxy").is_some(), "control");
}

#[test]
fn lake_storage_builds_without_datafusion() {
    let metadata = metadata();
    let uses_datafusion =
        |package| dependencies(&metadata, package).iter().any(|d| d.starts_with("datafusion"));
    assert!(!uses_datafusion("writ-lake-store"));
    assert!(uses_datafusion("writ-lake-query"), "control");
}

#[test]
fn engine_neutral_crates_depend_on_no_analyzer() {
    let metadata = metadata();
    let has_analyzer = |package| {
        let is_analyzer = |name: &&str| {
            name.contains("sql") || name.starts_with("writ-postgres") || *name == "pg_query"
        };
        dependencies(&metadata, package).iter().any(is_analyzer)
    };

    for package in ["writ-decision", "writ-enforcement", "writ-control-core", "writ-proto"] {
        assert!(!has_analyzer(package), "{package} must work for every engine");
    }
    assert!(has_analyzer("writ-edge-postgres") && has_analyzer("writ-edge-mysql"), "control");
}

#[test]
fn analyzers_know_nothing_about_policy() {
    let mut users_of_policy = 0;
    for (file, text) in sources() {
        let of_engine =
            file.strip_prefix("core/postgres/src/").or(file.strip_prefix("core/mysql/src/"));
        let Some(module) = of_engine else { continue };

        let uses_policy =
            ["writ_policy::", "writ_decision::", "crate::decision", "crate::hardening"]
                .iter()
                .any(|it| text.contains(it));
        let may_use_policy = module.starts_with("decision") || module.starts_with("hardening");
        assert!(may_use_policy || !uses_policy, "{file} must get its masks from its caller");
        users_of_policy += usize::from(uses_policy);
    }
    assert!(users_of_policy > 0, "control");
}
