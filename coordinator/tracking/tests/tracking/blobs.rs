//! Blob store integrity: a blob is either complete and matches its hash, or is absent.

use crate::durability::faults::fill_disk;
use bytes::Bytes;
use coordinator_tracking::{BlobError, BlobStore, PutOutcome};
use futures::future::join_all;
use futures::{TryStreamExt, stream};
use platform_e2e::{Load, ReadOnly, WriteOutcome, small_disk};
use sha2::{Digest, Sha256};
use std::path::Path;

// SHA-256 of "hello" and of the empty string.
const HELLO: &str = "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";
const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

fn bytes(chunks: &[&'static str]) -> impl futures::Stream<Item = Result<Bytes, String>> + use<> {
    stream::iter(
        chunks
            .iter()
            .map(|chunk| Ok(Bytes::from_static(chunk.as_bytes())))
            .collect::<Vec<_>>(),
    )
}

async fn read(store: &BlobStore, sha256: &str) -> Result<Vec<u8>, BlobError> {
    let chunks: Vec<Bytes> = store.get(sha256).await?.try_collect().await?;
    Ok(chunks.concat())
}

fn sha256_hex(bytes: &[u8]) -> String {
    let hash = Sha256::digest(bytes);
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn files(folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.push(path.file_name().unwrap().to_str().unwrap().to_owned());
        }
    }
    found
}

#[tokio::test]
async fn stored_blob_is_read_back_unchanged_and_can_be_stored_twice() {
    let folder = tempfile::tempdir().unwrap();
    let store = BlobStore::open(folder.path()).await.unwrap();
    assert!(!store.exists(HELLO).await.unwrap());
    let put = store
        .put(HELLO, bytes(&["he", "", "llo"]), 5)
        .await
        .unwrap();
    assert_eq!(
        put,
        PutOutcome {
            size_bytes: 5,
            existed: false
        }
    );
    assert_eq!(store.size(HELLO).await.unwrap(), Some(5));
    assert_eq!(read(&store, HELLO).await.unwrap(), b"hello");
    let put = store.put(HELLO, bytes(&["hello"]), 5).await.unwrap();
    assert_eq!(
        put,
        PutOutcome {
            size_bytes: 5,
            existed: true
        }
    );
    let wrong = store.put(HELLO, bytes(&["other"]), 5).await;
    assert!(matches!(wrong, Err(BlobError::Mismatch { .. })));
    assert_eq!(read(&store, HELLO).await.unwrap(), b"hello");
    assert!(folder.path().join("2c").join(&HELLO[2..]).is_file());
    store.put(EMPTY, bytes(&[]), 0).await.unwrap();
    assert_eq!(read(&store, EMPTY).await.unwrap(), b"");
}

#[tokio::test]
async fn failed_upload_leaves_no_files() {
    let folder = tempfile::tempdir().unwrap();
    let store = BlobStore::open(folder.path()).await.unwrap();
    let wrong = store.put(HELLO, bytes(&["hullo"]), 5).await;
    assert!(matches!(wrong, Err(BlobError::Mismatch { .. })));
    let long = store.put(HELLO, bytes(&["hel", "lo"]), 4).await;
    assert!(matches!(long, Err(BlobError::TooLarge { limit_bytes: 4 })));
    let broken = stream::iter([Ok(Bytes::from_static(b"hel")), Err("reset by peer")]);
    let broken = store.put(HELLO, broken, 5).await;
    assert!(matches!(broken, Err(BlobError::Source(reason)) if reason == "reset by peer"));
    assert!(!store.exists(HELLO).await.unwrap());
    assert_eq!(files(folder.path()), Vec::<String>::new());
    assert!(matches!(
        read(&store, HELLO).await,
        Err(BlobError::NotFound(_))
    ));
}

#[tokio::test]
async fn rejects_names_that_are_not_sha256_hashes() {
    let folder = tempfile::tempdir().unwrap();
    let store = BlobStore::open(folder.path()).await.unwrap();
    for bad in [
        "",
        "../../etc/passwd",
        &HELLO[1..],
        &HELLO.to_uppercase(),
        &format!("{}/x", &HELLO[2..]),
    ] {
        assert!(
            matches!(
                store.put(bad, bytes(&["x"]), 9).await,
                Err(BlobError::Name(_))
            ),
            "{bad}"
        );
        assert!(
            matches!(store.exists(bad).await, Err(BlobError::Name(_))),
            "{bad}"
        );
        assert!(
            matches!(read(&store, bad).await, Err(BlobError::Name(_))),
            "{bad}"
        );
    }
}

