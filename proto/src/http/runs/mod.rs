//! Runs, and the arrays, pipelines and schedules that start them.

mod arrays;
mod changes;
mod decisions;
mod history;
mod lifecycle;
mod pipelines;
mod saved_folder;
mod schedules;
mod search;
mod workspaces;

pub use arrays::*;
pub use changes::*;
pub use decisions::*;
pub use history::*;
pub use lifecycle::*;
pub use pipelines::*;
pub use saved_folder::*;
pub use schedules::*;
pub use search::*;
pub use workspaces::*;
