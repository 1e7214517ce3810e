//! Checks the shape of the code base: the crate graph, module docs, type names and size limits.

mod crate_graph;
mod engines;
mod gate;
mod import_cycles;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The longest file, in lines of code.
const FILE_LINES_MAX: usize = 600;
/// The longest function, in lines of code from `fn` to its closing brace.
const FUNCTION_LINES_MAX: usize = 70;
/// Functions over the limit. Do not add to this list.
const LONG_FUNCTIONS: &[&str] =
    &["core/classify/tests/it/tables.rs: demo_shop_columns_get_the_expected_tags"];

/// The most fields in one struct.
const FIELDS_MAX: usize = 20;
/// Plain data over the limit: table rows, configuration files and sets of counters. Do not add to this list.
const WIDE_TYPES: &[&str] = &[
    "audit-lake/store/src/records/row.rs: RecordRow",
    "cli/src/planes/options.rs: EdgeFile",
    "control-plane/core/src/types/approvals/request.rs: ApprovalRequest",
    "edge-proxy/src/telemetry/metrics.rs: EdgeMetrics",
];

/// The most Rust and Python files in one directory.
const DIRECTORY_FILES_MAX: usize = 25;

/// The most methods of one type. A free function counts if the type is its first parameter, and the methods
/// of a wrapper count for the object that it borrows.
const METHODS_MAX: usize = 80;
/// Objects over the limit, with the numbers of functions that take them in any parameter. Do not add to this list, and do not raise a number.
const LARGE_TYPES: &[(&str, usize)] =
    &[("core/postgres: Analyzer", 113), ("edge-proxy/postgres: Session", 125)];
/// Plain data that many free functions take as their input. Only their own methods count. Do not add to this list.
const PLAIN_INPUTS: &[&str] =
    &["audit-lake/pg-dialect: CallArgs", "cli: ClientSettings", "control-plane/core: ControlState"];

