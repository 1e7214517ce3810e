//! Generates the bindings to libpg_query's parse tree, the code that converts each C node to the
//! `pg_query` crate's type, and the code that encodes that type as protobuf.
//!
//! The input is the field lists that libpg_query uses for its own output.

#[path = "build/fields.rs"]
mod fields;
#[path = "build/generate.rs"]
mod generate;

use std::path::{Path, PathBuf};
use std::{env, fs};

/// The headers that declare every node, and the results of the functions that this crate calls.
const HEADERS: &[&str] = &[
    "postgres.h",
    "nodes/parsenodes.h",
    "nodes/primnodes.h",
    "nodes/value.h",
    "pg_query.h",
    "pg_query_internal.h",
];

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed=build");
    println!("cargo:rerun-if-changed=../../Cargo.lock");
    let library = library_source_dir();
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    generate_bindings(&library, &out);
    let nodes = fields::read_schema(&library);
    fs::write(out.join("convert.rs"), generate::generate_converters(&nodes))
        .expect("OUT_DIR can be written");
    fs::write(out.join("encode.rs"), generate::generate_encoders(&nodes))
        .expect("OUT_DIR can be written");
}

/// Returns the directory of libpg_query's sources. The `pg_query` crate bundles them but does not
/// export their path.
fn library_source_dir() -> PathBuf {
    let target = env::var("TARGET").expect("cargo sets TARGET");
    let run = |options: &[&str]| {
        cargo_metadata::MetadataCommand::new()
            .other_options(options.iter().map(|o| (*o).to_owned()).collect::<Vec<_>>())
            .exec()
    };
    // On a fresh machine, the dependencies of tests and other platforms are not downloaded yet.
    let metadata = run(&["--offline", "--locked", "--filter-platform", &target])
        .or_else(|_| run(&["--locked", "--filter-platform", &target]))
        .expect("cargo metadata names the parser crate");
    let package = metadata
        .packages
        .iter()
        .find(|p| p.name.as_str() == "pg_query")
        .expect("pg_query is a dependency");
    let manifest = Path::new(package.manifest_path.as_str());
    manifest.parent().expect("a manifest lies in a folder").join("libpg_query")
}

fn generate_bindings(library: &Path, out: &Path) {
    let mut includes = vec!["", "src", "src/postgres/include"];
    let target = env::var("TARGET").expect("cargo sets TARGET");
    if target.contains("windows") {
        includes.push("src/postgres/include/port/win32");
    }
    if target.contains("msvc") {
        includes.push("src/postgres/include/port/win32_msvc");
    }
    let include_flags =
        includes.iter().map(|directory| format!("-I{}", library.join(directory).display()));

    let text: String = HEADERS.iter().map(|header| format!("#include \"{header}\"\n")).collect();
    let bindings = bindgen::Builder::default()
        .header_contents("tree.h", &text)
        .clang_args(include_flags)
        .allowlist_file(
            r".*[/\\]nodes[/\\](parsenodes|primnodes|value|nodes|pg_list|lockoptions)\.h",
        )
        .allowlist_type("PgQuery(Error|InternalParsetreeAndError|Protobuf|DeparseResult)")
        .allowlist_var("PG_VERSION_NUM")
        .allowlist_type("MemoryContext")
        .opaque_type("MemoryContextData")
        .ignore_functions()
        .layout_tests(false)
        .generate_comments(false)
        .prepend_enum_name(false)
        .generate()
        .expect("the parser's headers can be read; is libclang installed?");

    bindings.write_to_file(out.join("bindings.rs")).expect("OUT_DIR can be written");
}
