//! Quotas and GPU memory caps.

mod charges;
mod memory_caps;
mod spending;
mod tenants;
