//! Price and discount history as a list of values with validity periods.

use coordinator_core::costs::PriceList;
use platform_spec::ScheduledPrice;
use std::collections::BTreeMap;

/// A price or discount with its validity period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span<T> {
    /// The device model or discount selector that the value applies to.
    pub key: String,
    /// The price or discount.
    pub value: T,
    /// Start of validity, in Unix microseconds.
    pub from_us: u64,
    /// End of validity, or `None` if open-ended.
    pub until_us: Option<u64>,
}

/// Returns past and scheduled list prices, with currency, by device model. The default price has an empty `key`.
pub fn price_spans(lists: &[PriceList], scheduled: &[ScheduledPrice]) -> Vec<Span<(u64, String)>> {
    let mut lists = lists.to_vec();
    for price in scheduled {
        if let Some(mut next) = lists.last().cloned() {
            next.from_us = price.from_us;
            next.by_model_micro
                .insert(price.gpu_model.clone(), price.price_per_gpu_hour_micro);
            lists.push(next);
        }
    }
    spans(&lists, |list| {
        let by_model = list
            .by_model_micro
            .iter()
            .map(|(model, micro)| (model.clone(), *micro));
        by_model
            .chain([(String::new(), list.default_micro)])
            .map(|(model, micro)| (model, (micro, list.currency.clone())))
            .collect()
    })
}

/// Returns the history of discounts in percent, by selector.
pub fn discount_spans(lists: &[PriceList]) -> Vec<Span<u32>> {
    spans(lists, |list| list.discounts.clone())
}

fn spans<T: PartialEq>(
    lists: &[PriceList],
    values: fn(&PriceList) -> BTreeMap<String, T>,
) -> Vec<Span<T>> {
    let mut spans: Vec<Span<T>> = Vec::new();
    for list in lists {
        let mut values = values(list);
        for span in spans.iter_mut().filter(|span| span.until_us.is_none()) {
            if values.get(&span.key) == Some(&span.value) {
                values.remove(&span.key);
            } else {
                span.until_us = Some(list.from_us);
            }
        }
        spans.extend(values.into_iter().map(|(key, value)| Span {
            key,
            value,
            from_us: list.from_us,
            until_us: None,
        }));
    }
    spans.sort_by(|one, other| {
        (one.key.is_empty(), &one.key).cmp(&(other.key.is_empty(), &other.key))
    });
    spans
}
