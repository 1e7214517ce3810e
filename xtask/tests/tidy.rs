//! Checks the shape of the code base: the crate graph, module docs, type names and size limits.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// The longest file, in lines.
const FILE_LINES_MAX: usize = 600;
/// The longest function, in lines from `fn` to its closing brace.
const FUNCTION_LINES_MAX: usize = 70;
/// Functions over the limit. Do not add to this list.
const LONG_FUNCTIONS: &[&str] =
    &["core/classify/tests/it/tables.rs: the_shop_of_the_tour", "edge-proxy/src/app.rs: start"];

/// The most fields in one struct.
const FIELDS_MAX: usize = 20;
/// Structs over the limit: table rows, configuration files, sets of counters, a model server, and
/// `Analyzer`, which should be split. Do not add to this list.
const WIDE_TYPES: &[&str] = &[
    "audit-lake/store/src/records/row.rs: RecordRow",
    "cli/src/planes/options.rs: EdgeFile",
    "control-plane/core/src/approvals/approval.rs: ApprovalRequest",
    "core/sql/src/analyzer.rs: Analyzer",
    "edge-proxy/src/telemetry/metrics.rs: EdgeMetrics",
    "edge-proxy/testkit/src/fuzzing/session/server.rs: Server",
];

/// The most Rust and Python files in one directory.
const DIRECTORY_FILES_MAX: usize = 25;

/// Types that are already too large: source directory, name, fields and methods. Put new logic in
/// a type of its own, and lower these numbers when you move logic out.
const FROZEN_TYPES: &[(&str, &str, usize, usize)] =
    &[("core/sql/src/", "Analyzer", 48, 295), ("edge-proxy/postgres/src/", "Session", 15, 298)];

/// The workspace crates that each crate may import, except in tests.
const MAY_IMPORT: &[(&str, &[&str])] = &[
    ("writ-model", &[]),
    ("writ-sql-tree", &[]),
    ("writ-sql", &["writ-model", "writ-sql-tree"]),
    ("writ-policy", &["writ-model"]),
    ("writ-decision", &["writ-model", "writ-sql", "writ-policy"]),
    ("writ-audit", &["writ-model"]),
    ("writ-evidence", &["writ-model", "writ-audit"]),
    ("writ-classify", &["writ-model"]),
    ("writ-proto", &["writ-model"]),
    ("writ-node", &["writ-model", "writ-proto"]),
    ("writ-control-core", &["writ-model", "writ-policy"]),
    ("writ-enforcement", &["writ-model", "writ-policy", "writ-audit"]),
    (
        "writ-edge-postgres",
        &[
            "writ-enforcement",
            "writ-model",
            "writ-sql",
            "writ-policy",
            "writ-decision",
            "writ-audit",
        ],
    ),
    (
        "writ-control-plane",
        &[
            "writ-model",
            "writ-policy",
            "writ-audit",
            "writ-proto",
            "writ-node",
            "writ-control-core",
        ],
    ),
    (
        "writ-edge-proxy",
        &[
            "writ-model",
            "writ-sql",
            "writ-policy",
            "writ-audit",
            "writ-classify",
            "writ-proto",
            "writ-node",
            "writ-enforcement",
            "writ-edge-postgres",
            "writ-edge-mcp",
        ],
    ),
    ("writ-edge-mcp", &["writ-model", "writ-node"]),
    ("writ-lake-client", &["writ-model", "writ-audit", "writ-evidence", "writ-node"]),
    (
        "writ-console",
        &[
            "writ-model",
            "writ-sql",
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
            "writ-model",
            "writ-policy",
            "writ-sql",
            "writ-decision",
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
            "writ-sql",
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
    "writ-sql-tree",
    "writ-sql",
    "writ-policy",
    "writ-decision",
    "writ-audit",
    "writ-evidence",
    "writ-classify",
    "writ-control-core",
    "writ-enforcement",
    "writ-edge-postgres",
];
const IMPURE: &[&str] =
    &["tokio", "tonic", "hyper", "openraft", "rocksdb", "object_store", "reqwest"];

fn root() -> PathBuf {
    Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").expect("Cargo runs the test")).join("..")
}

/// Returns the output of `cargo metadata`. The `cargo_metadata` crate would enable a feature of
/// serde_json, so that most of the workspace would be built a second time for tests.
fn metadata() -> Value {
    let run = |options: &[&str]| {
        let done = Command::new(env!("CARGO"))
            .args(["metadata", "--format-version", "1", "--locked"])
            .args(options)
            .current_dir(root())
            .output()
            .expect("cargo runs");
        done.status.success().then(|| serde_json::from_slice(&done.stdout).expect("JSON"))
    };
    // A fresh machine has downloaded nothing for other platforms yet.
    run(&["--offline"]).or_else(|| run(&[])).expect("cargo metadata")
}

fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value[key].as_array().map_or(&[], Vec::as_slice)
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().expect("a text")
}

/// The packages of this workspace.
fn ours(metadata: &Value) -> Vec<&Value> {
    let members = list(metadata, "workspace_members");
    list(metadata, "packages").iter().filter(|p| members.contains(&p["id"])).collect()
}

#[test]
fn crates_import_only_what_they_may() {
    let metadata = metadata();
    let allowed: BTreeMap<&str, BTreeSet<&str>> =
        MAY_IMPORT.iter().map(|(name, list)| (*name, list.iter().copied().collect())).collect();
    let packages = ours(&metadata);
    assert!(packages.len() > 10, "{}", packages.len());
    for package in packages {
        let importer = text(package, "name");
        let may = allowed
            .get(importer)
            .unwrap_or_else(|| panic!("{importer} is new: say in this test what it may import"));
        for dependency in list(package, "dependencies") {
            let name = text(dependency, "name");
            let ours = allowed.contains_key(name);
            let for_tests = dependency["kind"] == "dev";
            assert!(!ours || for_tests || may.contains(name), "{importer} must not import {name}");
        }
    }
}

/// Returns true if `text` uses the crate `name` in a path or an import.
fn uses_crate(text: &str, name: &str) -> bool {
    text.match_indices(name).any(|(at, _)| {
        let (before, after) = (&text[..at], &text[at + name.len()..]);
        let is_first = !before.ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':');
        is_first
            && (after.starts_with("::")
                || before.ends_with("use ") && after.starts_with([' ', ';']))
    })
}

