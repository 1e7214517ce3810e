//! Sets the options for linking this package's tests and examples.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    // See `deploy/install-rocksdb`.
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    if let Ok(directory) = std::env::var("ROCKSDB_LIB_DIR") {
        println!("cargo::rustc-link-arg=-Wl,-rpath,{directory}");
    }
}
