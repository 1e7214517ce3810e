//! Compiles the .proto files without protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=writ/v1");

    let files = [
        "config",
        "edge",
        "federation",
        "access",
        "queries",
        "console",
        "agents",
        "admin",
        "monitoring",
        "lake",
        "cluster",
    ]
    .map(|f| format!("writ/v1/{f}.proto"));

    let mut compiler = protox::Compiler::new(["."])?;
    compiler.include_source_info(true).include_imports(true).open_files(files)?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    let descriptors = compiler.file_descriptor_set();

    // Keep secrets out of `Debug` output. `src/passwords.rs` and `src/disclosures.rs` have the redacting implementations.
    let secret = [
        ".writ.v1.PasswordKeys",
        ".writ.v1.MockSalts",
        ".writ.v1.DisclosureIndex",
        ".writ.v1.DisclosureSearchRequest",
    ];
    tonic_prost_build::configure()
        .skip_debug(secret)
        // Signed messages must encode deterministically.
        .btree_map(".")
        // Many nodes receive the same bytes, so share them.
        .bytes(".writ.v1.Chunk.bytes")
        .compile_fds(descriptors)?;
    Ok(())
}
