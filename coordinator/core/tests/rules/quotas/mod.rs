//! Quotas and GPU memory caps.

mod memory_caps;
mod tenants;
