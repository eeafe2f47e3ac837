//! Client and server side of `ListBlobs`, which coordinators use to compare their blob stores.

use coordinator_tracking::{DiskSpace, Inventory};
use futures::{Stream, StreamExt as _, stream};
use platform_proto::peer::peer_service_client::PeerServiceClient;
use platform_proto::peer::{BlobList, DiskUsage, ListBlobsRequest};
use tonic::Status;
use tonic::transport::Channel;

/// Blob ids per message. They take 1 MiB, well below the gRPC message size limit.
const IDS_PER_MESSAGE: usize = 32_768;

pub(super) fn encode(
    inventory: Inventory,
    space: Option<DiskSpace>,
) -> impl Stream<Item = BlobList> {
    let disk = space.map(|space| DiskUsage {
        total_bytes: space.total_bytes,
        free_bytes: space.free_bytes,
        reserve_bytes: space.reserve_bytes,
    });
    let [stored, damaged] = [inventory.stored, inventory.damaged].map(|ids| {
        stream::iter(ids)
            .chunks(IDS_PER_MESSAGE)
            .map(Vec::into_flattened)
    });
    stream::iter([BlobList {
        disk,
        ..BlobList::default()
    }])
    .chain(stored.map(|stored| BlobList {
        stored,
        ..BlobList::default()
    }))
    .chain(damaged.map(|damaged| BlobList {
        damaged,
        ..BlobList::default()
    }))
}

pub async fn request(
    mut client: PeerServiceClient<Channel>,
) -> Result<(Inventory, Option<DiskSpace>), Status> {
    let mut messages = client.list_blobs(ListBlobsRequest {}).await?.into_inner();
    let (mut inventory, mut disk) = (Inventory::default(), None);
    while let Some(message) = messages.message().await? {
        inventory.stored.extend(message.stored.as_chunks::<32>().0);
        inventory
            .damaged
            .extend(message.damaged.as_chunks::<32>().0);
        disk = disk.or(message.disk);
    }
    let space = disk.map(|disk| DiskSpace {
        total_bytes: disk.total_bytes,
        free_bytes: disk.free_bytes,
        reserve_bytes: disk.reserve_bytes,
    });
    Ok((inventory, space))
}
