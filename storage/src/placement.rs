//! Which bookies a new ensemble gets, and which bookie replaces a member.
//!
//! Placement is advice: safety does not depend on it, only that members are distinct.

mod isolation;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fastrand::Rng;

pub(crate) use self::isolation::Groups;
#[cfg(feature = "zookeeper")]
pub(crate) use self::isolation::IsolationPolicy;
use crate::bookie::rules::Mode;
use crate::id::{BookieId, EntryId};
use crate::quorum::QuorumSizes;
use crate::registry::RegisteredBookie;

/// There are too few writable bookies for an ensemble.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not enough bookies: {needed} writable bookies are needed, {available} are available, and {read_only} \
     more are read-only; free disk space, start more bookies or use a smaller ensemble"
)]
pub struct NotEnoughBookies {
    /// The number of bookies that are needed.
    pub needed: usize,
    /// The number of writable bookies.
    pub available: usize,
    /// The number of read-only bookies.
    pub read_only: usize,
}

impl NotEnoughBookies {
    /// Whether an error's text has this error.
    #[doc(hidden)]
    pub fn is_in(text: &str) -> bool {
        text.contains(" writable bookies are needed, ")
    }
}

/// Chooses `size` distinct writable bookies, each choice and order equally likely.
///
/// # Errors
/// [`NotEnoughBookies`].
pub fn choose_ensemble(
    bookies: &[RegisteredBookie],
    size: usize,
    rng: &mut Rng,
) -> Result<Vec<RegisteredBookie>, NotEnoughBookies> {
    let mut writable = shuffled_writable(bookies, size, rng)?;
    writable.truncate(size);
    Ok(writable)
}

fn shuffled_writable(
    bookies: &[RegisteredBookie],
    size: usize,
    rng: &mut Rng,
) -> Result<Vec<RegisteredBookie>, NotEnoughBookies> {
    let writable = bookies.iter().filter(|bookie| bookie.mode == Mode::Writable);
    let mut writable: Vec<_> = writable.cloned().collect();
    // Sorted, so that the choice depends on the generator alone.
    writable.sort_unstable();
    writable.dedup_by(|one, other| one.id == other.id);
    if writable.len() < size {
        let names: BTreeSet<_> = bookies.iter().map(|bookie| &bookie.id).collect();
        let (available, read_only) = (writable.len(), names.len() - writable.len());
        return Err(NotEnoughBookies { needed: size, available, read_only });
    }
    rng.shuffle(&mut writable);
    Ok(writable)
}

/// The default of BookKeeper's `minNumRacksPerWriteQuorum`.
const RACKS_PER_WRITE_SET: usize = 2;
/// How many orders of the bookies are tried for an ensemble that adheres.
const ATTEMPTS: usize = 8;

/// The rack-aware placement policy. It spreads each write set over as many racks as possible.
///
/// Bookies without a rack share one default rack. Without any racks, every choice is random. With
/// too few racks, the policy still places the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Placement {
    racks: Option<Arc<BTreeMap<String, String>>>,
    pub(crate) groups: Groups,
}

/// How well an ensemble is spread. Greater is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Spread {
    /// Write sets with too few racks.
    violations: Reverse<usize>,
    /// The number of racks of each write set, summed.
    racks: usize,
}

impl Placement {
    /// Takes pairs of a bookie and its rack. A bookie is named by its ID, or by the host part of its ID.
    pub fn new(racks: impl IntoIterator<Item = (String, String)>) -> Self {
        // Pulsar accepts a rack name with and without the leading slash.
        let normalise =
            |(bookie, rack): (String, String)| (bookie, format!("/{}", rack.trim_matches('/')));
        let racks: BTreeMap<_, _> = racks
            .into_iter()
            .map(normalise)
            .filter(|(_, rack)| rack != "/" && rack != "/default-rack")
            .collect();
        Self { racks: (!racks.is_empty()).then(|| Arc::new(racks)), groups: Groups::None }
    }

    /// Whether any bookie has a rack.
    #[must_use]
    pub const fn has_racks(&self) -> bool {
        self.racks.is_some()
    }

    /// The rack of a bookie, or `None` for the default rack.
    #[must_use]
    pub fn rack_of(&self, bookie: &BookieId) -> Option<&str> {
        let (racks, id) = (self.racks.as_ref()?, bookie.as_str());
        racks.get(id).or_else(|| racks.get(id.rsplit_once(':')?.0)).map(String::as_str)
    }

    /// Whether every write set spans two racks. Always true without racks, and for a write quorum of 1.
    #[must_use]
    #[doc(hidden)]
    pub fn adheres(&self, sizes: QuorumSizes, ensemble: &[BookieId]) -> bool {
        !self.has_racks() || spread(sizes, &self.racks_of(ensemble)).violations.0 == 0
    }

