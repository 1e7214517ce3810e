//! Benchmarks a large pack: `cargo run --release -p writ-evidence --example large -- 1000000 DIR` exports that many
//! statements to DIR and verifies them.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use writ_evidence::verify::{PackFiles, TrustRoots, verify};
use writ_evidence::{CheckpointRange, PackWriter};

#[allow(dead_code)]
#[path = "../tests/packs/lake.rs"]
mod lake;

use lake::{Lake, VERSION, intent};

/// Number of statements per session.
const AT_ONCE: u64 = 100;

struct Directory(PathBuf);

impl PackFiles for Directory {
    fn names(&self) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        let mut next = vec![self.0.clone()];
        while let Some(directory) = next.pop() {
            for entry in fs::read_dir(directory)? {
                let path = entry?.path();
                if path.is_dir() {
                    next.push(path);
                } else if let Ok(name) = path.strip_prefix(&self.0) {
                    found.push(name.display().to_string());
                }
            }
        }
        Ok(found)
    }
    fn open(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        Ok(Box::new(File::open(self.0.join(name))?))
    }
}

/// Generates the same records on every call, one session at a time.
fn generate_records(count: u64, mut take: impl FnMut(&mut Lake)) -> Lake {
    let mut lake = Lake::starting_on("2026-04-01");
    for session in 0..count / (2 * AT_ONCE) {
        lake.open_session(&format!("session-{session}"), "user:dana", true);
        for at in 0..AT_ONCE {
            lake.run_statement(intent(&format!("statement-{session}-{at}"), "user:dana"), at);
        }
        take(&mut lake);
        lake.records.clear();
    }
    // A pack that ends before its period fails early, which would distort the timing.
    lake.advance_to("2026-07-01T02:00");
    lake
}

/// Returns this process's peak memory use, as reported by Linux.
fn peak_memory() -> String {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmHWM"));
    line.unwrap_or("VmHWM: unknown").split_whitespace().skip(1).collect::<Vec<_>>().join(" ")
}

fn write_pack(directory: &Path, count: u64) -> Result<(), Box<dyn Error>> {
    let mut lake = generate_records(count, |_| {});
    let last = lake.sign_checkpoint();
    let seals = CheckpointRange {
        first: None,
        last,
        key: Some(lake.key.public_key().into()),
        cosigned: None,
    };

    let setup = lake::export_options(false);
    let create = |name: &str| {
        let path = directory.join(name);
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        Ok(Box::new(BufWriter::new(File::create(path)?)) as Box<dyn Write>)
    };

    let begun = Instant::now();
    let mut pack = PackWriter::new(&setup, &seals, [].into(), Box::new(create))?;
    let mut failure = None;
    generate_records(count, |lake| {
        for record in lake.records.drain(..) {
            failure = failure.take().or_else(|| pack.push(record).err());
        }
    });
    failure.map_or(Ok(()), Err)?;
    let evidence = pack.finish()?;

    println!(
        "written in {:?}, {} statements, {}",
        begun.elapsed(),
        evidence.tables.statements.len(),
        peak_memory()
    );
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, count, directory] = arguments.as_slice() else {
        return Err("give the number of records, and a new directory".into());
    };
    let directory = PathBuf::from(directory);
    if !directory.exists() {
        write_pack(&directory, count.parse()?)?;
    }
    let begun = Instant::now();
    let trusted = TrustRoots { version: VERSION, ..TrustRoots::default() };
    let findings = verify(&Directory(directory), &trusted)?.findings;
    println!("checked in {:?}, {} findings, {}", begun.elapsed(), findings.len(), peak_memory());
    Ok(())
}
