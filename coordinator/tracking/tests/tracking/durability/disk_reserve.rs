//! On a small real disk, neither blobs nor metrics use the space reserved for the Raft log.

use crate::accounting::restore::submitted;
use crate::{append, points_line};
use bytes::Bytes;
use coordinator_tracking::{BlobError, BlobStore, Database, DiskReserve, Tracking, TrackingError};
use futures::future::join_all;
use futures::stream;
use platform_e2e::small_disk;

const MIB: usize = 1 << 20;

#[tokio::test]
async fn concurrent_uploads_and_metrics_leave_reserved_disk_space_free() {
    let Some(disk) = small_disk(32) else {
        return;
    };
    let reserve = DiskReserve::new(&disk, &disk, 8 * MIB as u64).unwrap();
    let tracking = Tracking::open(&Database::sqlite(&disk))
        .await
        .unwrap()
        .with_reserve(reserve.clone());
    let store = BlobStore::open(&disk.join("blobs"))
        .await
        .unwrap()
        .with_reserve(reserve);
    let upload = |byte: u8, mib: usize| {
        let piece = Ok::<_, String>(Bytes::from(vec![byte; MIB]));
        store.put_unhashed(stream::iter(vec![piece; mib]), u64::MAX)
    };
    assert!(matches!(upload(0, 12).await, Err(BlobError::DiskFull)));
    assert!(
        !store.space().unwrap().is_full(),
        "the rejected upload should be deleted"
    );

    join_all((0..20).map(|byte| upload(byte, 1))).await;
    for byte in 20..30 {
        assert!(matches!(
            upload(byte, 1).await,
            Ok(_) | Err(BlobError::DiskFull)
        ));
    }
    let space = store.space().unwrap();
    assert!(
        space.is_full() && space.free_bytes >= 24 * MIB as u64,
        "{space:?}"
    );

    append(&tracking, "w-1", &points_line(1, "loss", 0, 3))
        .await
        .unwrap();
    std::fs::write(disk.join("ballast"), vec![1; 10 * MIB]).unwrap();
    let rejected = append(&tracking, "w-1", &points_line(2, "loss", 3, 3)).await;
    assert_eq!(rejected, Err(TrackingError::DiskFull));
    assert_eq!(tracking.export(&[submitted(1, 10)]).await, Ok(1));
}
