//! Gives an agent the credentials with which it fetches a data set.

use crate::server::App;
use coordinator_core::nodes::AgentIdentity;
use platform_proto::agent::{GetDataAccessRequest, GetDataAccessResponse};
use platform_spec::RunId;
use tonic::Status;

/// Returns the tenant's credentials if the run reads the version, and is assigned to the agent or prefetching there.
pub(super) fn data_access(
    app: &App,
    agent: &AgentIdentity,
    request: &GetDataAccessRequest,
) -> Result<GetDataAccessResponse, Status> {
    let id = RunId(request.run);
    let not_here =
        || Status::failed_precondition(format!("{id} does not need this data set on this node"));
    app.driver.read(|state| {
        let run = state.runs().get(&id);
        let run = run.filter(|run| run.data().includes(run.tenant.as_str(), &request.sha256));
        let run = run.ok_or_else(not_here)?;
        let nodes = run
            .live_ranks()
            .map(|rank| &rank.node)
            .chain(run.prefetch_nodes());
        let sessions: Vec<_> = nodes
            .map(|node| app.agent_sessions.was_opened_by(node, agent))
            .collect();
        if !sessions.contains(&Some(true)) {
            return Err(if sessions.contains(&None) {
                Status::unavailable("the node has not opened its session yet")
            } else {
                not_here()
            });
        }
        let access = coordinator_services::datasets::access(state, &app.cipher, &run.tenant)
            .map_err(Status::not_found)?;
        Ok(GetDataAccessResponse {
            secrets: access.secrets.into_iter().collect(),
            allowed_networks: access.allowed_networks,
        })
    })
}
