//! The price history of a grant, which is the allocation of a device to a run.
//!
//! A run pays the price in effect at each instant. A grant therefore records every price change, and gets one ledger
//! row for each price. Price changes are never retroactive.

use crate::runs::{DeviceGrant, GrantPriceChange};
use platform_spec::gpu_milli_us;

/// A time interval with a constant price.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PriceInterval {
    pub start_us: u64,
    pub end_us: u64,
    pub price_per_gpu_hour_micro: u64,
}

impl DeviceGrant {
    /// Returns the current price per GPU-hour, in millionths of the currency.
    pub fn price_now_micro(&self) -> u64 {
        self.later_prices
            .last()
            .map_or(self.price_per_gpu_hour_micro, |later| {
                later.price_per_gpu_hour_micro
            })
    }

    /// Returns the current charge per microsecond, in the units of [`crate::budgets::CHARGE_PER_MICRO`].
    pub fn charge_rate(&self) -> u128 {
        u128::from(self.share_milli) * u128::from(self.price_now_micro())
    }

    /// Changes the price starting at `from_us`, which must not precede an earlier change.
    pub fn charge_from(&mut self, granted_us: u64, from_us: u64, price_per_gpu_hour_micro: u64) {
        match self.later_prices.last_mut() {
            Some(last) if from_us <= last.from_us => {
                last.price_per_gpu_hour_micro = price_per_gpu_hour_micro;
            }
            None if from_us <= granted_us => {
                self.price_per_gpu_hour_micro = price_per_gpu_hour_micro;
            }
            _ => self.later_prices.push(GrantPriceChange {
                from_us,
                price_per_gpu_hour_micro,
            }),
        }
    }

    /// Moves the grant's start forward to `granted_us`, dropping prices that applied only before that time.
    pub fn shift_start(&mut self, granted_us: u64) {
        let prices = &mut self.later_prices;
        let before = prices.partition_point(|later| later.from_us <= granted_us);
        if let Some(price) = prices.drain(..before).next_back() {
            self.price_per_gpu_hour_micro = price.price_per_gpu_hour_micro;
        }
    }

    /// Returns the charge for a time range, in the units of [`crate::budgets::CHARGE_PER_MICRO`].
    pub fn charged(&self, granted_us: u64, since_us: u64, until_us: u64) -> u128 {
        self.price_intervals(granted_us, until_us)
            .map(|interval| {
                let start_us = interval.start_us.max(since_us);
                gpu_milli_us(self.share_milli, start_us, interval.end_us)
                    * u128::from(interval.price_per_gpu_hour_micro)
            })
            .sum()
    }

    /// Splits `start_us..end_us` into contiguous intervals of constant price. Ignores price changes after `end_us`,
    /// which the grant can have if the node reported the end late.
    pub fn price_intervals(
        &self,
        start_us: u64,
        end_us: u64,
    ) -> impl Iterator<Item = PriceInterval> {
        let later = || {
            let prices = self.later_prices.iter();
            prices.take_while(move |later| later.from_us <= end_us)
        };
        let starts = std::iter::once((start_us, self.price_per_gpu_hour_micro))
            .chain(later().map(|later| (later.from_us, later.price_per_gpu_hour_micro)));
        let ends = later()
            .map(|later| later.from_us)
            .chain(std::iter::once(end_us));
        starts.zip(ends).map(
            |((start_us, price_per_gpu_hour_micro), end_us)| PriceInterval {
                start_us,
                end_us,
                price_per_gpu_hour_micro,
            },
        )
    }
}
