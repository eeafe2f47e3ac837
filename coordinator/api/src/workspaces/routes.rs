//! The HTTP operations for workspaces.

use super::handlers;
use crate::server::operations::Access::Anyone;
use crate::server::operations::{Routes, routes};
use platform_spec::Role::{Member, Viewer};

pub(crate) fn authenticated_routes() -> Routes {
    routes! {
        Workspaces:
        /// List the caller's workspaces
        list_workspaces = GET "/v1/workspaces", Anyone(Viewer) => handlers::list;
        /// Show a workspace
        show_workspace = GET "/v1/workspaces/{workspace}", Anyone(Viewer) => handlers::show;
        /// Start a workspace, and create it if needed
        start_workspace = POST "/v1/workspaces/{workspace}/start", Anyone(Member) => handlers::start;
        /// Stop a workspace
        /// Its files are stored once it has no `run` and `folder.is_saving` is false.
        stop_workspace = POST "/v1/workspaces/{workspace}/stop", Anyone(Member) => handlers::stop;
        /// Delete a stopped workspace and its files
        delete_workspace = DELETE "/v1/workspaces/{workspace}", Anyone(Member) => handlers::delete;
    }
}
