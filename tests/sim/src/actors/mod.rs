//! How each part of the simulated cluster handles its events. Their data is in `state`.

mod coordinators;
mod faults;
mod files;
mod leaders;
mod nodes;
mod users;
mod watchers;
