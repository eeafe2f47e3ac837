//! Keeps `generated/` in step with `proto/`.
//!
//! The Rust code is committed, because compiling its generator would slow every first build. The feature `generate`
//! rewrites it, with protox in place of a system protoc. Without the feature, outdated code fails the build.

use std::error::Error;
use std::fs;

const SOURCES: [&str; 2] = [
    "platform/agent/v1/agent.proto",
    "platform/peer/v1/peer.proto",
];
const CHECKSUM_FILE: &str = "generated/sources.crc32";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");

    #[cfg(feature = "generate")]
    generate()?;

    if fs::read_to_string(CHECKSUM_FILE)? != checksum()? {
        return Err(
            "a .proto file has changed; run: cargo check -p platform-proto --features generate"
                .into(),
        );
    }
    Ok(())
}

/// Ignores line endings, which Git may convert.
fn checksum() -> Result<String, Box<dyn Error>> {
    let mut text = String::new();
    for source in SOURCES {
        text += &fs::read_to_string(format!("proto/{source}"))?.replace('\r', "");
    }

    let crc = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);
    Ok(format!("{:08x}", crc.checksum(text.as_bytes())))
}

#[cfg(feature = "generate")]
fn generate() -> Result<(), Box<dyn Error>> {
    tonic_prost_build::configure()
        .out_dir("generated")
        // Use `Bytes` for blob content, so that it is decoded without a copy.
        .bytes("PutBlobChunk.content")
        .bytes("BlobChunk.content")
        .compile_fds(protox::compile(SOURCES, ["proto"])?)?;

    Ok(fs::write(CHECKSUM_FILE, checksum()?)?)
}
