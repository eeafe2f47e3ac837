//! Measures the CPU time and memory of each run's processes from `/proc`.
//!
//! Cgroup statistics would be simpler, but the agent cannot always create a cgroup for a run outside a container.

use super::ownership::{ProcFs, Process, ProcessCache, ProcessSource, owner};
use agent_core::Key;
use agent_host::processes::{self, field};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The unit of times in `/proc/PID/stat`.
const TICK_US: u64 = 10_000;

#[derive(Debug, Clone, Copy, Default)]
struct Stat {
    parent: u32,
    group: u32,
    user_id: u32,
    started_us: u64,
    /// CPU time, including that of reaped children.
    cpu_us: u64,
}

impl Stat {
    fn read(folder: &Path) -> Option<Self> {
        let stat = fs::read_to_string(folder.join("stat")).ok()?;
        let ticks: u64 = (14..=17).filter_map(|number| field(&stat, number)).sum();
        Some(Self {
            parent: field(&stat, 4)?.try_into().ok()?,
            group: field(&stat, 5)?.try_into().ok()?,
            user_id: fs::metadata(folder).ok()?.uid(),
            started_us: field(&stat, 22)? * TICK_US,
            cpu_us: ticks * TICK_US,
        })
    }
}

/// A snapshot of processes, by process id.
#[derive(Debug, Default)]
pub struct ProcessTree(BTreeMap<u32, Stat>);

impl ProcessTree {
    /// Scans `/proc` once and returns the processes of each run, given its root processes.
    pub fn scan(roots: &BTreeMap<u32, Key>) -> BTreeMap<Key, Self> {
        let all = processes::all().filter_map(|(id, folder)| {
            Some((
                id.as_raw_nonzero().get().cast_unsigned(),
                Stat::read(&folder)?,
            ))
        });
        let mut all = Self(all.collect());
        let root_ids: BTreeSet<u32> = roots.keys().copied().collect();
        // Skip processes older than the oldest run, to avoid reading their environments.
        let starts = root_ids.iter().filter_map(|id| all.0.get(id));
        let oldest_us = starts.map(|stat| stat.started_us).min().unwrap_or(u64::MAX);
        all.0.retain(|_, stat| stat.started_us >= oldest_us);
        let lookup = ProcessCache::new(&all);
        let mut trees = BTreeMap::<Key, Self>::new();
        for (id, stat) in &all.0 {
            if let Some(key) = owner(*id, &root_ids, &lookup).and_then(|root| roots.get(&root)) {
                trees.entry(*key).or_default().0.insert(*id, *stat);
            }
        }
        trees
    }

    /// Returns the CLOCK_BOOTTIME at which the oldest process started.
    pub fn started_us(&self) -> Option<u64> {
        self.0.values().map(|stat| stat.started_us).min()
    }

    pub fn cpu_us_since(&self, earlier: &Self) -> u64 {
        let survivor = |id: u32| {
            let ancestors = std::iter::successors(Some(id), |id| Some(earlier.0.get(id)?.parent));
            ancestors.take(earlier.0.len()).find(|id| {
                let both = self.0.get(id).zip(earlier.0.get(id));
                both.is_some_and(|(now, then)| now.started_us == then.started_us)
            })
        };
        // The kernel adds an exited process's CPU time to the ancestor that reaps it. Avoid counting that time twice.
        let mut counted = BTreeMap::<u32, u64>::new();
        for (id, stat) in &earlier.0 {
            if let Some(survivor) = survivor(*id) {
                *counted.entry(survivor).or_default() += stat.cpu_us;
            }
        }
        let new_us = |(id, stat): (&u32, &Stat)| {
            stat.cpu_us
                .saturating_sub(counted.get(id).copied().unwrap_or(0))
        };
        self.0.iter().map(new_us).sum()
    }

    /// Returns resident memory. Several processes are summed by proportional set size, as forked workers share pages.
    pub fn memory_kib(&self) -> u64 {
        let of_process = |id: &u32| {
            let read = |file: &str, name: &str| -> Option<u64> {
                let text = fs::read_to_string(format!("/proc/{id}/{file}")).ok()?;
                let value = text.lines().find_map(|line| line.strip_prefix(name))?;
                value.split_whitespace().next()?.parse().ok()
            };
            let proportional = (self.0.len() > 1).then(|| read("smaps_rollup", "Pss:"));
            proportional.flatten().or_else(|| read("status", "VmRSS:"))
        };
        self.0.keys().filter_map(of_process).sum()
    }
}

impl ProcessSource for ProcessTree {
    fn process(&self, process: u32) -> Option<Process> {
        self.0.get(&process).map(|stat| Process {
            parent: stat.parent,
            group: stat.group,
            user_id: stat.user_id,
            command: String::new(),
        })
    }

    fn run_marker(&self, process: u32) -> Option<Vec<u8>> {
        ProcFs.run_marker(process)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a tree from (pid, parent pid, start time, CPU time) tuples.
    fn tree(processes: &[(u32, u32, u64, u64)]) -> ProcessTree {
        let stats = processes.iter().map(|&(id, parent, started_us, cpu_us)| {
            (
                id,
                Stat {
                    parent,
                    started_us,
                    cpu_us,
                    ..Stat::default()
                },
            )
        });
        ProcessTree(stats.collect())
    }

    #[test]
    fn cpu_time_of_exited_processes_counts_once() {
        let family = tree(&[(10, 1, 0, 5), (11, 10, 0, 20), (12, 11, 0, 100)]);
        assert_eq!(family.cpu_us_since(&ProcessTree::default()), 125);
        assert_eq!(family.cpu_us_since(&family), 0);
        assert_eq!(tree(&[(10, 1, 0, 132)]).cpu_us_since(&family), 7);
        // An orphan exits without passing its CPU time to a parent, and its pid is reused.
        let with_orphan = tree(&[(10, 1, 0, 5), (11, 1, 0, 900)]);
        assert_eq!(
            tree(&[(10, 1, 0, 8), (11, 10, 7, 4)]).cpu_us_since(&with_orphan),
            7
        );
    }
}
