//! The HTTP operations for costs and budgets.

use super::{budgets, finance, report, waste};
use crate::server::operations::Access::Anyone;
use crate::server::operations::{Routes, routes};
use platform_spec::Role::{PlatformAdmin, Viewer};

pub(crate) fn authenticated_routes() -> Routes {
    routes! {
        Costs:
        /// Report costs
        /// The report covers the tenant of the caller. Administrators also see the tenants below theirs.
        report_cost = GET "/v1/cost", Anyone(Viewer) => report::cost;
        /// List the keys of the cost tags in use
        list_cost_tags = GET "/v1/cost/tags", Anyone(Viewer) => report::tag_keys;
        /// Split costs into useful time and kinds of waste
        report_waste = GET "/v1/cost/waste", Anyone(Viewer) => waste::waste;
        /// Download the costs of a month as a FOCUS 1.2 file
        /// It covers the same tenants as the cost report. Only platform administrators get the rows of idle GPUs.
        export_cost = GET "/v1/cost/export", Anyone(Viewer) => finance::export;
        /// Report the costs of a month by cost centre
        /// It covers the same tenants as the cost report. Only platform administrators see the shared cost.
        report_chargeback = GET "/v1/cost/chargeback", Anyone(Viewer) => finance::chargeback;
        /// List prices and discounts over time
        list_prices = GET "/v1/prices", Anyone(Viewer) => finance::prices;
        /// Show the time zone of costs, budgets and prices
        show_time_zone = GET "/v1/time-zone", Anyone(Viewer) => finance::time_zone;
        /// List budgets
        list_budgets = GET "/v1/budgets", Anyone(Viewer) => budgets::list;
        /// Create or replace a budget
        set_budget = PUT "/v1/budgets/{budget}", Anyone(PlatformAdmin) => budgets::set;
        /// Remove a budget
        remove_budget = DELETE "/v1/budgets/{budget}", Anyone(PlatformAdmin) => budgets::remove;
    }
}
