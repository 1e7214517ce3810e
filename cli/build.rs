//! Sets the options for linking `writ`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_linux = std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux");
    let is_debug = std::env::var("PROFILE").is_ok_and(|profile| profile == "debug");

    // The tests start a debug build thousands of times, and relocating it takes most of each start.
    if is_linux && is_debug {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }

    if is_linux && let Some(directory) = prebuilt_rocksdb_directory() {
        println!("cargo::rustc-link-arg=-Wl,-rpath,{directory}");
        if !is_debug {
            println!(
                "cargo::warning=this binary loads RocksDB from {directory}; \
                 to run it on another machine, build it with ROCKSDB_COMPILE=1"
            );
        }
    }

    // The main thread gets 1 MiB by default, and it parses SQL and policies.
    if std::env::var("CARGO_CFG_TARGET_ENV").is_ok_and(|it| it == "msvc") {
        println!("cargo::rustc-link-arg=/STACK:16777216");
    }
}

/// Returns the directory of the shared RocksDB library, if `writ` links one. See `deploy/install-rocksdb`.
fn prebuilt_rocksdb_directory() -> Option<String> {
    println!("cargo::rerun-if-env-changed=ROCKSDB_COMPILE");
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");

    let has_control_plane = std::env::var_os("CARGO_FEATURE_CONTROL_PLANE").is_some();
    let is_compiled = std::env::var("ROCKSDB_COMPILE").is_ok_and(|value| value == "1");
    if !has_control_plane || is_compiled {
        return None;
    }
    std::env::var("ROCKSDB_LIB_DIR").ok()
}
