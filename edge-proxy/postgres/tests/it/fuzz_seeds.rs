//! Replays the saved fuzz seeds without a fuzzer, and then a fixed number of mutations of them.
//!
//! `WRIT_FUZZ_SEED` chooses the mutations, and `WRIT_FUZZ_TIMES` multiplies their number.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::process::Command;

use writ_edge_testkit::fuzzing;
use writ_edge_testkit::rig::{parse, query};

/// The longest mutant, in bytes.
const MUTANT_BYTES_MAX: usize = 512;
/// The maximum number of mutations applied to one input.
const CHANGES_MAX: usize = 6;

fn target(name: &str) -> fn(&[u8]) {
    let known = fuzzing::TARGETS.into_iter().find(|(known, _)| *known == name);
    known.expect("a target").1
}

fn corpus(name: &str) -> Vec<(String, Vec<u8>)> {
    let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/seeds");
    let archive = seeds.join(format!("{name}.tar.gz"));
    let folder = tempfile::tempdir().expect("a directory");
    let tar = Command::new("tar").arg("-xzf").arg(&archive).arg("-C").arg(folder.path()).status();
    assert!(tar.expect("tar runs").success(), "cannot unpack {}", archive.display());
    let mut inputs: Vec<_> = fs::read_dir(&folder)
        .expect("the seeds")
        .map(|entry| entry.expect("an entry"))
        .map(|seed| {
            let label = format!("seed {} of {name}", seed.file_name().display());
            (label, fs::read(seed.path()).expect("a seed"))
        })
        .collect();
    inputs.sort();
    assert!(!inputs.is_empty(), "{} is empty", archive.display());
    inputs
}

/// Runs one input. Prints the input if the target panics.
fn run(target: fn(&[u8]), what: &str, input: &[u8]) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| target(input))) {
        println!("{what}, to be added to fuzz/seeds: printf '{}'", printable(input));
        resume_unwind(panic);
    }
}

fn printable(input: &[u8]) -> String {
    input.iter().map(|byte| format!("\\{byte:03o}")).collect()
}

struct Random(u64);

impl Random {
    fn below(&mut self, count: usize) -> usize {
        // xorshift64
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 >> 33).expect("31 bits") % count
    }

    fn mutant(&mut self, inputs: &[(String, Vec<u8>)]) -> Vec<u8> {
        let mut input = inputs[self.below(inputs.len())].1.clone();
        for _ in 0..=self.below(CHANGES_MAX) {
            let at = self.below(input.len() + 1);
            let byte = u8::try_from(self.below(256)).expect("a byte");
            match self.below(5) {
                0 => input.insert(at, byte),
                1 if at < input.len() => drop(input.remove(at)),
                2 if at < input.len() => input[at] = byte,
                3 if at < input.len() => input[at] ^= 1 << (byte % 8),
                _ => {
                    let other = &inputs[self.below(inputs.len())].1;
                    let from = self.below(other.len() + 1);
                    input.truncate(at);
                    input.extend_from_slice(&other[from..]);
                }
            }
        }
        input.truncate(MUTANT_BYTES_MAX);
        input
    }
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}

/// Replays a target's seeds and then `mutants` mutations. The limit is a count, not a duration, so
/// that the result does not depend on the machine.
fn replay(name: &str, mutants: u64) {
    let target = target(name);
    let inputs = corpus(name);
    for (path, input) in &inputs {
        run(target, path, input);
    }
    let seed = env_number("WRIT_FUZZ_SEED", 0x5eed);
    let mut random = Random(seed.max(1));
    for count in 1..=mutants * env_number("WRIT_FUZZ_TIMES", 1) {
        run(target, &format!("mutant {count} of {name}"), &random.mutant(&inputs));
    }
}

/// The number of mutants within which an injected fault must be detected.
const NOTICED_WITHIN: u64 = 3_000;

/// Returns true if the model detects the fault injected in `faulty`.
fn detects_fault(name: &str, faulty: fn(&[u8])) -> bool {
    let inputs = corpus(name);
    let mut random = Random(0x5eed);
    let fails = |input: &[u8]| catch_unwind(|| faulty(input)).is_err();
    (0..NOTICED_WITHIN).any(|_| fails(&random.mutant(&inputs)))
}

#[test]
fn pooling_fuzzer_detects_injected_pool_faults() {
    assert!(
        detects_fault("pooling", fuzzing::with_forgetful_pool),
        "what others prepared is forgotten"
    );
    assert!(
        detects_fault("pooling", fuzzing::with_leaky_pool),
        "what was not given back is given on"
    );
}

#[test]
fn slow_decisions_target_passes_seeds_and_mutants() {
    replay("decisions", 100);
}

#[test]
fn slow_frames_target_passes_seeds_and_mutants() {
    replay("frames", 100_000);
}

#[test]
fn slow_pooling_target_passes_seeds_and_mutants() {
    replay("pooling", 3_000);
}

#[test]
fn slow_results_target_passes_seeds_and_mutants() {
    replay("results", 30_000);
}

#[test]
fn slow_session_target_passes_seeds_and_mutants() {
    replay("session", 3_000);
}

#[test]
fn startup_target_passes_seeds_and_mutants() {
    replay("startup", 100_000);
}

#[test]
fn slow_statements_target_passes_seeds_and_mutants() {
    replay("statements", 20_000);
}

#[test]
fn order_check_detects_duplicated_or_reordered_statements() {
    let client_bytes = [query("select 12"), parse("", "select 11"), query("select 13")].concat();
    let is_right = |texts: &[&str]| {
        catch_unwind(|| fuzzing::assert_forward_order(&client_bytes, texts)).is_ok()
    };
    for right in [&["select 12", "select 11", "select 13"][..], &["select 12", "select 13"]] {
        assert!(is_right(right), "{right:?}");
    }
    for wrong in
        [["select 11", "select 12"], ["select 13", "select 13"], ["select 12", "select 14"]]
    {
        assert!(!is_right(&wrong), "{wrong:?}");
    }
}
