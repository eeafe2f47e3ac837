//! The HTTP operations for the trash and retention.

use super::{artifacts, items, models, retention, runs};
use crate::server::operations::Access::{Anyone, Owner};
use crate::server::operations::{Routes, routes};
use platform_spec::Role::{PlatformAdmin, Viewer};

pub(crate) fn authenticated_routes() -> Routes {
    routes! {
        Tracking:
        /// List deleted runs, artifacts or models
        list_trash = GET "/v1/trash", Anyone(Viewer) => items::list;
        /// Delete, restore or purge runs
        trash_runs = POST "/v1/trash/runs", Owner => runs::change;
        /// Delete, restore or purge artifacts of a run
        trash_artifacts = POST "/v1/trash/artifacts", Owner => artifacts::change;
        /// Delete, restore or purge a model or one of its versions
        trash_model = POST "/v1/trash/models", Owner => models::change;

        Tenants:
        /// Show the retention rules
        show_retention = GET "/v1/policy/retention", Anyone(Viewer) => retention::show;
        /// Replace the retention rules
        /// They also apply to files that are already stored. With `dry_run` it returns how much they would delete.
        set_retention = PUT "/v1/policy/retention", Anyone(PlatformAdmin) => retention::set;
    }
}
