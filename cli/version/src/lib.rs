//! The version that `platform --version` prints.
//!
//! This is a macro because a build script would recompile the whole command-line library after every commit. With the
//! macro, only the file that calls it depends on Git's files.

mod head;

use proc_macro::TokenStream;
use std::path::Path;

/// Expands to a string such as `0.2.0 (a4bea990 2026-12-26)`, or to `0.2.0` if the commit is unknown.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let mut version = env!("CARGO_PKG_VERSION").to_owned();
    let mut includes = String::new();
    // During macro expansion, `CARGO_MANIFEST_DIR` is the calling crate's folder, directly below the workspace root.
    let caller = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default();
    if let Some(head) = Path::new(&caller).parent().and_then(head::read) {
        version += &format!(" ({})", head.commit);
        // Include each watched file as an unused constant, so that Cargo recompiles the caller when the file changes.
        for file in head.watched {
            includes += &format!("const _: &[u8] = include_bytes!({file:?});");
        }
    }
    format!("{{ {includes} {version:?} }}")
        .parse()
        .expect("the block is valid Rust")
}
