//! Gives free capacity to waiting runs in fair-share order.

mod defragmentation;
mod device_models;
mod fair_share;
mod nominations;
mod pass;
mod tenant_cursor;
mod tenant_order;
mod usage_limits;

pub(crate) use fair_share::borrowing_score;
pub(crate) use fair_share::{Phase, PlannedUsage, ShareKey};
pub(crate) use nominations::Nomination;
pub(crate) use pass::Pass;
