//! Files that are gone, cut short or overwritten. After the damage of any one file, the region has all its messages and
//! repairs itself.

use std::fs;
use std::path::Path;

use fastrand::Rng;
use georepl_tests::seed;

use super::{Site, assert_ok, consumed, copy, lines, publish, refusal, report, stderr};

/// Lines of the region that is damaged.
const LINES: usize = 300;

const PAGE_BYTES: usize = 4096;

/// What happens to a file.
#[derive(Clone, Copy, Debug)]
enum Damage {
    Gone,
    Empty,
    Half,
    AllZeros,
    /// The file of the next bookie lies there instead.
    Another,
    /// A page, with zeros.
    Zeros(usize),
    /// A page, with anything.
    Noise(usize),
    /// One bit, by its value, of the byte at this place.
    Bit(usize, u8),
}

impl Damage {
    fn apply(self, file: &Path, other: &Path, rng: &mut Rng) {
        if matches!(self, Self::Gone) {
            return fs::remove_file(file).expect("it is there");
        }
        let mut bytes = fs::read(file).expect("it is readable");
        let page =
            |page: usize, bytes: &[u8]| page * PAGE_BYTES..bytes.len().min((page + 1) * PAGE_BYTES);
        match self {
            Self::Gone | Self::Empty => bytes.clear(),
            Self::Half => bytes.truncate(bytes.len() / 2),
            Self::AllZeros => bytes.fill(0),
            Self::Another => bytes = fs::read(other).expect("it is readable"),
            Self::Zeros(at) => {
                let page = page(at, &bytes);
                bytes[page].fill(0);
            }
            Self::Noise(at) => {
                let page = page(at, &bytes);
                bytes[page].fill_with(|| rng.u8(..));
            }
            Self::Bit(at, bit) => bytes[at] ^= bit,
        }
        fs::write(file, bytes).expect("it is writable");
    }
}

/// Whether a bookie is given entries.
fn has_entries(site: &Site, bookie: &str) -> bool {
    let listed = site.on_west(&["ledger", "list", "--json"]);
    assert_ok(&listed);
    report(&listed).as_array().expect("a list").iter().any(|ledger| {
        let id = ledger["ledger"].to_string();
        let shown = site.on_west(&["ledger", "show", &id, "--json"]);
        assert_ok(&shown);
        let shown = report(&shown);
        shown["entries"] != 0 && shown["ensembles"].to_string().contains(bookie)
    })
}

/// A region of which nothing is to be lost, and a copy of it that stays as it is.
struct Patient {
    site: Site,
    lines: Vec<String>,
}

impl Patient {
    fn new() -> Self {
        let site = Site::new();
        let mut lines = lines(0..LINES);
        // In several ledgers, so that there is something everywhere.
        for part in lines.chunks(LINES / 3) {
            assert_ok(&publish(&site.west, part));
        }
        // Ledgers are placed by chance.
        while !has_entries(&site, "west-bookie-2") {
            let next = super::lines(lines.len()..lines.len() + 1);
            assert_ok(&publish(&site.west, &next));
            lines.extend(next);
        }
        copy(Path::new(&site.west), &site.beside("whole"));
        Self { site, lines }
    }

    fn heal(&self) {
        copy(&self.site.beside("whole"), Path::new(&self.site.west));
    }

    fn file(&self, name: &str) -> std::path::PathBuf {
        Path::new(&self.site.west).join(name)
    }

    fn damage(&self, name: &str, damage: Damage, rng: &mut Rng) {
        let other = if name == BOOKIE || name == ENTRIES { METADATA } else { BOOKIE };
        damage.apply(&self.file(name), &self.site.beside("whole").join(other), rng);
    }

    /// Puts back one file alone.
    fn put_back(&self, name: &str) {
        let whole = self.site.beside("whole").join(name);
        fs::copy(whole, self.file(name)).expect("there is room");
    }

    /// Chooses pages of a file. `GEOREPL_PAGES` replaces `count` by a number or `all`.
    fn pages(&self, name: &str, count: usize, rng: &mut Rng) -> Vec<usize> {
        let whole = fs::metadata(self.site.beside("whole").join(name)).expect("it is there");
        let pages = (whole.len() as usize).div_ceil(PAGE_BYTES);
        let wanted = match std::env::var("GEOREPL_PAGES").as_deref() {
            Err(_) => count,
            Ok("all") => return (0..pages).collect(),
            Ok(wanted) => wanted.parse().expect("a number or `all`"),
        };
        // The first ones are in every file of importance.
        let mut chosen: Vec<_> = (0..pages.min(wanted / 3)).collect();
        chosen.extend((chosen.len()..wanted).map(|_| rng.usize(0..pages)));
        chosen
    }
}

