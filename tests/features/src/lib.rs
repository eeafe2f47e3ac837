//! This crate has no code. Cargo enables the features that the selected packages need, so `cargo test -p X` compiles
//! dozens of dependencies again with fewer features. With `-p workspace-features` added, it selects the features of the
//! whole workspace and reuses what is built. `scripts/test` and `scripts/quickstart` do that.
//!
//! Cargo's `resolver.feature-unification = "workspace"` replaces this crate once it is stable.
