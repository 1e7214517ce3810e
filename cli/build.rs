//! Sets the options for linking `writ`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // RocksDB's LZ4 and the SQL parser each bundle xxHash under the same symbols, and only the parser's
    // copy has XXH3. Without this option, the link succeeds only if that copy happens to come first.
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux") {
        println!("cargo::rustc-link-arg=-Wl,--allow-multiple-definition");
        // The tests start a debug build thousands of times, and relocating it takes most of each start.
        if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
            println!("cargo::rustc-link-arg-bins=-no-pie");
        }
    }
    // The main thread gets 1 MiB by default, and it parses SQL and policies.
    if std::env::var("CARGO_CFG_TARGET_ENV").is_ok_and(|it| it == "msvc") {
        println!("cargo::rustc-link-arg=/STACK:16777216");
    }
}
