//! Validates a policy's discounts, cost centres and shared cost.

use crate::quotas::TenantTree;
use crate::{Rejection, Selector, ensure, list};
use platform_spec::{Policy, SharedCost, TenantName, is_name};

/// Maximum number of discounts. All of them are scanned each time a run starts.
const MAX_DISCOUNTS: usize = 200;
const MAX_COST_CENTRE_RULES: usize = 2_000;
const MAX_TEXT_BYTES: usize = 128;
/// Largest allowed monthly cost of the platform itself: one billion in its currency.
const MAX_PLATFORM_COST_MICRO: u64 = 1_000_000_000_000_000;

/// Rejects out-of-range values and rules that can never match.
pub fn check(policy: &Policy, tenants: &TenantTree) -> Result<(), Rejection> {
    let finance = &policy.finance;
    for (count, max, what) in [
        (finance.discounts.len(), MAX_DISCOUNTS, "discounts"),
        (
            finance.cost_centres.len(),
            MAX_COST_CENTRE_RULES,
            "cost centre rules",
        ),
    ] {
        ensure(count <= max, || {
            Rejection::invalid(format!("too many {what}: {count}")).allowed(format!("up to {max}"))
        })?;
    }
    let check_tenant = |name: &str| {
        ensure(tenants.contains_key(name), || {
            Rejection::invalid(format!("tenant {name:?} does not exist"))
                .allowed(list(tenants.keys().map(TenantName::as_str)))
                .hint("see the tenants with: platform tenants list")
        })
    };
    for (selector, percent) in &finance.discounts {
        match Selector::parse(selector) {
            Some(Selector::Tenant(name)) => check_tenant(name)?,
            Some(Selector::Priority(class)) => {
                ensure(policy.priority_classes.contains_key(class), || {
                    Rejection::invalid(format!(
                        "priority class {class:?} has a discount but does not exist"
                    ))
                    .allowed(list(policy.priority_classes.keys().map(String::as_str)))
                    .hint(
                        "to remove a class, remove its discount too: --no-discount priority:CLASS",
                    )
                })?;
            }
            // Reject discounts by tag, because users choose their own tags.
            Some(Selector::Tag(..)) | None => {
                return Err(Rejection::invalid(format!(
                    "cannot set a discount for {selector:?}: unsupported selector"
                ))
                .allowed("tenant:NAME, priority:CLASS"));
            }
        }
        ensure((1..=100).contains(percent), || {
            Rejection::invalid(format!("a discount of {percent} % is out of range"))
                .allowed("1 to 100")
        })?;
    }
    for (selector, centre) in &finance.cost_centres {
        match Selector::parse(selector) {
            Some(Selector::Tenant(name)) => check_tenant(name)?,
            Some(Selector::Tag(key, value)) if is_name(key) && is_text(value) => {}
            _ => {
                return Err(Rejection::invalid(format!(
                    "cannot set a cost centre for {selector:?}: invalid selector"
                ))
                .allowed("tenant:NAME, tag:KEY=VALUE"));
            }
        }
        ensure(
            is_text(centre) && centre.starts_with(char::is_alphanumeric),
            || {
                Rejection::invalid(format!("cost centre {centre:?} is not valid")).allowed(format!(
                    "up to {MAX_TEXT_BYTES} bytes of text that begins with a letter or digit"
                ))
            },
        )?;
    }
    ensure(
        finance.shared_cost != SharedCost::Even || !finance.cost_centres.is_empty(),
        || {
            Rejection::invalid("cannot split shared cost evenly: there is no cost centre")
                .hint("add one with: --cost-centre tenant:NAME=CENTRE")
        },
    )?;
    ensure(
        finance.platform_cost_micro <= MAX_PLATFORM_COST_MICRO,
        || {
            let millionths = finance.platform_cost_micro;
            Rejection::invalid(format!(
                "a platform cost of {millionths} millionths is out of range"
            ))
            .allowed("0 to 1000000000")
        },
    )
}

fn is_text(text: &str) -> bool {
    (1..=MAX_TEXT_BYTES).contains(&text.len()) && !text.chars().any(char::is_control)
}
