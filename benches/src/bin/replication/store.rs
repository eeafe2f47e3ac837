//! The interface through which the benchmark drives coordinators and etcd.

use anyhow::Result;

/// A replicated store of three members.
pub(crate) trait Store: Clone + Send + Sync + 'static {
    /// Writes once more if need be, until it is acknowledged.
    fn write(&self, client: usize, key: u64) -> impl Future<Output = Result<()>> + Send;
    /// The processes of the members, the leader's first.
    fn processes(&self) -> impl Future<Output = Result<Vec<u32>>> + Send;
    /// Kills the leader; answers who it was.
    fn kill_leader(&self) -> impl Future<Output = Result<usize>> + Send;
    /// Brings a member back, and waits until it follows.
    fn restart_member(&self, member: usize) -> impl Future<Output = Result<()>> + Send;
}
