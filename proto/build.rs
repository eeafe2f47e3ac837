//! Generates the messages from `proto/` with protox, so that no system protoc is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(
        [
            "platform/agent/v1/agent.proto",
            "platform/peer/v1/peer.proto",
        ],
        ["proto"],
    )?;
    tonic_prost_build::configure()
        // Use `Bytes` for blob content, so that it is decoded without a copy.
        .bytes("PutBlobChunk.content")
        .bytes("BlobChunk.content")
        .compile_fds(descriptors)?;
    Ok(())
}
