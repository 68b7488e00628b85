//! A short search without libFuzzer: every good input, and many that are damaged at random.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::{env, fs, process};

use fastrand::Rng;
use georepl_fuzz::{INPUT_BYTES_MAX, TARGETS, Target};
use georepl_tests::seed;

/// Of each target; a second or two in all.
const INPUTS: usize = 5_000;

#[test]
fn good_inputs_and_damaged_ones_break_no_promise() {
    let seed = seed();
    for target in TARGETS {
        let seeds = (target.seeds)();
        assert!(seeds.len() >= 5, "{} begins with {}", target.name, seeds.len());
        for input in &seeds {
            attempt(target, input);
        }
        let mut rng = Rng::with_seed(seed);
        for _ in 0..INPUTS {
            attempt(target, &damaged(&seeds, &mut rng));
        }
    }
}

/// One of them with up to four changes, as they are made by mistakes and by design.
fn damaged(seeds: &[Vec<u8>], rng: &mut Rng) -> Vec<u8> {
    let mut bytes = rng.choice(seeds).expect("there are seeds").clone();
    for _ in 0..rng.usize(1..5) {
        let at = rng.usize(..=bytes.len());
        let end = bytes.len().min(at + rng.usize(..9));
        match rng.u8(..7) {
            0 => drop(bytes.drain(at..end)),
            1 => bytes.truncate(at),
            2 => bytes.insert(at, rng.u8(..)),
            3 => {
                bytes[at..end].fill(*rng.choice(&[0, 1, 0x7f, 0x80, 0xff]).expect("there are five"))
            }
            4 => bytes[at..end].iter_mut().take(1).for_each(|byte| *byte ^= 1 << rng.u8(..8)),
            5 => bytes.extend_from_within(at..end),
            _ => {
                let other = rng.choice(seeds).expect("there are seeds");
                let from = rng.usize(..=other.len());
                bytes.truncate(at);
                bytes.extend_from_slice(&other[from..]);
            }
        }
    }
    bytes.truncate(INPUT_BYTES_MAX);
    bytes
}

/// Tries an input, and keeps it if it breaks something.
fn attempt(target: Target, input: &[u8]) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| (target.run)(input))) {
        let file = env::temp_dir().join(format!("{}-{}", target.name, process::id()));
        fs::write(&file, input).expect("the input can be kept");
        eprintln!("{} failed on the input in {}", target.name, file.display());
        resume_unwind(panic);
    }
}
