//! Sets the options for linking this package's tests and examples.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // They contain both RocksDB and the SQL parser, as `writ` does. See `cli/build.rs`.
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux") {
        println!("cargo::rustc-link-arg=-Wl,--allow-multiple-definition");
    }
}
