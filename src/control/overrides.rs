//! The owner's limits that a `replicate` command replaces while it runs.

use georepl::manager::{Manager, Rate};
use parking_lot::Mutex;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Limit {
    MemoryBudget(u64),
    RemoteRate(String, Rate),
}

/// The overrides of the running commands, oldest first. The newest one of each limit is in force.
#[derive(Default)]
pub(super) struct Overrides(Mutex<Table>);

#[derive(Default)]
struct Table {
    next_id: u64,
    /// The ID of each override, and the value that it replaced.
    replaced: Vec<(u64, Limit)>,
}

/// Dropping it ends the override.
pub(super) struct Override<'a> {
    overrides: &'a Overrides,
    manager: &'a Manager,
    id: u64,
    limit: Limit,
}

impl Limit {
    fn current(&self, manager: &Manager) -> Self {
        match self {
            Self::MemoryBudget(_) => Self::MemoryBudget(manager.memory_usage().limit),
            Self::RemoteRate(name, _) => Self::RemoteRate(name.clone(), manager.remote_rate(name)),
        }
    }

    fn apply(&self, manager: &Manager) {
        match self {
            Self::MemoryBudget(bytes) => manager.set_memory_budget(*bytes),
            Self::RemoteRate(name, rate) => manager.set_remote_rate(name, *rate),
        }
    }

    fn remote(&self) -> Option<&str> {
        match self {
            Self::MemoryBudget(_) => None,
            Self::RemoteRate(name, _) => Some(name),
        }
    }
}

impl Overrides {
    pub(super) fn begin<'a>(&'a self, manager: &'a Manager, limit: Limit) -> Override<'a> {
        let mut table = self.0.lock();
        let id = table.next_id;
        table.next_id += 1;
        table.replaced.push((id, limit.current(manager)));
        limit.apply(manager);
        Override { overrides: self, manager, id, limit }
    }
}

impl Drop for Override<'_> {
    fn drop(&mut self) {
        let replaced = &mut self.overrides.0.lock().replaced;
        let Some(at) = replaced.iter().position(|(id, _)| *id == self.id) else { return };
        let (_, before) = replaced.remove(at);
        let newer = replaced[at..].iter_mut().find(|(_, it)| it.remote() == before.remote());
        // Any other value was set by a reload of the configuration, and stays.
        match newer {
            Some((_, value)) if *value == self.limit => *value = before,
            None if self.limit.current(self.manager) == self.limit => before.apply(self.manager),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use georepl::Region;
    use georepl::manager::{Remote, Rules};

    use super::*;

    #[tokio::test]
    async fn overlapping_overrides_end_in_any_order_and_a_reload_outlasts_them() {
        let region = |name| Arc::new(Region::builder().name(name).in_memory());
        let (manager, overrides) = (Manager::new(region("west")), Overrides::default());
        manager.apply(Rules::new().remote(Remote::region(region("east")))).await.unwrap();
        manager.set_memory_budget(9);
        let budget = || manager.memory_usage().limit;
        let begin = |bytes| overrides.begin(&manager, Limit::MemoryBudget(bytes));

        let slow = Rate::UNLIMITED.messages(5);
        let [first, second, third] = [1, 2, 3].map(begin);
        let rate = overrides.begin(&manager, Limit::RemoteRate("east".into(), slow));
        for (ending, expected) in [(first, 3), (third, 2), (second, 9)] {
            drop(ending);
            assert_eq!((budget(), manager.remote_rate("east")), (expected, slow));
        }
        drop(rate);
        assert_eq!(manager.remote_rate("east"), Rate::UNLIMITED);

        let before_reload = begin(1);
        manager.set_memory_budget(8);
        drop((before_reload, begin(2)));
        assert_eq!(budget(), 8);
    }
}
