//! Exponential backoff.

use std::time::Duration;

/// Retry delays that double from `first` up to `longest`. The caller adds any jitter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Backoff {
    /// The first delay.
    pub first: Duration,
    /// The upper bound.
    pub longest: Duration,
}

impl Backoff {
    /// The delay before the retry that follows `failures` failures in a row (at least 1).
    pub fn delay(&self, failures: u32) -> Duration {
        let doublings = failures.saturating_sub(1).min(31);
        self.first.saturating_mul(1 << doublings).min(self.longest)
    }

    /// The delays after the first, second and every further failure. The sequence never ends.
    pub fn delays(self) -> impl Iterator<Item = Duration> {
        (1..u32::MAX).chain(std::iter::repeat(u32::MAX)).map(move |failures| self.delay(failures))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_longest() {
        let backoff =
            Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(60) };
        let delays = [1, 2, 3, 10, 11, u32::MAX].map(|n| backoff.delay(n).as_millis());
        assert_eq!(delays, [100, 200, 400, 51_200, 60_000, 60_000]);
        assert!(backoff.delays().take(3).map(|delay| delay.as_millis()).eq([100, 200, 400]));
    }
}
