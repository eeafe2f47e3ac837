//! An empty crate that avoids recompiling dependencies. `cargo test -p X` enables only the features that X needs, and
//! so rebuilds dozens of crates. Adding `-p workspace-features` enables the features of the whole workspace, which
//! reuses the existing build. `scripts/test` and `scripts/quickstart` do that.
//!
//! Cargo's `resolver.feature-unification = "workspace"` will replace this crate once that setting is stable.