#[tokio::test]
async fn opening_the_store_removes_partial_uploads() {
    let folder = tempfile::tempdir().unwrap();
    let store = BlobStore::open(folder.path()).await.unwrap();
    store.put(HELLO, bytes(&["hello"]), 5).await.unwrap();
    std::fs::write(
        folder.path().join("2c").join(format!("{}#1", &EMPTY[2..])),
        b"half",
    )
    .unwrap();
    let store = BlobStore::open(folder.path()).await.unwrap();
    assert_eq!(files(folder.path()), [&HELLO[2..]]);
    assert_eq!(read(&store, HELLO).await.unwrap(), b"hello");
}

#[tokio::test]
async fn corrupt_blob_is_reported_and_can_be_reuploaded() {
    let folder = tempfile::tempdir().unwrap();
    let store = BlobStore::open(folder.path()).await.unwrap();
    let file = folder.path().join("2c").join(&HELLO[2..]);
    for damage in ["", "hel", "hellO", "hello\0"] {
        store.put(HELLO, bytes(&["hello"]), 5).await.unwrap();
        assert_eq!(read(&store, HELLO).await.unwrap(), b"hello");
        std::fs::write(&file, damage).unwrap();
        let damaged = read(&store, HELLO).await;
        assert!(
            matches!(&damaged, Err(BlobError::Damaged { sha256, .. }) if sha256 == HELLO),
            "{damaged:?}"
        );
        assert!(!store.exists(HELLO).await.unwrap());
        let again = read(&store, HELLO).await;
        assert!(matches!(again, Err(BlobError::Damaged { .. })), "{again:?}");
    }
}

#[tokio::test]
async fn put_repairs_truncated_corrupt_or_deleted_blob() {
    let folder = tempfile::tempdir().unwrap();
    let store = BlobStore::open(folder.path()).await.unwrap();
    let blobs: Vec<Bytes> = (0..24_u8)
        .map(|number| vec![number; 40_000].into())
        .collect();
    let put = async |blob: &Bytes| {
        let content = stream::iter([Ok::<_, String>(blob.clone())]);
        store
            .put(&sha256_hex(blob), content, u64::MAX)
            .await
            .unwrap();
    };
    for round in 0..5 {
        // Upload each blob twice concurrently, like two runs with identical weights.
        join_all(blobs.iter().chain(&blobs).map(&put)).await;
        for (number, blob) in blobs.iter().enumerate() {
            let sha256 = sha256_hex(blob);
            assert_eq!(read(&store, &sha256).await.unwrap(), *blob, "{round}");
            let file = folder.path().join(&sha256[..2]).join(&sha256[2..]);
            match (number + round) % 4 {
                0 => std::fs::write(&file, &blob[..20_000]).unwrap(),
                1 => std::fs::write(&file, [&blob[1..], b"x"].concat()).unwrap(),
                2 => std::fs::remove_file(&file).unwrap(),
                _ => {}
            }
        }
    }
}

#[tokio::test]
async fn reader_of_old_corrupt_copy_does_not_remove_repaired_blob() {
    let folder = tempfile::tempdir().unwrap();
    let store = BlobStore::open(folder.path()).await.unwrap();
    let blob = Bytes::from(vec![7; 400_000]);
    let sha256 = sha256_hex(&blob);
    let file = folder.path().join(&sha256[..2]).join(&sha256[2..]);
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(&file, vec![8; 400_000]).unwrap();
    let mut slow = store.get(&sha256).await.unwrap();
    assert!(slow.try_next().await.unwrap().is_some());
    let content = stream::iter([Ok::<_, String>(blob.clone())]);
    store.put(&sha256, content, u64::MAX).await.unwrap();
    let rest = slow.try_collect::<Vec<_>>().await;
    assert!(matches!(rest, Err(BlobError::Damaged { .. })), "{rest:?}");
    assert_eq!(read(&store, &sha256).await.unwrap(), blob);
}

/// A disk fault injected during uploads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Full,
    ReadOnly,
    Truncation,
    BitFlip,
}

