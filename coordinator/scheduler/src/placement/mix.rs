//! The workload mix: how often each shape (a rank's resource request) occurs in a trace or among submitted runs.

use super::shape::Shape;
use std::collections::BTreeMap;

/// Maximum distinct resource requests counted. Beyond this, all counts are halved and those that reach 0 dropped.
const MAX_SHAPES: usize = 4_096;

/// Counts how often each distinct resource request ([`Shape`]) occurs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mix {
    counts: BTreeMap<Shape, u64>,
}

impl Mix {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds `ranks` occurrences of the resource request `shape`.
    pub fn observe(&mut self, shape: &Shape, ranks: u64) {
        if let Some(count) = self.counts.get_mut(shape) {
            *count = count.saturating_add(ranks);
            return;
        }
        while self.counts.len() >= MAX_SHAPES {
            self.counts.retain(|_, count| {
                *count /= 2;
                *count > 0
            });
        }
        self.counts.insert(shape.clone(), ranks);
    }

    /// Returns whether the mix has no GPU demand, in which case it cannot be used to value nodes.
    pub fn is_empty(&self) -> bool {
        self.gpu_milli() == 0.0
    }

    /// Returns the total milli-GPUs of all recorded requests.
    pub(crate) fn gpu_milli(&self) -> f64 {
        self.counts
            .iter()
            .map(|(shape, count)| shape.gpu_milli() as f64 * *count as f64)
            .sum()
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = (&Shape, u64)> {
        self.counts.iter().map(|(shape, count)| (shape, *count))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::share_of;
    use super::*;

    #[test]
    fn request_histogram_has_bounded_size_and_keeps_frequent_requests() {
        let mut mix = Mix::new();
        mix.observe(&share_of(500, 0), 1_000);
        for cpu_milli in 1..10_000 {
            mix.observe(&share_of(500, cpu_milli), 1);
        }
        assert!(mix.counts.len() <= MAX_SHAPES);
        assert!(mix.counts.contains_key(&share_of(500, 0)));
    }

    #[test]
    fn request_histogram_with_only_cpu_requests_counts_as_empty() {
        let mut mix = Mix::new();
        assert!(mix.is_empty());
        let mut cpu_only = share_of(1_000, 1_000);
        cpu_only.devices = 0;
        mix.observe(&cpu_only, 5);
        assert!(mix.is_empty());
        mix.observe(&share_of(10, 0), 1);
        assert!(!mix.is_empty());
    }
}
