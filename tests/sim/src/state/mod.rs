//! The data and events of each actor. `World` owns them, and `actors` changes them.

pub mod coordinators;
pub mod faults;
pub mod files;
pub mod garbage;
pub mod nodes;
pub mod serving;
pub mod users;
pub mod watchers;
