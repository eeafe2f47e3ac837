//! Collects the routes of all features, and generates from them the router, the OpenAPI document and the HTTP reference.

pub mod openapi;
pub mod reference;
pub mod router;
pub mod table;
