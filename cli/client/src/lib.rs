//! The API client of the command line, its configuration, and the parsers of option values.

mod authority;
pub mod blobs;
pub mod checksum;
pub mod client;
pub mod config;
mod global;
pub mod parse;
mod paths;
pub mod time_zone;

pub use authority::fetch_ca_certificate;
pub use client::{Client, Payload, describe_transport_error, last_endpoint, random_hex};
pub use global::{Global, TYPED_TOKEN};
pub use paths::{escape, is_array, run_path, with_query};
pub use platform_transport::Proxy;
