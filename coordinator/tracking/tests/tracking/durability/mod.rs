//! Acknowledged writes survive crashes, full disks, outages and concurrent coordinators.

mod corruption;
mod crash;
mod disk_reserve;
pub(crate) mod faults;
mod outage;
mod shared_database;
