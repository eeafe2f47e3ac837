//! Decides when to replace a replica that stays unhealthy.
