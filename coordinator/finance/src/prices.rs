//! The history of prices and discounts as people list it: each value with its start and end.

use coordinator_core::costs::PriceList;
use platform_spec::ScheduledPrice;
use std::collections::BTreeMap;

/// A value that something had for some time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span<T> {
    /// Whose value it is.
    pub key: String,
    /// The value.
    pub value: T,
    /// From when, in microseconds since 1970.
    pub from_us: u64,
    /// Until when; absent: no end is set.
    pub until_us: Option<u64>,
}

/// List prices with their currency, past and announced, by device model. The price of all other models has an empty name.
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

/// Discounts in percent, by whom they are for.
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
