//! Checks that the gate stays within its budget, and that every test runs in the gate or the rotation.

use std::fs;
use std::path::Path;

use xtask::{costs, suites};

use crate::{files, root, sources};

/// The gate's budget on a 2 GHz core. Do not raise it; move tests to the rotation.
const GATE_CPU_SECONDS_MAX: u64 = 30 * 60;
/// The number of tests that a crate may gain before it must be measured again.
const UNMEASURED_UNIT_TESTS_MAX: usize = 10;

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_default()
}

#[test]
fn the_gate_stays_within_its_budget() {
    let measured = costs::read_table().expect("the costs");
    let mut unmeasured = Vec::new();
    let mut total = 0;
    for (module, tests) in costs::count_gate_tests().expect("the gate") {
        let allowance = if module.ends_with(".py") { 0 } else { UNMEASURED_UNIT_TESTS_MAX };
        match measured.get(&module) {
            Some(cost) if tests <= cost.tests + allowance => total += cost.cpu_seconds,
            _ => unmeasured.push(module),
        }
    }

    assert!(unmeasured.is_empty(), "run `cargo xtask costs {}`", unmeasured.join(" "));
    assert!(total > 0, "control");
    assert!(
        total <= GATE_CPU_SECONDS_MAX,
        "the gate costs {total} of {GATE_CPU_SECONDS_MAX} CPU seconds; move tests to the rotation"
    );
}

#[test]
fn every_test_that_the_gate_lists_exists_and_is_not_slow() {
    for (file, test) in costs::listed_gate_tests().expect("the gate") {
        let source = read(&file);
        let name = test.split('[').next().expect("a name");
        let exists = source.contains(&format!("\ndef {name}("))
            || suites::unit_test_names(&source).contains(&name);

        assert!(exists, "tests/gate.tsv lists {name}, but {file} has no such test");
        assert!(!name.starts_with(suites::SLOW_TEST_PREFIX), "{name} must stay in the gate");
    }
}

#[test]
fn every_end_to_end_test_is_in_a_suite() {
    let known = suites::names().expect("the suites");
    let mut modules: Vec<String> =
        files(Path::new("")).iter().map(|path| path.display().to_string()).collect();
    modules.retain(|path| path.ends_with(".py") && read(path).contains("def test_"));
    assert!(modules.len() > 100, "control");

    for path in modules {
        let suite = suites::of_python_module(&path);
        let is_known = suite.is_some_and(|suite| known.iter().any(|name| name == suite));
        assert!(is_known, "no suite runs {path}; move it to tests/SUITE/test_NAME.py");

        let source = read(&path);
        let skip = [".skip", ".xfail", "importorskip"].into_iter().find(|it| source.contains(it));
        assert_eq!(skip, None, "{path} skips a test; raise tools.MissingTool if a tool is missing");
        assert!(!source.contains("\nclass Test"), "{path} has a test class; use test functions");
    }
}

#[test]
fn every_unit_test_is_compiled_and_none_is_ignored() {
    let workspace = read("Cargo.toml");
    for (path, source) in sources() {
        if suites::unit_test_names(&source).is_empty() {
            continue;
        }
        let is_ignored = source.lines().map(str::trim_start).any(|line| {
            line.starts_with("#[ignore")
                || line.starts_with("#[cfg_attr") && line.contains("ignore")
        });
        assert!(!is_ignored, "{path} ignores a test; begin its name with slow_ instead");

        let inline = path.split_once("/src/");
        let package = inline.or(path.split_once("/tests/")).map_or("", |(package, _)| package);
        let is_member = workspace.contains(&format!("\n    \"{package}\",\n"));
        assert!(is_member, "{path} is not in the src or tests directory of a workspace member");

        let manifest = read(&format!("{package}/Cargo.toml"));
        let mut tables = manifest.split("\n[");
        let is_off = tables.any(|it| it.starts_with("lib]") && it.contains("\ntest = false"));
        assert!(
            !(inline.is_some() && is_off),
            "the tests in {path} never run; move them to {package}/tests"
        );
    }
}

/// Returns true if a `mod` item names the source file `path`, or if Cargo compiles it without one.
fn is_compiled(path: &Path) -> bool {
    let module = if path.ends_with("mod.rs") { path.parent().expect("a directory") } else { path };
    let name = module.file_stem().expect("a name").to_string_lossy();
    let directory = module.parent().expect("a directory");

    let has_manifest = root().join(directory).with_file_name("Cargo.toml").exists();
    let is_test_binary = module == path && directory.ends_with("tests") && has_manifest;
    if is_test_binary || name == "main" || name == "lib" {
        return true;
    }

    let mut parents = ["mod.rs", "lib.rs", "main.rs"].map(|file| directory.join(file)).to_vec();
    parents.push(directory.with_extension("rs"));
    parents.iter().any(|parent| {
        let source = read(&parent.to_string_lossy());
        let mut items = source.lines().filter(|line| !line.trim_start().starts_with("//"));
        items.any(|line| line.ends_with(&format!("mod {name};"))) && is_compiled(parent)
    })
}

#[test]
fn every_file_with_unit_tests_is_a_module_of_its_crate() {
    assert!(!is_compiled(Path::new("xtask/tests/tidy/orphan.rs")), "control");

    for (path, source) in sources() {
        let has_tests = !suites::unit_test_names(&source).is_empty();
        assert!(!has_tests || is_compiled(Path::new(&path)), "no `mod` item names {path}");
    }
}