#[test]
fn disk_faults_under_load_never_lose_blobs_silently() {
    if let Some(disk) = small_disk(256) {
        for fault in [
            Fault::Full,
            Fault::ReadOnly,
            Fault::Truncation,
            Fault::BitFlip,
        ] {
            run_with_fault(&disk, fault);
        }
    }
}

fn test_blob(sender: usize, number: u64) -> Bytes {
    format!("{number} of {sender}, ").repeat(1000).into()
}

#[tokio::main(flavor = "current_thread")]
async fn run_with_fault(disk: &Path, fault: Fault) {
    let folder = disk.join("blobs");
    let store = BlobStore::open(&folder).await.unwrap();
    let put = async |sender, number| {
        let blob = test_blob(sender, number);
        let content = stream::iter([Ok::<_, String>(blob.clone())]);
        match store.put(&sha256_hex(&blob), content, u64::MAX).await {
            Ok(_) => WriteOutcome::Acknowledged(number),
            Err(BlobError::DiskFull) if fault == Fault::Full => WriteOutcome::Rejected,
            Err(BlobError::Unavailable(_)) if fault == Fault::ReadOnly => WriteOutcome::Rejected,
            Err(error) => WriteOutcome::Failed(error.to_string()),
        }
    };
    let load = Load::during(4, put, async |load| {
        match fault {
            Fault::Full => {
                fill_disk(&disk.join("filler"));
                load.wait_for_rejections().await;
                std::fs::remove_file(disk.join("filler")).unwrap();
            }
            Fault::ReadOnly => {
                let _locked = ReadOnly::new(&folder);
                load.wait_for_rejections().await;
            }
            Fault::Truncation | Fault::BitFlip => {
                for sender in 0..4 {
                    let sha256 = sha256_hex(&test_blob(sender, 2));
                    let file = folder.join(&sha256[..2]).join(&sha256[2..]);
                    let mut bytes = std::fs::read(&file).unwrap();
                    match fault {
                        Fault::Truncation => bytes.truncate(5000),
                        _ => bytes[5000] ^= 1,
                    }
                    std::fs::write(&file, bytes).unwrap();
                }
            }
        }
        load.wait_for_acks().await;
    })
    .await;
    assert_eq!(load.failures(), [] as [&str; 0], "{fault:?}");
    let is_damaged = matches!(fault, Fault::Truncation | Fault::BitFlip);
    for (sender, acked) in load.acknowledged().into_iter().enumerate() {
        for number in 1..=acked {
            let blob = test_blob(sender, number);
            match read(&store, &sha256_hex(&blob)).await {
                Ok(bytes) => assert_eq!(bytes, blob),
                Err(BlobError::Damaged { sha256, .. }) if is_damaged && number == 2 => {
                    assert_eq!(sha256, sha256_hex(&blob));
                }
                lost => panic!("{fault:?}, blob {number} of {sender}: {lost:?}"),
            }
        }
    }
    BlobStore::open(&folder).await.unwrap();
    let unfinished = files(&folder)
        .into_iter()
        .find(|name| name.starts_with(".tmp"));
    assert_eq!(unfinished, None);
    std::fs::remove_dir_all(folder).unwrap();
}

#[tokio::test]
async fn concurrent_identical_uploads_both_succeed() {
    let folder = tempfile::tempdir().unwrap();
    let store = BlobStore::open(folder.path()).await.unwrap();
    let (one, other) = tokio::join!(
        store.put(HELLO, bytes(&["hel", "lo"]), 5),
        store.put(HELLO, bytes(&["hello"]), 5)
    );
    one.unwrap();
    other.unwrap();
    assert_eq!(files(folder.path()), [&HELLO[2..]]);
}

#[tokio::test]
async fn large_blob_is_streamed_in_chunks() {
    let chunk = Bytes::from(vec![7_u8; 300_000]);
    let sha256 = sha256_hex(&vec![7; 9_000_000]);
    let folder = tempfile::tempdir().unwrap();
    let store = BlobStore::open(folder.path()).await.unwrap();
    let chunks = stream::iter((0..30).map(|_| Ok::<_, String>(chunk.clone())));
    let put = store.put(&sha256, chunks, u64::MAX).await.unwrap();
    assert_eq!(put.size_bytes, 9_000_000);
    assert_eq!(read(&store, &sha256).await.unwrap(), vec![7_u8; 9_000_000]);
}
