//! What the end-to-end tests and the benches stand on: real processes of the real binary, each in a
//! folder of its own, a plain HTTP client, and waiting for conditions with a deadline.
//!
//! It deliberately knows nothing of our crates: what it sees is what a user or a program sees.

mod binary;
pub mod cluster;
pub mod docker_daemon;
pub mod http;
pub mod linearizability;
pub mod load;
pub mod network_namespaces;
pub mod overlap_probe;
mod package_indexes;
pub mod platform;
pub mod ports;
pub mod postgres;
pub mod preconditions;
pub mod proxy;
pub mod random;
pub mod second_node;
pub mod skip;
pub mod small_disk;
pub mod wait;

pub use binary::binary;
pub use cluster::{Administrator, Cluster};
pub use docker_daemon::{Engine, require_docker};
pub use http::{Http, Reply};
pub use linearizability::{Did, History};
pub use load::{Answer, Load};
pub use overlap_probe::Exclusive;
pub use package_indexes::two_indexes;
pub use platform::{Finished, Options, Platform, finish};
pub use postgres::Postgres;
pub use proxy::{Proxy, Way};
pub use second_node::SecondNode;
pub use skip::{skip, skip_part};
pub use small_disk::{ReadOnly, small_disk};
pub use wait::eventually;
