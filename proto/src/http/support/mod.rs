//! Adoption reports, the directory of engineers and help requests.

mod adoption;
mod help;
mod people;

pub use adoption::*;
pub use help::*;
pub use people::*;
