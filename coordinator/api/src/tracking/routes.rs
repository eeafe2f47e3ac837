//! The HTTP operations for tracked runs, models and blobs.

use super::{annotations, blobs, handlers, saved_views, visibility};
use crate::server::operations::Access::{Anyone, Owner, Tenant};
use crate::server::operations::{Routes, routes};
use platform_spec::Role::{Member, Viewer};

pub(crate) fn authenticated_routes() -> Routes {
    routes! {
        Tracking:
        /// List tracked runs, newest first
        list_tracked_runs = GET "/v1/tracking", Anyone(Viewer) => handlers::list;
        /// Show what a run has recorded: parameters, metrics, files and models
        show_tracked_run = GET "/v1/tracking/{run}", Tenant(Viewer) => handlers::show;
        /// Read the values of a metric
        read_metric = GET "/v1/tracking/{run}/metrics", Tenant(Viewer) => handlers::series;
        /// Store records of a run
        /// The SDK writes them: one JSON object on each line, as docs/reference/journal.md describes. Records that are
        /// stored already are skipped.
        append_journal = POST "/v1/tracking/{run}/journal", Owner => handlers::append;
        /// Change a run's name, tags or note
        /// Works for submitted and tracked runs in any state. Bills keep the name and cost tags of the submission.
        annotate_run = POST "/v1/tracking/{run}/annotations", Owner => annotations::change;
        /// Share a run with its tenant, or make it private
        /// Applies to runs tracked outside the platform, with their nested runs.
        set_run_visibility = PUT "/v1/tracking/{run}/visibility", Owner => visibility::set;
        /// List your saved views of runs, and those shared in your tenant
        list_saved_views = GET "/v1/saved-views", Anyone(Viewer) => saved_views::list;
        /// Save a view of runs
        /// Replaces your view of the same name. A user can have 50 views.
        save_view = POST "/v1/saved-views", Anyone(Viewer) => saved_views::save;
        /// Delete one of your saved views
        /// Administrators can also delete the views that are shared in their own tenant.
        delete_saved_view = DELETE "/v1/saved-views/{view}", Anyone(Viewer) => saved_views::remove;
        /// List registered models
        list_models = GET "/v1/models", Anyone(Viewer) => handlers::models;
        /// Show a registered model with its versions
        show_model = GET "/v1/models/{model}", Anyone(Viewer) => handlers::model;
    }
}

/// Blob operations, which stream their bodies and have a separate size limit.
pub(crate) fn blob_routes() -> Routes {
    routes! {
        Files:
        /// Download a blob
        /// A tenant can read the blobs that it has uploaded, and those of runs and models that it may see. HEAD returns
        /// whether the blob exists, and its size. A `Range` header with one range gives status 206.
        read_blob = GET "/v1/blobs/{sha256}", Tenant(Viewer) => blobs::get;
        /// Upload a blob: a packed project folder, a file of a run or of a model
        /// At most 64 GiB. Uploading it again is harmless.
        write_blob = PUT "/v1/blobs/{sha256}", Anyone(Member) => blobs::put;
        /// Get a presigned URL for downloading a large blob from the bucket
        /// The URL is valid for 15 minutes. Check the SHA-256 of what you download.
        locate_blob = GET "/v1/blobs/{sha256}/location", Tenant(Viewer) => blobs::locate;
        /// Start or resume an upload of a large blob to the bucket
        /// Send the listed parts to their presigned URLs, and repeat the request until the state is `stored`. If the
        /// parts do not have this SHA-256, they are deleted and the request fails.
        upload_blob_parts = POST "/v1/blobs/{sha256}/upload", Anyone(Member) => blobs::upload;
    }
}