    /// Chooses a new ensemble of distinct writable bookies.
    ///
    /// # Errors
    /// [`NotEnoughBookies`].
    #[doc(hidden)]
    pub fn choose_ensemble(
        &self,
        bookies: &[RegisteredBookie],
        sizes: QuorumSizes,
        rng: &mut Rng,
    ) -> Result<Vec<RegisteredBookie>, NotEnoughBookies> {
        if !self.has_racks() {
            return choose_ensemble(bookies, sizes.ensemble(), rng);
        }
        let mut candidates = shuffled_writable(bookies, sizes.ensemble(), rng)?;
        for attempt in 1..=ATTEMPTS {
            let mut racks = Vec::new();
            for slot in 0..sizes.ensemble() {
                racks.push(None);
                let best = self.best(
                    sizes,
                    &mut racks,
                    slot,
                    candidates[slot..].iter().enumerate(),
                    |(_, b)| &b.id,
                );
                let (index, _) = best.expect("there are enough candidates");
                candidates.swap(slot, slot + index);
                racks[slot] = self.rack_of(&candidates[slot].id);
            }
            if spread(sizes, &racks).violations.0 == 0 || attempt == ATTEMPTS {
                break;
            }
            rng.shuffle(&mut candidates);
        }
        candidates.truncate(sizes.ensemble());
        Ok(candidates)
    }

    /// The candidate that spreads the ensemble best when it takes `slot`. Of equal ones it is the first, so shuffle
    /// them. The caller excludes members and bookies that are not writable. If the ensemble lies within one of Pulsar's
    /// bookie groups, the candidates of that group come first.
    #[doc(hidden)]
    pub fn replacement<'b>(
        &self,
        sizes: QuorumSizes,
        ensemble: &[BookieId],
        slot: usize,
        candidates: impl IntoIterator<Item = &'b RegisteredBookie>,
    ) -> Option<&'b RegisteredBookie> {
        self.best_spread(sizes, ensemble, slot, self.nearest(ensemble, candidates))
    }

    fn best_spread<'b>(
        &self,
        sizes: QuorumSizes,
        ensemble: &[BookieId],
        slot: usize,
        candidates: impl IntoIterator<Item = &'b RegisteredBookie>,
    ) -> Option<&'b RegisteredBookie> {
        if !self.has_racks() {
            return candidates.into_iter().next();
        }
        self.best(sizes, &mut self.racks_of(ensemble), slot, candidates, |bookie| &bookie.id)
    }

    /// One replacement after which fewer write sets lack racks: the slot, and the candidate that takes it. Apply it and
    /// ask again until there is none. Candidates are as for [`replacement`](Self::replacement).
    #[doc(hidden)]
    pub fn improvement<'b>(
        &self,
        sizes: QuorumSizes,
        ensemble: &[BookieId],
        candidates: impl IntoIterator<Item = &'b RegisteredBookie> + Clone,
    ) -> Option<(usize, &'b RegisteredBookie)> {
        let before = spread(sizes, &self.racks_of(ensemble));
        let replaced = (0..ensemble.len()).filter_map(|slot| {
            let bookie = self.best_spread(sizes, ensemble, slot, candidates.clone())?;
            let mut racks = self.racks_of(ensemble);
            racks[slot] = self.rack_of(&bookie.id);
            Some((spread(sizes, &racks), slot, bookie))
        });
        let (after, slot, bookie) = replaced.max_by_key(|(spread, ..)| *spread)?;
        (after.violations > before.violations).then_some((slot, bookie))
    }

    /// The first of the candidates that give the best spread in `slot`. Overwrites that slot of `racks`.
    fn best<'p, C>(
        &'p self,
        sizes: QuorumSizes,
        racks: &mut [Option<&'p str>],
        slot: usize,
        candidates: impl IntoIterator<Item = C>,
        id: impl Fn(&C) -> &BookieId,
    ) -> Option<C> {
        candidates.into_iter().min_by_key(|candidate| {
            racks[slot] = self.rack_of(id(candidate));
            Reverse(spread(sizes, racks))
        })
    }

    fn racks_of(&self, ensemble: &[BookieId]) -> Vec<Option<&str>> {
        ensemble.iter().map(|bookie| self.rack_of(bookie)).collect()
    }
}

