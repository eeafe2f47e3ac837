//! Keeps a clustered coordinator's certificate, CA and addresses in agreement with the replicated state.

use super::encryption::SecretCipher;
use super::keys::open_ca;
use super::member::{Member, MemberError, MemberInfo};
use coordinator_driver::DriverHandle;
use coordinator_driver::peers::Peers;
use http::Method;
use platform_proto::http::{ClusterView, CoordinatorAnnouncement};
use platform_spec::{FEATURE_LEVEL, OPERATIONS_LEVEL};
use platform_transport::{CERTIFICATE_LIFETIME, CallError, call};
use std::sync::Arc;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the driver stops.
pub async fn maintain(member: Arc<Member>, driver: DriverHandle, peers: Peers) {
    let mut renewals = tokio::time::interval(CERTIFICATE_LIFETIME / 2);
    renewals.tick().await;
    let mut applied = driver.watch();
    let mut info = member.info.clone();
    loop {
        applied.borrow_and_update();
        let mut has_failed = false;
        for (result, task) in [
            (adopt_ca(&member, &driver), "store the new CA"),
            (
                forget_moves(&member, &mut info, &driver, &peers),
                "store the addresses of peers",
            ),
            (
                announce(&member, &driver).await,
                "announce this coordinator's address and feature level",
            ),
        ] {
            if let Err(error) = result {
                tracing::warn!(%error, "failed to {task}");
                has_failed = true;
            }
        }
        tokio::select! {
            _ = renewals.tick() => {
                if let Err(error) = member.renew() {
                    tracing::error!(%error, "failed to renew the certificate; the current one expires in 12 hours");
                }
            }
            () = tokio::time::sleep(RETRY_INTERVAL), if has_failed => {}
            changed = applied.changed(), if !has_failed => if changed.is_err() {
                return;
            },
        }
    }
}

/// Switches to the CA in the replicated state, if it is newer than this coordinator's.
pub fn adopt_ca(member: &Member, driver: &DriverHandle) -> Result<(), MemberError> {
    let generation = member.ca().keys().generation;
    let newer = driver.read(|state| {
        let ca = state.cluster().ca.as_ref();
        ca.filter(|ca| ca.generation > generation).cloned()
    });
    let Some(newer) = newer else {
        return Ok(());
    };
    let cipher = SecretCipher::new(&member.keys().secrets_key);
    member.set_ca(open_ca(&cipher, &newer).ok_or(MemberError::WrongKey)?)
}

/// Drops each address override once the state has that address, so that it cannot hide a later move.
fn forget_moves(
    member: &Member,
    info: &mut MemberInfo,
    driver: &DriverHandle,
    peers: &Peers,
) -> Result<(), MemberError> {
    if info.moved.is_empty() {
        return Ok(());
    }
    let mut updated = info.clone();
    let known = driver.read(|state| state.cluster().coordinators.clone());
    updated
        .moved
        .retain(|id, address| known.get(id).is_none_or(|one| one.address != *address));
    if updated != *info {
        member.save_info(&updated)?;
        peers.set_moved(updated.moved.clone());
        *info = updated;
    }
    Ok(())
}

/// Reports this coordinator's address and feature level to the leader, if the state has others.
async fn announce(member: &Member, driver: &DriverHandle) -> Result<(), MemberError> {
    let MemberInfo { id, address, .. } = &member.info;
    let outdated = driver.read(|state| {
        // A coordinator that is not yet or no longer a member has nothing to announce.
        let known = state.cluster().coordinators.get(id)?;
        let is_outdated = known.address != *address || known.feature_level != FEATURE_LEVEL;
        is_outdated.then(|| state.cluster().clone())
    });
    let Some(cluster) = outdated else {
        return Ok(());
    };
    // Its own API goes first, so that an address at which nothing responds is never announced.
    let result = announce_to(member, address).await;
    // A coordinator that has moved does not hear from the leader, and needs a peer to forward the request. Older peers
    // would forward it in their own name.
    if matches!(result, Err(CallError::Rejected(_))) && cluster.supports(OPERATIONS_LEVEL) {
        for (peer, known) in &cluster.coordinators {
            let address = member.info.moved.get(peer).unwrap_or(&known.address);
            if peer != id && announce_to(member, address).await.is_ok() {
                return Ok(());
            }
        }
    }
    Ok(result?)
}

async fn announce_to(member: &Member, address: &str) -> Result<(), CallError> {
    let body = CoordinatorAnnouncement {
        address: member.info.address.clone(),
        feature_level: FEATURE_LEVEL,
    };
    let path = "/v1/cluster/self";
    let _: ClusterView = call(member.connector()?, address, Method::PUT, path, &body).await?;
    Ok(())
}
