//! The HTTP operations for data sets.

use super::{deletion, registry, resolution};
use crate::server::operations::Access::{Anyone, Owner, Tenant};
use crate::server::operations::{Routes, routes};
use platform_spec::Role::{Member, Viewer};

pub(crate) fn authenticated_routes() -> Routes {
    routes! {
        DataSets:
        /// Get the current version of a data source
        /// URLs are listed with the tenant's secrets.
        resolve_data = POST "/v1/data/resolve", Anyone(Member) => resolution::resolve;
        /// List a tenant's registered data sets
        list_data_sets = GET "/v1/tenants/{tenant}/data", Tenant(Viewer) => registry::list;
        /// Show a data set, or one version such as `reviews@3`
        show_data_set = GET "/v1/tenants/{tenant}/data/{data}", Tenant(Viewer) => registry::show;
        /// Register a version of a data set
        /// If the response lists missing files, upload them as blobs and repeat the request.
        add_data_set = POST "/v1/tenants/{tenant}/data/{data}", Tenant(Member) => registry::add;
        /// Permanently delete a data set, or one version
        delete_data_set = DELETE "/v1/tenants/{tenant}/data/{data}", Owner => deletion::delete;
    }
}