const MANIFEST: &str = "region.json";
const METADATA: &str = "metadata.redb";
const MIRROR: &str = "metadata-mirror.redb";
/// What the key of a ledger begins with.
const LEDGER: &[u8] = b"ledgers/L";
const BOOKIE: &str = "bookie-west-bookie-2.redb";
const ENTRIES: &str = "bookie-west-bookie-2.entries";

#[test]
fn manifest_or_metadata_file_that_is_lost_is_written_again() {
    let (patient, mut rng) = (Patient::new(), Rng::with_seed(seed()));
    for name in [MANIFEST, METADATA, MIRROR] {
        let damages =
            [Damage::Gone, Damage::Empty, Damage::Half, Damage::AllZeros, Damage::Another];
        assert_repaired(&patient, name, damages.into(), &mut rng);
    }
}

#[test]
fn bookie_whose_file_is_cut_or_overwritten_is_replaced_and_refilled() {
    let (patient, mut rng) = (Patient::new(), Rng::with_seed(seed()));
    for name in [BOOKIE, ENTRIES] {
        assert_repaired(
            &patient,
            name,
            vec![Damage::Empty, Damage::Half, Damage::AllZeros],
            &mut rng,
        );
    }
}

#[test]
fn bookie_that_may_have_the_only_replica_is_not_replaced() {
    let (site, published) = (Site::new(), lines(0..5));
    assert_ok(&publish(&site.west, &published));
    let write = ["ledger", "write", "--region", &site.west, "--quorums", "4,1,1"];
    assert_ok(&super::fed(super::georepl(&write), &published));
    let file = Path::new(&site.west).join(BOOKIE);
    let whole = fs::read(&file).expect("it is there");
    fs::write(&file, &whole[..whole.len() / 2]).expect("it is writable");
    assert!(refusal_or_report(&site.on_west(&["status"])).contains(BOOKIE));
    fs::write(&file, whole).expect("it is writable");
    assert_ok(&site.on_west(&["ledger", "check"]));
}

#[test]
fn bookie_whose_file_is_missing_or_foreign_is_named_and_done_without() {
    let (patient, mut rng) = (Patient::new(), Rng::with_seed(seed()));
    for (name, damage) in [(BOOKIE, Damage::Another), (ENTRIES, Damage::Gone)] {
        patient.damage(name, damage, &mut rng);
        let status = patient.site.on_west(&["status", "--json"]);
        let said = refusal_or_report(&status);
        assert!(said.contains(name), "{damage:?}: {said}");
        assert_eq!(consumed(&patient.site.west).as_ref(), Ok(&patient.lines), "{damage:?}");
        patient.put_back(name);
        assert_ok(&patient.site.on_west(&["status"]));
        assert_ok(&patient.site.on_west(&["ledger", "check"]));
        assert_eq!(consumed(&patient.site.west).as_ref(), Ok(&patient.lines), "{damage:?}");
        patient.heal();
    }
}

/// What a command says that ends with 1.
fn refusal_or_report(output: &std::process::Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let said = stderr(output);
    assert!(!said.contains("panicked"), "{said}");
    said + &super::stdout(output)
}

#[test]
fn bookie_whose_file_is_lost_begins_again_when_it_is_renewed_and_not_before() {
    let (patient, mut rng) = (Patient::new(), Rng::with_seed(seed()));
    patient.damage(BOOKIE, Damage::Gone, &mut rng);
    for _ in 0..2 {
        let said = refusal_or_report(&patient.site.on_west(&["status"]));
        assert!(said.contains(BOOKIE) && said.contains("bookie renew"), "{said}");
        assert_eq!(consumed(&patient.site.west).as_ref(), Ok(&patient.lines));
    }
    patient.put_back(BOOKIE);
    assert_ok(&patient.site.on_west(&["ledger", "check"]));
    // Now it is lost for good.
    patient.damage(BOOKIE, Damage::Gone, &mut rng);
    let renew = ["bookie", "renew", "west-bookie-2", "--yes"];
    assert_ok(&patient.site.on_west(&renew));
    assert_eq!(consumed(&patient.site.west).as_ref(), Ok(&patient.lines));
    let check = patient.site.on_west(&["ledger", "check", "--json"]);
    assert_eq!(check.status.code(), Some(1), "{check:?}");
    let report = report(&check);
    let lacking = report.as_array().expect("a list").iter();
    let lacking: u64 = lacking.filter_map(|check| check["under_replicated"].as_u64()).sum();
    assert!(lacking > 0, "{report}");
    assert!(report.to_string().contains("west-bookie-2"), "{report}");
    // Its old life is over: who would put the old file back is told so.
    patient.put_back(BOOKIE);
    let said = refusal_or_report(&patient.site.on_west(&["status"]));
    assert!(said.contains("west-bookie-2") && said.contains("instance ID"), "{said}");
    assert_eq!(consumed(&patient.site.west).as_ref(), Ok(&patient.lines));
}

