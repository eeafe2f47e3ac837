//! GPU time and cost arithmetic. Uses only integers, so that all coordinators and audits get identical results.

/// A whole device, in thousandths.
pub const WHOLE_DEVICE_MILLI: u32 = 1000;

pub const HOUR_US: u64 = 3_600_000_000;

/// Returns GPU time in the ledger's unit: the device share in thousandths, multiplied by the microseconds held.
pub fn gpu_milli_us(share_milli: u32, start_us: u64, end_us: u64) -> u128 {
    u128::from(end_us.saturating_sub(start_us)) * u128::from(share_milli)
}

/// Returns the cost of `gpu_milli_us` in millionths of the currency, rounded down.
pub fn cost_micro(gpu_milli_us: u128, price_per_gpu_hour_micro: u64) -> u64 {
    let exact = gpu_milli_us.saturating_mul(u128::from(price_per_gpu_hour_micro))
        / (u128::from(WHOLE_DEVICE_MILLI) * u128::from(HOUR_US));
    u64::try_from(exact).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_gpu_costs_half_the_hourly_price() {
        let usage = gpu_milli_us(500, 1_000, 1_000 + HOUR_US);
        assert_eq!(cost_micro(usage, 4_000_000), 2_000_000);
    }

    #[test]
    fn empty_or_negative_interval_has_zero_usage() {
        assert_eq!(gpu_milli_us(1000, 5, 5), 0);
        assert_eq!(gpu_milli_us(1000, 5, 4), 0);
    }

    #[test]
    fn extreme_usage_does_not_overflow() {
        let usage = gpu_milli_us(u32::MAX, 0, 100 * 365 * 24 * HOUR_US);
        assert!(cost_micro(usage, u64::MAX) > 0);
    }
}
