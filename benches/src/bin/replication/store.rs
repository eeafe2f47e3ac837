//! The interface through which the benchmark drives coordinators and etcd.

use anyhow::Result;

/// A replicated store of three members.
pub(crate) trait Store: Clone + Send + Sync + 'static {
    /// Writes a key, retrying until the write is acknowledged.
    fn write(&self, client: usize, key: u64) -> impl Future<Output = Result<()>> + Send;
    /// Returns the members' PIDs, starting with the leader's.
    fn processes(&self) -> impl Future<Output = Result<Vec<u32>>> + Send;
    /// Kills the leader and returns its member number.
    fn kill_leader(&self) -> impl Future<Output = Result<usize>> + Send;
    /// Restarts a member and waits until it has rejoined.
    fn restart_member(&self, member: usize) -> impl Future<Output = Result<()>> + Send;
}
