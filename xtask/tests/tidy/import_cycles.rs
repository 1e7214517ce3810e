//! Checks that the directories of a crate have no import cycle, and that `control-plane/core` keeps its layers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The modules that each module imports, as paths from the crate's root.
type ImportGraph = BTreeMap<String, BTreeSet<String>>;

/// The layers of `control-plane/core`. Each may use only those before it.
const CORE_LAYERS: [&str; 8] =
    ["persistent_map", "types", "event", "state", "evolve", "views", "command", "decide"];

/// Reads the code of each module below `directory`, without its comments and tests.
fn read_modules(directory: &Path, prefix: &str, modules: &mut BTreeMap<String, String>) {
    for path in fs::read_dir(directory).expect("a directory").flatten().map(|it| it.path()) {
        let name = format!("{prefix}::{}", path.file_stem().expect("a name").display());
        if name.ends_with("tests") || name.ends_with("::testing") {
            continue;
        }
        if path.is_dir() {
            read_modules(&path, &name, modules);
        } else if path.extension().is_some_and(|it| it == "rs") {
            let text = fs::read_to_string(&path).expect("a source file");
            let lines = text
                .lines()
                .take_while(|it| *it != "mod tests {")
                .filter(|it| !it.trim().starts_with("//"));
            modules.insert(
                name.trim_end_matches("::mod").to_owned(),
                lines.collect::<Vec<_>>().join(" "),
            );
        }
    }
}

