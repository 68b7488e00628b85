//! What the machine does at most, which every report begins with.

use std::hint::black_box;
use std::io::Write;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::{Failed, Figure, Spread, Unit, percentile, spread};

/// How fast memory is copied and CRC32C made of it, how long it takes to wake a thread and be woken by it, and to sync a
/// disk for each of the directories. Takes about a second, in this thread: to be called before anything else runs.
///
/// # Errors
/// If a directory takes no file.
pub fn machine_limits(directories: &[&Path]) -> Result<Vec<Figure>, Failed> {
    let mut figures = Vec::new();
    let (source, mut target) = (vec![7_u8; MEMORY_BYTES], vec![1_u8; MEMORY_BYTES]);
    let blocks = || source.as_chunks::<BLOCK_BYTES>().0;
    let copied = bytes_per_second(|| {
        for (to, from) in target.as_chunks_mut::<BLOCK_BYTES>().0.iter_mut().zip(blocks()) {
            to.copy_from_slice(black_box(from));
            black_box(&to);
        }
    });
    figures.push(Figure { what: "memcpy".into(), unit: Unit::BytesPerSecond, value: copied });
    let summed = bytes_per_second(|| {
        for block in blocks() {
            black_box(crc32c::crc32c(black_box(block)));
        }
    });
    figures.push(Figure { what: "CRC32C".into(), unit: Unit::BytesPerSecond, value: summed });
    for (name, times, pause) in
        [("awake", HOPS_AWAKE, Duration::ZERO), ("asleep", HOPS_ASLEEP, PAUSE)]
    {
        let value = medians(|| thread_hops(times, pause))?;
        let what = format!("a thread woken and back, {name}");
        figures.push(Figure { what, unit: Unit::Nanoseconds, value });
    }
    for directory in directories {
        let value = medians(|| syncs(directory))?;
        let what = format!("4 KiB written and synced in {}", directory.display());
        figures.push(Figure { what, unit: Unit::Nanoseconds, value });
    }
    Ok(figures)
}

/// Of work that goes through the memory once.
fn bytes_per_second(mut work: impl FnMut()) -> Spread {
    spread((0..ROUNDS).map(|_| {
        let begun = Instant::now();
        work();
        MEMORY_BYTES as f64 / begun.elapsed().as_secs_f64()
    }))
}

fn medians(mut round: impl FnMut() -> Result<Vec<Duration>, Failed>) -> Result<Spread, Failed> {
    let medians: Result<Vec<_>, Failed> =
        (0..ROUNDS).map(|_| Ok(percentile(&mut round()?, 0.5).as_nanos() as f64)).collect();
    Ok(spread(medians?))
}

/// How long it takes each time to wake another thread that does nothing but wake this one.
fn thread_hops(times: usize, pause: Duration) -> Result<Vec<Duration>, Failed> {
    let (there, here) = mpsc::channel::<()>();
    let (back, again) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || while here.recv().is_ok() && back.send(()).is_ok() {});
        // Dropped when all is done, which ends the other thread.
        let there = there;
        (0..times)
            .map(|_| {
                thread::sleep(pause);
                let begun = Instant::now();
                there.send(())?;
                again.recv()?;
                Ok(begun.elapsed())
            })
            .collect()
    })
}

fn syncs(directory: &Path) -> Result<Vec<Duration>, Failed> {
    let mut file = tempfile::tempfile_in(directory)?;
    (0..SYNCS)
        .map(|_| {
            let begun = Instant::now();
            file.write_all(&[7; 4096])?;
            file.sync_data()?;
            Ok(begun.elapsed())
        })
        .collect()
}

const ROUNDS: usize = 5;
/// More than a cache holds.
const MEMORY_BYTES: usize = 64 << 20;
const BLOCK_BYTES: usize = 64 << 10;
const HOPS_AWAKE: usize = 1_000;
const HOPS_ASLEEP: usize = 20;
/// In which every thread goes to sleep.
const PAUSE: Duration = Duration::from_millis(2);
const SYNCS: usize = 20;
