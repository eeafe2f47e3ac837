//! Triggers a rebuild when the embedded templates change.

fn main() {
    println!("cargo:rerun-if-changed=../../templates");
}