#[test]
fn every_dependency_is_used() {
    let (metadata, sources) = (metadata(), sources());
    let (mut unused, mut declared) = (Vec::new(), BTreeSet::new());
    for package in ours(&metadata) {
        let manifest =
            text(package, "manifest_path").strip_prefix(text(&metadata, "workspace_root"));
        let directory =
            manifest.expect("a member").trim_start_matches('/').replace("Cargo.toml", "");
        for dependency in list(package, "dependencies") {
            let name = dependency["rename"].as_str().unwrap_or(text(dependency, "name"));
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
    let names: BTreeMap<&str, &str> =
        list(metadata, "packages").iter().map(|p| (text(p, "id"), text(p, "name"))).collect();
    let normal = |dependency: &&Value| {
        list(dependency, "dep_kinds").iter().any(|kind| kind["kind"].is_null())
    };
    let edges: BTreeMap<&str, Vec<&str>> = list(&metadata["resolve"], "nodes")
        .iter()
        .map(|node| {
            let reached = list(node, "deps").iter().filter(normal).map(|d| text(d, "pkg"));
            (text(node, "id"), reached.collect())
        })
        .collect();
    let (start, _) = names.iter().find(|(_, name)| **name == package).expect("a known package");
    let (mut seen, mut next) = (BTreeSet::new(), edges[start].clone());
    while let Some(id) = next.pop() {
        if seen.insert(id) {
            next.extend(&edges[id]);
        }
    }
    seen.into_iter().map(|id| names[id]).collect()
}

#[test]
fn pure_crates_reach_nothing_impure() {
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

/// Returns the files below `directory`, relative to the repository root. Skips hidden directories
/// and build output.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(directory)).expect("a directory").flatten() {
        let name = entry.file_name();
        if !entry.path().is_dir() {
            found.push(directory.join(name));
        } else if name != "target" && !name.to_string_lossy().starts_with('.') {
            found.extend(files(&directory.join(name)));
        }
    }
    found
}

/// Returns the path and the text of every Rust file.
fn sources() -> Vec<(String, String)> {
    let read = |path: PathBuf| {
        (path.display().to_string(), fs::read_to_string(root().join(path)).expect("a source file"))
    };
    let is_rust = |path: &PathBuf| path.extension().is_some_and(|e| e == "rs");
    files(Path::new("")).into_iter().filter(is_rust).map(read).collect()
}

#[test]
fn the_client_depends_on_the_operating_system_in_one_module() {
    let client =
        ["cli/src/", "node/src/", "core/", "proto/", "edge-proxy/mcp/", "audit-lake/client/"];
    let others = [
        "node/src/platform/",
        "core/testkit/",
        "cli/src/dev/",
        "cli/src/setup/machine.rs",
        "cli/src/planes/lake.rs",
        "cli/src/planes/sd_notify.rs",
        "cli/src/commands/harden/apply.rs",
    ];
    let is_in = |path: &str, all: &[&str]| all.iter().any(|it| path.starts_with(it));
    for (path, text) in sources()
        .into_iter()
        .filter(|(it, _)| it.contains("/src/") && is_in(it, &client) && !is_in(it, &others))
    {
        // Leave out each top-level item that needs a feature or is a test.
        let items = text.split("\n}\n").filter(|it| {
            !it.contains("\n#[cfg(test)]\nmod")
                && !it.contains("\")]\nfn")
                && !it.contains("\")]\npub(crate) fn")
        });
        let code: String = items.collect();
        let found = ["std::os::", "rustix::", "libc::", "signal::unix", "\"/proc/"]
            .into_iter()
            .find(|it| code.contains(it));
        assert_eq!(found, None, "{path}: move this to writ_node::platform");
    }
}

#[test]
fn directories_are_small() {
    let mut counts: BTreeMap<PathBuf, usize> = BTreeMap::new();
    for path in files(Path::new("")) {
        if path.extension().is_some_and(|e| e == "rs" || e == "py") {
            *counts.entry(path.parent().expect("a directory").to_owned()).or_default() += 1;
        }
    }
    assert!(counts.contains_key(Path::new("core/model/src")), "control");
    counts.retain(|_, count| *count > DIRECTORY_FILES_MAX);
    assert!(counts.is_empty(), "group the files by subject in subdirectories: {counts:?}");
}

#[test]
fn type_names_are_unique_within_a_crate() {
    let mut defined = BTreeMap::new();
    for (file, text) in sources() {
        let Some((package, module)) = file.split_once("/src/") else { continue };
        if module.starts_with("bin/") || file.split('/').any(|it| it.starts_with("test")) {
            continue;
        }
        for name in text.lines().filter_map(type_defined_by) {
            if let Some(other) = defined.insert((package.to_owned(), name.to_owned()), file.clone())
            {
                panic!("{name} is defined in both {other} and {file}; rename one of them");
            }
        }
    }
    assert!(defined.contains_key(&("core/sql".to_owned(), "Analyzer".to_owned())), "control");
}

/// Returns the name of the top-level struct, enum or trait whose definition starts on `line`.
fn type_defined_by(line: &str) -> Option<&str> {
    let mut words = line.split(' ').skip_while(|word| word.starts_with("pub"));
    matches!(words.next()?, "struct" | "enum" | "trait").then_some(())?;
    words.next()?.split(['(', '<', ';', ':']).next()
}

#[test]
fn the_largest_types_do_not_grow() {
    let sources = sources();
    for &(directory, name, fields_max, methods_max) in FROZEN_TYPES {
        let texts = || sources.iter().filter(|(file, _)| file.starts_with(directory));
        let fields = texts().flat_map(|(_, text)| structs(text)).find(|(it, _)| it == name);
        let methods: usize = texts().map(|(_, text)| methods_of(name, text)).sum();
        assert_eq!(
            (fields.expect("the struct").1, methods),
            (fields_max, methods_max),
            "fields and methods of {name}: put new logic in another type, or lower FROZEN_TYPES"
        );
    }
}

/// Counts the functions in the top-level `impl` blocks of the type `name`.
fn methods_of(name: &str, text: &str) -> usize {
    let in_block = |block: &str| {
        let (header, body) = block.split_once('{')?;
        header.split([' ', '<', '>', '\n']).any(|word| word == name).then_some(())?;
        let lines = body.lines().take_while(|line| *line != "}");
        let items = lines.filter_map(|line| line.strip_prefix("    "));
        let is_function = |item: &&str| {
            !item.starts_with([' ', '/']) && item.split(' ').take(5).any(|word| word == "fn")
        };
        Some(items.filter(is_function).count())
    };
    text.split("\nimpl").skip(1).filter_map(in_block).sum()
}

#[test]
fn the_method_counter_counts() {
    let text = "\nimpl<G> A<G> {\n    /// A fn.\n    pub fn a() {}\n    fn b() {\n        fn inner() {}\n    }\n}\n\
                impl AB {\n    fn c() {}\n}\n";
    assert_eq!((methods_of("A", text), methods_of("AB", text)), (2, 1));
}

#[test]
fn every_file_says_what_it_is_for_and_is_short() {
    for (name, text) in sources() {
        assert!(
            text.lines().next().is_some_and(|line| line.starts_with("//!")),
            "{name} has no //! line"
        );
        let lines = text.lines().count();
        assert!(lines <= FILE_LINES_MAX, "{name} has {lines} lines; split it by topic");
    }
}

#[test]
fn functions_are_short() {
    let mut long = BTreeSet::new();
    for (file, text) in sources() {
        for (name, lines) in functions(&text) {
            if lines > FUNCTION_LINES_MAX {
                long.insert(format!("{file}: {name}"));
            }
        }
    }
    let known: BTreeSet<String> = LONG_FUNCTIONS.iter().map(ToString::to_string).collect();
    assert_eq!(long, known, "split new ones; take those that got shorter off the list");
}

/// Returns each function and its length in lines. Relies on the indentation of rustfmt.
fn functions(text: &str) -> Vec<(String, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut found = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let code = line.trim_start();
        let indent = line.len() - code.len();
        let words: Vec<&str> = code.split_whitespace().take(5).collect();
        let Some(at) = words.iter().position(|w| *w == "fn") else { continue };
        let modifiers = |w: &&str| {
            matches!(*w, "pub" | "async" | "const" | "unsafe" | "pub(crate)" | "pub(super)")
        };
        if !words[..at].iter().all(modifiers) {
            continue;
        }
        let name = words.get(at + 1).map_or("", |w| w.split(['(', '<']).next().unwrap_or(""));
        let opens = lines[start..].iter().find(|l| l.ends_with(['{', ';', '}']));
        if !opens.is_some_and(|l| l.ends_with('{')) {
            continue; // a declaration, or all on one line
        }
        let closing = format!("{}}}", " ".repeat(indent));
        if let Some(length) = lines[start..].iter().position(|l| *l == closing) {
            found.push((name.to_owned(), length + 1));
        }
    }
    found
}

