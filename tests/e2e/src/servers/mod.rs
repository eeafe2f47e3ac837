//! Real storage servers that tests start.

pub mod minio;
pub mod postgres;