/// Returns the paths into its own crate that the module `name` mentions. Each ends with `::`.
fn imported_paths(name: &str, code: &str) -> Vec<String> {
    let parent = name.rsplit_once("::").unwrap_or_default().0;
    let code = code.replace("super::", &format!("{parent}::"));

    let mut paths = Vec::new();
    for rest in code.split("crate::").skip(1) {
        let end = rest.find(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
        let (path, rest) = rest.split_at(end.unwrap_or(rest.len()));
        let list = rest.strip_prefix('{').and_then(|it| it.split('}').next()).unwrap_or_default();
        let items = list.split(',').filter(|it| list.is_empty() || !it.trim().is_empty());
        paths.extend(items.map(|it| format!("crate::{path}{}::", it.trim())));
    }
    paths
}

fn import_graph(modules: &BTreeMap<String, String>) -> ImportGraph {
    let mut graph = ImportGraph::new();
    for (name, code) in modules {
        let imports = graph.entry(name.clone()).or_default();
        for path in imported_paths(name, code) {
            imports
                .extend(modules.keys().rfind(|it| path.starts_with(&format!("{it}::"))).cloned());
        }
    }
    graph
}

/// Returns the modules that are in a cycle, or between two cycles.
fn modules_in_cycles(mut graph: ImportGraph) -> Vec<String> {
    graph.iter_mut().for_each(|(name, imports)| _ = imports.remove(name));
    loop {
        let before = graph.clone();
        graph.retain(|name, imports| {
            imports.iter().any(|it| before.contains_key(it))
                && before.values().any(|it| it.contains(name))
        });
        if graph == before {
            return graph.into_keys().collect();
        }
    }
}

fn group_by_directory(files: &ImportGraph) -> ImportGraph {
    let top = |name: &String| name.split("::").nth(1).unwrap_or_default().to_owned();
    let mut graph = ImportGraph::new();
    files.iter().for_each(|(name, imports)| {
        graph.entry(top(name)).or_default().extend(imports.iter().map(top))
    });
    graph
}

/// Returns the imports between the subdirectories of `parent`. The parent's own files connect them, and are left out.
fn group_by_subdirectory(files: &ImportGraph, parent: &str) -> ImportGraph {
    let subdirectory = |name: &String| {
        let child = name.strip_prefix(parent)?.strip_prefix("::")?.split("::").next()?;
        let prefix = format!("{parent}::{child}::");
        files.keys().any(|it| it.starts_with(&prefix)).then(|| child.to_owned())
    };
    let mut graph = ImportGraph::new();
    for (name, imports) in files {
        if let Some(from) = subdirectory(name) {
            graph.entry(from).or_default().extend(imports.iter().filter_map(subdirectory));
        }
    }
    graph
}

#[test]
fn the_control_plane_has_no_import_cycle() {
    let mut modules = BTreeMap::new();
    read_modules(&crate::root().join("control-plane/src"), "crate", &mut modules);
    let files = import_graph(&modules);
    let directories = group_by_directory(&files);
    let importers = directories.iter().filter(|it| it.1.contains("grpc")).map(|it| it.0);
    assert_eq!(importers.collect::<Vec<_>>(), ["app", "grpc"]);
    assert_eq!((modules_in_cycles(directories), modules_in_cycles(files)), (vec![], vec![]));

    modules.insert("crate::pki::keys".to_owned(), "use crate::{leader, ids};".to_owned());
    assert!(
        modules_in_cycles(group_by_directory(&import_graph(&modules))).contains(&"pki".to_owned()),
        "control"
    );
}

#[test]
fn the_directories_of_the_edge_and_the_analyzer_have_no_import_cycle() {
    for package in [
        "core/postgres",
        "edge-proxy",
        "edge-proxy/enforcement",
        "edge-proxy/mcp",
        "edge-proxy/postgres",
    ] {
        let mut modules = BTreeMap::new();
        read_modules(&crate::root().join(package).join("src"), "crate", &mut modules);
        let files = import_graph(&modules);
        let directories = group_by_directory(&files);
        assert!(directories.values().flatten().count() > 10, "control: {package}");
        assert_eq!(modules_in_cycles(directories), [""; 0], "{package}");
        for parent in files.keys() {
            let subdirectories = group_by_subdirectory(&files, parent);
            assert_eq!(modules_in_cycles(subdirectories), [""; 0], "{package}: {parent}");
        }
    }
}

#[test]
fn only_the_composition_root_of_the_edge_imports_its_engines() {
    let mut modules = BTreeMap::new();
    read_modules(&crate::root().join("edge-proxy/src"), "crate", &mut modules);
    let directories = group_by_directory(&import_graph(&modules));

    let importers = directories.iter().filter(|it| it.1.contains("engines")).map(|it| it.0);
    assert_eq!(importers.collect::<Vec<_>>(), ["app", "engines"]);
}

#[test]
fn a_cycle_between_subdirectories_is_detected() {
    let mut modules = BTreeMap::new();
    read_modules(&crate::root().join("edge-proxy/postgres/src"), "crate", &mut modules);
    let import = "use crate::session::handlers::client;".to_owned();
    modules.insert("crate::session::protocol::planted".to_owned(), import);
    let subdirectories = group_by_subdirectory(&import_graph(&modules), "crate::session");
    assert!(modules_in_cycles(subdirectories).contains(&"protocol".to_owned()));
}

/// Returns the position in `CORE_LAYERS` of the layer that `path` leads into.
fn layer_of(path: &str) -> Option<usize> {
    let top = path.split("::").nth(1)?;
    CORE_LAYERS.iter().position(|it| *it == top)
}

/// Returns the functions of each module that adds methods to `ControlState`, with the module's layer.
fn state_methods(modules: &BTreeMap<String, String>) -> Vec<(&str, Option<usize>)> {
    let mut methods = Vec::new();
    for (name, code) in modules.iter().filter(|it| it.1.contains("impl ControlState {")) {
        let functions = code.split(" fn ").skip(1).filter_map(|it| it.split(['(', '<']).next());
        methods.extend(functions.map(|it| (it, layer_of(name))));
    }
    methods
}

/// Returns what the modules of `control-plane/core` use against the order of the layers.
fn layer_violations(modules: &BTreeMap<String, String>) -> Vec<String> {
    let methods = state_methods(modules);
    let mut violations = Vec::new();
    for (name, code) in modules.iter().filter(|it| it.0 != "crate::lib") {
        let Some(own) = layer_of(name) else {
            violations.push(format!("{name} is in no layer"));
            continue;
        };

        // A re-export at the root would hide an item's layer. The root defines only the built-in groups.
        for path in imported_paths(name, code) {
            let is_group = path.starts_with("crate::GROUP_") || path == "crate::INITIAL_GROUPS::";
            if !is_group && layer_of(&path).is_none_or(|it| it > own) {
                violations.push(format!("{name} imports {}", path.trim_end_matches("::")));
            }
        }

        // A method needs no import.
        for (method, layer) in &methods {
            if *layer > Some(own) && code.contains(&format!(".{method}(")) {
                violations.push(format!("{name} calls {method}"));
            }
        }
    }
    violations
}

fn control_core_modules() -> BTreeMap<String, String> {
    let mut modules = BTreeMap::new();
    read_modules(&crate::root().join("control-plane/core/src"), "crate", &mut modules);
    modules
}

#[test]
fn the_control_core_keeps_its_layers_and_has_no_import_cycle() {
    let modules = control_core_modules();
    assert_eq!(layer_violations(&modules), [""; 0]);

    let files = import_graph(&modules);
    assert!(files["crate::decide::dispatch"].contains("crate::decide::fleet"), "control");
    for parent in files.keys() {
        let subdirectories = group_by_subdirectory(&files, parent);
        assert_eq!(modules_in_cycles(subdirectories), [""; 0], "{parent}");
    }
    assert_eq!(modules_in_cycles(files), [""; 0]);
}

#[test]
fn a_use_of_a_later_layer_is_detected() {
    let mut modules = control_core_modules();
    let code = "use crate::decide::chain; use crate::{Command, GROUP_DBA}; \
                use crate::event::Event; state.apply(envelope);";
    modules.insert("crate::state::planted".to_owned(), code.to_owned());
    modules.insert("crate::stray".to_owned(), String::new());

    let expected = [
        "crate::state::planted imports crate::decide::chain",
        "crate::state::planted imports crate::Command",
        "crate::state::planted calls apply",
        "crate::stray is in no layer",
    ];
    assert_eq!(layer_violations(&modules), expected);
}