#[test]
fn files_of_all_bookies_that_were_away_for_a_command_are_as_before() {
    let patient = Patient::new();
    let names: Vec<_> = (1..=4).map(|n| format!("bookie-west-bookie-{n}.redb")).collect();
    let away = patient.site.beside("away");
    fs::create_dir(&away).expect("there is room");
    let moved = |from: &dyn Fn(&str) -> std::path::PathBuf,
                 to: &dyn Fn(&str) -> std::path::PathBuf| {
        for name in &names {
            fs::rename(from(name), to(name)).expect("they are on one disk");
        }
    };
    let (here, there) = (|name: &str| patient.file(name), |name: &str| away.join(name));
    moved(&here, &there);
    let said = refusal(&patient.site.on_west(&["status"]), 1);
    assert!(names.iter().all(|name| said.contains(name)), "{said}");
    assert!(publish(&patient.site.west, &lines(0..1)).status.code() == Some(1));
    assert!(names.iter().all(|name| !here(name).exists()), "none is made");
    moved(&there, &here);
    assert_ok(&patient.site.on_west(&["status"]));
    assert_eq!(consumed(&patient.site.west).as_ref(), Ok(&patient.lines));
}

#[test]
fn page_that_is_overwritten_is_repaired() {
    overwrite_pages(3);
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_page_that_is_overwritten_is_repaired() {
    overwrite_pages(12);
}

fn overwrite_pages(count: usize) {
    let (patient, mut rng) = (Patient::new(), Rng::with_seed(seed()));
    for name in [METADATA, MIRROR, BOOKIE, ENTRIES] {
        let pages = patient.pages(name, count, &mut rng).into_iter();
        let damages = pages.flat_map(|page| [Damage::Zeros(page), Damage::Noise(page)]);
        assert_repaired(&patient, name, damages.collect(), &mut rng);
    }
}

/// In and around the keys of the records, where a bit makes another record or none.
#[test]
fn bit_that_flips_in_the_metadata_is_repaired() {
    flip_bits(6);
}

#[test]
#[ignore = "thorough: .ci/run"]
fn thorough_bit_that_flips_in_the_metadata_is_repaired() {
    flip_bits(24);
}

fn flip_bits(count: usize) {
    let (patient, mut rng) = (Patient::new(), Rng::with_seed(seed()));
    let whole = fs::read(patient.site.beside("whole").join(METADATA)).expect("it is there");
    let folders = [LEDGER, b"managed-ledgers/", b"cookies/"];
    let keys = folders.iter().flat_map(|folder| {
        let found = whole.windows(folder.len()).enumerate();
        found.filter(move |(_, bytes)| bytes == folder).map(|(at, _)| at)
    });
    let keys: Vec<_> = keys.collect();
    let damages = (0..count).map(|_| {
        let at = keys[rng.usize(0..keys.len())] + rng.usize(0..100);
        Damage::Bit(at.min(whole.len() - 1), 1 << rng.u8(..8))
    });
    let damages = damages.collect();
    assert_repaired(&patient, METADATA, damages, &mut rng);
}

/// The region has all messages and takes more. After its repairs it is healthy, and survives the next damage.
fn assert_repaired(patient: &Patient, name: &str, damages: Vec<Damage>, rng: &mut Rng) {
    let (site, more) = (&patient.site, lines(LINES..LINES + 5));
    let all = [&patient.lines[..], &more].concat();
    for damage in damages {
        println!("{name}: {damage:?}");
        patient.damage(name, damage, rng);
        assert_eq!(consumed(&site.west).as_ref(), Ok(&patient.lines));
        if name.starts_with("bookie-") {
            assert_ok(&publish(&site.west, &more));
            // A daemon does this in the background.
            assert_ok(&site.on_west(&["autorecovery", "run", "--once", "--check"]));
            assert_ok(&site.on_west(&["ledger", "check"]));
        } else {
            patient.damage(if name == METADATA { MIRROR } else { METADATA }, Damage::Gone, rng);
            assert_ok(&publish(&site.west, &more));
        }
        assert_ok(&site.on_west(&["status"]));
        assert_eq!(consumed(&site.west).as_ref(), Ok(&all));
        patient.heal();
    }
}