/// `racks` may cover only the first slots of an ensemble.
fn spread(sizes: QuorumSizes, racks: &[Option<&str>]) -> Spread {
    let mut spread = Spread { violations: Reverse(0), racks: 0 };
    for entry in (0..sizes.ensemble() as u64).map(EntryId) {
        let members = sizes.write_set(entry).filter_map(|slot| racks.get(slot.index()));
        let distinct = members.clone().collect::<BTreeSet<_>>().len();
        spread.violations.0 += usize::from(distinct < RACKS_PER_WRITE_SET.min(members.count()));
        spread.racks += distinct;
    }
    spread
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Instance;

    fn bookies(names: &[&str]) -> Vec<RegisteredBookie> {
        let writable = |name: &&str| RegisteredBookie {
            id: (**name).into(),
            instance: Instance(1),
            mode: Mode::Writable,
        };
        names.iter().map(writable).collect()
    }

    #[test]
    fn members_are_distinct_and_every_bookie_gets_its_turn() {
        let mut rng = Rng::with_seed(1);
        let mut seen = BTreeSet::new();
        for _ in 0..100 {
            let ensemble = choose_ensemble(&bookies(&["a", "b", "a", "c", "d"]), 3, &mut rng)
                .expect("four bookies");
            assert_eq!(ensemble.iter().collect::<BTreeSet<_>>().len(), 3);
            seen.extend(ensemble);
        }
        assert_eq!(seen.len(), 4);
    }

    #[test]
    fn a_bookie_named_twice_counts_once_and_one_without_space_is_told_apart() {
        let mut some = bookies(&["a", "b", "a", "c"]);
        some[3].mode = Mode::ReadOnly;
        let error = choose_ensemble(&some, 3, &mut Rng::with_seed(1));
        assert_eq!(error, Err(NotEnoughBookies { needed: 3, available: 2, read_only: 1 }));
    }

    /// A bookie's rack is the letter in its name.
    fn by_letter(bookies: &[RegisteredBookie]) -> Placement {
        let rack =
            |bookie: &RegisteredBookie| (bookie.id.to_string(), bookie.id.as_str()[..1].to_owned());
        Placement::new(bookies.iter().map(rack))
    }

    fn ids(names: &[&str]) -> Vec<BookieId> {
        names.iter().map(|name| (*name).into()).collect()
    }

    #[test]
    fn new_ensembles_span_racks_and_use_every_bookie() {
        let all = bookies(&["a1", "a2", "a3", "a4", "b1", "b2", "c1"]);
        let (placement, mut rng) = (by_letter(&all), Rng::with_seed(1));
        for (ensemble, write) in [(2, 2), (3, 3), (3, 2), (4, 2), (5, 3), (6, 2)] {
            let (sizes, mut seen) =
                (QuorumSizes::new(ensemble, write, 2).unwrap(), BTreeSet::new());
            for _ in 0..100 {
                let chosen = placement.choose_ensemble(&all, sizes, &mut rng).unwrap();
                let chosen: Vec<_> = chosen.into_iter().map(|bookie| bookie.id).collect();
                assert!(placement.adheres(sizes, &chosen), "{sizes:?} {chosen:?}");
                assert_eq!(chosen.iter().collect::<BTreeSet<_>>().len(), ensemble);
                seen.extend(chosen);
            }
            assert_eq!(seen.len(), all.len());
        }
    }

    #[test]
    fn one_rack_is_used_and_reported() {
        let (all, sizes) = (bookies(&["a1", "a2", "a3"]), QuorumSizes::new(3, 3, 2).unwrap());
        assert_eq!(
            by_letter(&all).choose_ensemble(&all, sizes, &mut Rng::with_seed(1)).unwrap().len(),
            3
        );
        assert!(!by_letter(&all).adheres(sizes, &ids(&["a1", "a2", "a3"])));
        assert!(Placement::default().adheres(sizes, &ids(&["a1", "a2", "a3"])));
    }

    #[test]
    fn replacements_keep_and_restore_the_spread() {
        let all = bookies(&["a1", "a2", "a3", "b1", "b2"]);
        let (placement, sizes) = (by_letter(&all), QuorumSizes::new(2, 2, 2).unwrap());
        let spares = [&all[2], &all[4]];
        assert_eq!(placement.replacement(sizes, &ids(&["a1", "b1"]), 1, spares), Some(&all[4]));
        assert_eq!(placement.replacement(sizes, &ids(&["a1", "b1"]), 1, [&all[2]]), Some(&all[2]));
        assert_eq!(placement.improvement(sizes, &ids(&["a1", "a2"]), spares), Some((1, &all[4])));
        assert_eq!(placement.improvement(sizes, &ids(&["a1", "a2"]), [&all[2]]), None);
        assert_eq!(placement.improvement(sizes, &ids(&["a1", "b1"]), spares), None);
    }

    #[test]
    fn rack_is_found_by_id_or_host() {
        let racks = [("h1:3181", "/r1"), ("h1", "r2"), ("h3", "/default-rack")];
        let placement = Placement::new(racks.map(|(bookie, rack)| (bookie.into(), rack.into())));
        let found =
            ["h1:3181", "h1:3182", "h2:3181", "h3:3181"].map(|id| placement.rack_of(&id.into()));
        assert_eq!(found, [Some("/r1"), Some("/r2"), None, None]);
    }
}