fn root() -> PathBuf {
    Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").expect("Cargo runs the test")).join("..")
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
fn os_specific_client_code_stays_in_the_platform_module() {
    let client =
        ["cli/src/", "node/src/", "core/", "proto/", "edge-proxy/mcp/", "audit-lake/client/"];
    let others = [
        "node/src/platform/",
        "core/testkit/",
        "cli/src/dev/",
        "cli/src/dev_support/",
        "cli/src/engines/mysql/dev/",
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
fn directories_stay_within_the_file_count_limit() {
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
    assert!(defined.contains_key(&("core/postgres".to_owned(), "Analyzer".to_owned())), "control");
}

/// Returns the name of the top-level struct, enum or trait whose definition starts on `line`.
fn type_defined_by(line: &str) -> Option<&str> {
    let mut words = line.split(' ').skip_while(|word| word.starts_with("pub"));
    matches!(words.next()?, "struct" | "enum" | "trait").then_some(())?;
    words.next()?.split(['(', '<', ';', ':']).next()
}

#[test]
fn types_have_few_methods() {
    let sources = sources();
    let in_crates =
        || sources.iter().filter_map(|(file, text)| Some((file.split_once("/src/")?.0, text)));
    let ours: BTreeSet<&str> =
        in_crates().flat_map(|it| it.1.lines()).filter_map(type_defined_by).collect();

    let mut wrapped = BTreeMap::new();
    for (package, text) in in_crates() {
        wrapped.extend(wrappers(text).into_iter().map(|(name, object)| ((package, name), object)));
    }

    let mut counts = BTreeMap::<String, usize>::new();
    for (package, text) in in_crates() {
        for (name, is_free) in receivers(text).into_iter().filter(|it| ours.contains(it.0)) {
            let object = wrapped.get(&(package, name)).unwrap_or(&name);
            let name = format!("{package}: {object}");
            let counts_here = !(is_free && PLAIN_INPUTS.contains(&&*name));
            *counts.entry(name).or_default() += usize::from(counts_here);
        }
    }

    counts.retain(|_, count| *count > METHODS_MAX);
    for (name, count) in &mut counts {
        let (package, object) = name.split_once(": ").expect("a package and a type");
        let texts = in_crates().filter(|it| it.0 == package);
        *count += texts.map(|it| count_later_parameters(it.1, object)).sum::<usize>();
    }

    let known = LARGE_TYPES.iter().map(|(name, count)| (name.to_string(), *count)).collect();
    assert_eq!(
        counts, known,
        "pass functions only the parts that they use; lower the numbers that fell"
    );
}

/// Counts the function bodies that take a reference to `object` in a parameter other than the first.
fn count_later_parameters(text: &str, object: &str) -> usize {
    let takes_object = |signature: &str| {
        let parameters = signature.split(',').skip(1).filter_map(|it| it.split_once(": &"));
        let mut types = parameters.map(|it| it.1.trim_start_matches("mut "));
        types.any(|it| it.split(['<', ')', '\n']).next() == Some(object))
    };

    let signatures = text.split("fn ").skip(1).filter_map(|rest| rest.split_once('{'));
    signatures.filter(|it| !it.0.contains(';') && takes_object(it.0)).count()
}

#[test]
fn a_large_object_is_counted_in_any_parameter() {
    let text = "fn a(s: &mut S<G>) {}\nfn b(&self, s: &mut S<G>) {}\nfn c(n: u8, s: &S);\nfn d(n: u8, s: &Sb) {}";
    assert_eq!(count_later_parameters(text, "S"), 1);
}

/// Returns each struct whose only field is a mutable reference, and the type that it refers to.
fn wrappers(text: &str) -> Vec<(&str, &str)> {
    let lines: Vec<&str> = text.lines().filter(|line| is_code(line)).collect();
    let mut found = Vec::new();
    for window in lines.windows(3) {
        let definition = match window {
            [header, _, _] if header.ends_with(");") => {
                header.rsplit_once("(&'").map(|it| (header, it.1))
            }
            [header, field, "}"] if header.contains("struct ") => {
                field.split_once(": &'").map(|it| (header, it.1))
            }
            _ => None,
        };
        let Some((header, reference)) = definition else { continue };

        let object =
            reference.split_once(" mut ").and_then(|it| it.1.split(['<', ',', ')']).next());
        found.extend(type_defined_by(header).zip(object));
    }
    found
}

#[test]
fn a_wrapper_has_only_one_mutable_reference() {
    let text = "struct A<'a> {\n    /// Doc.\n    s: &'a mut S<G>,\n}\nstruct B<'a>(&'a mut T);\n\
                struct C<'a> {\n    s: &'a mut S,\n    n: u8,\n}\n";
    assert_eq!(wrappers(text), [("A", "S"), ("B", "T")]);
}

/// Returns the type of each method's receiver, and of each free function's first parameter with `true`.
fn receivers(text: &str) -> Vec<(&str, bool)> {
    fn type_name(text: &str) -> &str {
        let text = text.trim_start_matches('&').trim_start_matches("Arc<");
        let mut words = text.split([' ', '<', '>', ',', ')', '\n']);
        let path = words.find(|it| *it != "mut" && !it.starts_with('\'')).unwrap_or_default();
        path.rsplit("::").next().unwrap_or_default()
    }
    let is_function =
        |line: &str| !line.starts_with([' ', '/']) && line.split(' ').take(5).any(|it| it == "fn");
    let mut found = Vec::new();
    let mut owner = None;
    let mut rest = text;
    for line in text.split_inclusive('\n') {
        if let Some(header) = line.strip_prefix("impl") {
            let start = if header.starts_with('<') { "> " } else { " " };
            let target = header.split_once(" for ").or(header.split_once(start));
            owner = if line.ends_with("}\n") { None } else { target.map(|it| type_name(it.1)) };
        } else if line.starts_with('}') {
            owner = None;
        } else if line.strip_prefix("    ").is_some_and(is_function) {
            found.extend(owner.map(|it| (it, false)));
        } else if is_function(line) {
            let parameters =
                rest.split_once("fn ").and_then(|it| it.1.split_once('(')?.1.split(')').next());
            found.extend(
                parameters.and_then(|it| it.split_once(": ")).map(|it| (type_name(it.1), true)),
            );
        }
        rest = &rest[line.len()..];
    }
    found
}

#[test]
fn the_method_counter_includes_free_functions() {
    let text = "impl<G: B> A<G> {\n    /// A fn.\n    pub fn a() {\n        fn inner() {}\n    }\n}\n\
                impl T for B {\n    fn b() {}\n}\nfn c() {}\npub(crate) fn d<G: B>(\n    a: &'a mut A<G>,\n) {}\n";
    assert_eq!(receivers(text), [("A", false), ("B", false), ("A", true)]);
}

#[test]
fn every_file_has_a_module_doc_and_stays_within_the_line_limit() {
    for (name, text) in sources() {
        assert!(
            text.lines().next().is_some_and(|line| line.starts_with("//!")),
            "{name} has no //! line"
        );
        let lines = text.lines().filter(|line| is_code(line)).count();
        assert!(lines <= FILE_LINES_MAX, "{name} has {lines} lines of code; split it by topic");
    }
}

#[test]
fn statements_are_not_packed() {
    let mut packed = Vec::new();
    for (file, text) in sources().into_iter().filter(|it| !it.0.starts_with("xtask/tests/")) {
        packed.extend(packed_lines(&text).into_iter().map(|number| format!("{file}:{number}")));
    }
    assert!(packed.is_empty(), "write one binding for each `let`, and `if`: {packed:?}");
}

/// Returns the numbers of the lines that start to bind or assign several values at once, or have a filter that ignores
/// its argument.
fn packed_lines(text: &str) -> Vec<usize> {
    let mut found = Vec::new();
    let mut rest = text;
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        let packs_values = line.match_indices('(').any(|(at, _)| {
            let before = line[..at].trim();
            let starts_statement =
                matches!(before, "" | "let") || before.ends_with("=>") || before.ends_with('|');
            starts_statement && assigns_several_values(&rest[at..])
        });
        // A filter may count how often a call succeeds.
        let hides_condition = line.contains(".filter(|_|") && !line.contains(".count()");

        if packs_values || hides_condition {
            found.push(number);
        }
        rest = &rest[line.len()..];
    }
    found
}

/// Returns true if `code` starts with `(a, b) = (x, y)` or `(a, b) = Default::default()`, and no `else` follows.
fn assigns_several_values(code: &str) -> bool {
    let Some(rest) = skip_parentheses(code) else { return false };
    let after_type = rest.strip_prefix(": ").and_then(skip_parentheses).unwrap_or(rest);
    let Some(value) = after_type.strip_prefix(" =").map(str::trim_start) else { return false };

    value.starts_with("Default::default()")
        || skip_parentheses(value)
            .is_some_and(|it| it.trim_start().starts_with([';', ',', ')', '}']))
}

/// Returns the text after the parentheses with which `code` starts.
fn skip_parentheses(code: &str) -> Option<&str> {
    let inner = code.strip_prefix('(')?;
    let mut depth = 0_usize;
    for (at, character) in inner.char_indices() {
        match character {
            '(' => depth += 1,
            ')' if depth == 0 => return Some(&inner[at + 1..]),
            ')' => depth -= 1,
            _ => {}
        }
    }
    None
}

#[test]
fn packed_lines_finds_statements_on_several_lines_and_in_expressions() {
    for text in [
        "let (a, b) = (1, 2);",
        "let (a, b) = (\n    f(1),\n    2,\n);",
        "let (a, b): (u8, u8) =\n    Default::default();",
        "(s.a, s.b) =\n    (1, 2)\n}",
        "A => (s.a, s.b) = Default::default(),",
        "f(|it| (it.a, it.b) = (1, 2));",
        "a.filter(|_| b)",
    ] {
        assert_eq!(packed_lines(text), [1], "{text}");
    }

    for text in [
        "let (a, b) = f(1, 2);",
        "let (a, b) = (x + y).split();",
        "let (Some(a), Some(b)) = (x, y)\nelse { return };",
        "(a, b) => (b, a),",
    ] {
        assert!(packed_lines(text).is_empty(), "{text}");
    }
}

#[test]
fn functions_are_short() {
    let mut long = BTreeSet::new();
    for (file, text) in sources() {
        for (name, lines) in function_lengths(&text) {
            if lines > FUNCTION_LINES_MAX {
                long.insert(format!("{file}: {name}"));
            }
        }
    }
    let known: BTreeSet<String> = LONG_FUNCTIONS.iter().map(ToString::to_string).collect();
    assert_eq!(long, known, "split new ones; take those that got shorter off the list");
}

/// Returns false for blank lines and comments, which no limit counts.
fn is_code(line: &str) -> bool {
    let line = line.trim_start();
    !line.is_empty() && !line.starts_with("//")
}

/// Returns each function and its length in lines of code. Relies on the indentation of rustfmt.
fn function_lengths(text: &str) -> Vec<(String, usize)> {
    let lines: Vec<&str> = text.lines().filter(|line| is_code(line)).collect();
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
fn function_lengths_measures_multiline_functions() {
    let text = "    pub(crate) fn a(\n        x: u8,\n    ) {\n\n        // A comment.\n        b();\n    }\nfn c() {\n}\n    fn d();\n    fn e() {}\n    }\n";
    assert_eq!(function_lengths(text), [("a".to_owned(), 5), ("c".to_owned(), 2)]);
}

#[test]
fn structs_stay_within_the_field_count_limit() {
    let mut wide = BTreeSet::new();
    for (file, text) in sources() {
        for (name, fields) in struct_field_counts(&text) {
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
fn struct_field_counts(text: &str) -> Vec<(String, usize)> {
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
        let closing = format!("{}}}", " ".repeat(indent));
        let within = " ".repeat(indent + 4);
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
fn struct_field_counts_includes_only_named_fields() {
    let text = "pub struct A<T> {\n    /// Doc.\n    pub a: T,\n    #[x]\n    b: Vec<\n        u8,\n    >,\n}\nstruct B(u8);\n";
    assert_eq!(struct_field_counts(text), [("A".to_owned(), 2)]);
}
