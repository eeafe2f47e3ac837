//! Tests the framing of exec sessions and the latency buckets of traffic reports.

use platform_proto::agent::{ExecRequest, Terminal};
use platform_proto::frames::{FrameDecoder, encode};
use platform_proto::http::{latency_bucket, latency_bucket_end_us};

fn request(command: &str) -> ExecRequest {
    ExecRequest {
        request: 7,
        command: vec![command.to_owned()],
        terminal: Some(Terminal::default()),
        ..ExecRequest::default()
    }
}

#[test]
fn decodes_messages_across_chunk_boundaries() {
    let sent = [
        request("ls"),
        request(&"x".repeat(300)),
        ExecRequest::default(),
    ];
    let bytes: Vec<u8> = sent.iter().flat_map(|one| encode(one).to_vec()).collect();
    for piece in [1, 7, bytes.len()] {
        let mut decoder = FrameDecoder::default();
        let mut read = Vec::new();
        for piece in bytes.chunks(piece) {
            decoder.push(piece);
            while let Some(message) = decoder.take::<ExecRequest>().unwrap() {
                read.push(message);
            }
        }
        assert_eq!(read, sent);
    }
}

#[test]
fn rejects_malformed_and_oversized_frames() {
    let is_rejected = |bytes: &[u8]| {
        let mut decoder = FrameDecoder::default();
        decoder.push(bytes);
        decoder.take::<ExecRequest>().is_err()
    };
    assert!(is_rejected(&[0xff; 10]));
    assert!(is_rejected(&[0xff, 0xff, 0xff, 0x7f]));
    assert!(is_rejected(&[2, 0x0a, 0x7f]));
    assert!(!is_rejected(&[]));
}

#[test]
fn latency_falls_within_its_bucket_bounds() {
    for duration_us in [1_u64, 2, 3, 8, 9, 100, 1_000, 1_024, 65_536, 3_600_000_000] {
        let bucket = latency_bucket(duration_us);
        let exact = duration_us as f64;
        assert!(
            exact < latency_bucket_end_us(bucket) * (1.0 + 1e-9),
            "{duration_us}"
        );
        assert!(
            bucket == 0 || exact >= latency_bucket_end_us(bucket - 1) * (1.0 - 1e-9),
            "{duration_us}"
        );
    }
}
