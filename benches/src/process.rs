//! What Linux says of a process.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::time::Duration;

use crate::Failed;

/// Resident memory of this process.
///
/// # Errors
/// If `/proc` is not that of Linux.
pub fn resident_bytes() -> Result<u64, Failed> {
    let pages = fs::read_to_string("/proc/self/statm")?;
    let pages: u64 = pages.split(' ').nth(1).ok_or("statm has no second number")?.parse()?;
    Ok(pages * PAGE_BYTES)
}

/// The highest resident memory that another process has had.
///
/// # Errors
/// If there is no such process, or `/proc` is not that of Linux.
pub fn peak_resident_bytes(process: u32) -> Result<u64, Failed> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    Ok(line.ok_or("status has no peak")?.trim().parse::<u64>()? << 10)
}

/// How often each thread of this process went to sleep, which it has to be woken for.
#[derive(Debug)]
pub struct Switches(BTreeMap<OsString, u64>);

impl Switches {
    /// Until now.
    ///
    /// # Errors
    /// If `/proc` is not that of Linux.
    pub fn now() -> Result<Self, Failed> {
        let mut switches = BTreeMap::new();
        for thread in fs::read_dir("/proc/self/task")? {
            let thread = thread?;
            // It may end just now.
            let Ok(status) = fs::read_to_string(thread.path().join("status")) else { continue };
            let line =
                status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
            let count = line.ok_or("status has no switches")?.trim().parse()?;
            switches.insert(thread.file_name(), count);
        }
        Ok(Self(switches))
    }

    /// How many there were since, in the threads that are still there.
    ///
    /// # Errors
    /// If `/proc` is not that of Linux.
    pub fn since(&self) -> Result<u64, Failed> {
        let now = Self::now()?.0;
        Ok(now.iter().map(|(thread, count)| count - self.0.get(thread).unwrap_or(&0)).sum())
    }
}

/// Processor time of another process, user and system, in steps of 10 ms.
///
/// # Errors
/// If there is no such process, or `/proc` is not that of Linux.
pub fn cpu_of(process: u32) -> Result<Duration, Failed> {
    cpu_in(&fs::read_to_string(format!("/proc/{process}/stat"))?)
}

/// Processor time of this process's children that have been reaped.
pub(crate) fn cpu_of_children() -> Result<Duration, Failed> {
    ticks_in(&fs::read_to_string("/proc/self/stat")?, 13)
}

/// The number after a name in a file of `/proc`.
pub(crate) fn field_of(text: &str, name: &str) -> Result<u64, Failed> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(value.ok_or_else(|| format!("/proc has no {name}"))?.parse()?)
}

/// As [`cpu_of`], of those of its threads whose names begin in one of these ways. Linux keeps 15 bytes of a name.
///
/// # Errors
/// If there is no such process.
pub fn cpu_of_threads(process: u32, names: &[&str]) -> Result<Duration, Failed> {
    let threads = fs::read_dir(format!("/proc/{process}/task"))?.flatten();
    // One may end while it is looked at.
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    let is_named = |stat: &String| names.iter().any(|name| stat.contains(&format!(" ({name}")));
    stats.filter(is_named).map(|stat| cpu_in(&stat)).sum()
}

fn cpu_in(stat: &str) -> Result<Duration, Failed> {
    ticks_in(stat, 11)
}

/// The sum of a user time and the system time that follows it.
fn ticks_in(stat: &str, user_field: usize) -> Result<Duration, Failed> {
    // The name of the program, in brackets, may hold anything.
    let (_, figures) = stat.rsplit_once(") ").ok_or("stat has no name")?;
    let mut figures = figures.split(' ').skip(user_field);
    let mut ticks =
        || figures.next().ok_or("stat has no times")?.parse::<u64>().map_err(Failed::from);
    Ok(TICK * u32::try_from(ticks()? + ticks()?)?)
}

/// Of Linux on x86-64.
const PAGE_BYTES: u64 = 4096;

/// In which Linux counts the time of processes.
const TICK: Duration = Duration::from_millis(10);
