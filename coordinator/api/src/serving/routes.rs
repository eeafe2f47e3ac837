//! The HTTP operations for deployments and gateways.

use super::{deployments, gateways, llm, token_usage};
use crate::server::operations::Access::{Anyone, Gateways, Owner, Tenant};
use crate::server::operations::{Routes, routes};
use crate::server::paths;
use platform_spec::Role::{Member, TenantAdmin, Viewer};

pub(crate) fn authenticated_routes() -> Routes {
    routes! {
        Deployments:
        /// List deployments
        list_deployments = GET "/v1/deployments", Anyone(Viewer) => deployments::list;
        /// Deploy a version of a registered model
        deploy_model = POST "/v1/deployments", Owner => deployments::deploy;
        /// Plan the service of a language model
        /// Chooses the engine and the files, and estimates the memory. It deploys nothing.
        plan_llm = POST "/v1/llm/plan", Anyone(Member) => llm::plan;
        /// Show the deployment of a model
        show_deployment = GET "/v1/deployments/{model}", Tenant(Viewer) => deployments::show;
        /// Follow the deployment of a model
        /// The response has a line for each change. It does not end by itself.
        watch_deployment = GET "/v1/deployments/{model}/watch", Tenant(Viewer) => deployments::watch;
        /// Show how many requests a model has served, minute by minute
        show_traffic = GET "/v1/deployments/{model}/traffic", Tenant(Viewer) => deployments::traffic;
        /// Show a language model's tokens by caller, and its limits
        /// Another tenant that called it in the period sees its own callers and limits.
        show_token_usage = GET "/v1/deployments/{model}/tokens", Tenant(Viewer) => token_usage::show;
        /// Set or remove a limit in tokens per minute
        limit_tokens = POST "/v1/deployments/{model}/limits", Owner => token_usage::limit;
        /// Scale, pause, resume, roll back, restart or stop a deployment, set its access, or mirror its traffic
        change_deployment = POST "/v1/deployments/{model}/{change}", Owner => deployments::change;
        /// List approvals of releases
        list_approvals = GET "/v1/approvals", Anyone(Viewer) => deployments::approvals;
        /// Approve or deny a release
        /// The user who requested the release cannot approve it, nor can a tenant-admin who issued their token.
        decide_approval = POST "/v1/approvals/{model}/{version}", Tenant(TenantAdmin) => deployments::decide_approval;

        Gateways:
        /// Read the routing table
        /// With `after`, the response waits up to 20 seconds for a newer table.
        read_routes = GET paths::ROUTES, Gateways => gateways::routes;
        /// Show how a replica exited, after a broken connection
        /// Blocks for up to 2 seconds, until the replica has exited.
        show_replica_end = GET "/v1/routes/replicas/{replica}", Gateways => gateways::replica_end;
        /// Report served requests
        report_traffic = POST paths::TRAFFIC, Gateways => gateways::traffic;
    }
}