#[test]
fn the_function_counter_counts() {
    let text = "    pub(crate) fn a(\n        x: u8,\n    ) {\n        b();\n    }\nfn c() {\n}\n    fn d();\n    fn e() {}\n    }\n";
    assert_eq!(functions(text), [("a".to_owned(), 5), ("c".to_owned(), 2)]);
}

#[test]
fn types_are_small() {
    let mut wide = BTreeSet::new();
    for (file, text) in sources() {
        for (name, fields) in structs(&text) {
            if fields > FIELDS_MAX {
                wide.insert(format!("{file}: {name}"));
            }
        }
    }
    let known: BTreeSet<String> = WIDE_TYPES.iter().map(ToString::to_string).collect();
    assert_eq!(
        wide, known,
        "give parts of new ones a type of their own; take smaller ones off the list"
    );
}

/// Returns each struct and its number of named fields. Relies on the indentation of rustfmt.
fn structs(text: &str) -> Vec<(String, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut found = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let code = line.trim_start();
        let indent = line.len() - code.len();
        let mut words = code.split_whitespace().skip_while(|word| word.starts_with("pub"));
        if words.next() != Some("struct") || !line.ends_with('{') {
            continue;
        }
        let name = words.next().map_or("", |w| w.split(['(', '<']).next().unwrap_or(""));
        let (closing, within) = (format!("{}}}", " ".repeat(indent)), " ".repeat(indent + 4));
        let body = lines[start + 1..].iter().take_while(|line| **line != closing);
        let is_field = |line: &&&str| {
            let inner = line.strip_prefix(&*within).unwrap_or("#");
            !inner.starts_with([' ', '/', '#', '}', '>', ')'])
        };
        found.push((name.to_owned(), body.filter(is_field).count()));
    }
    found
}

#[test]
fn the_field_counter_counts() {
    let text = "pub struct A<T> {\n    /// Doc.\n    pub a: T,\n    #[x]\n    b: Vec<\n        u8,\n    >,\n}\nstruct B(u8);\n";
    assert_eq!(structs(text), [("A".to_owned(), 2)]);
}
