//! Event handlers of the simulated actors. Their data types are in `state`.

mod coordinators;
mod faults;
mod files;
mod garbage;
mod leaders;
mod nodes;
mod owners;
mod replicas;
mod stages;
mod users;
mod watchers;
