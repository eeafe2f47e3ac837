//! The gateway's metrics. They are told once a second from what was counted, so that no request pays for them.

use crate::core::TrafficCounters;
use http::StatusCode;
use platform_proto::http::latency_bucket_end_us;

/// Adds what was counted of each version since the last time.
pub fn publish(counts: &[TrafficCounters]) {
    for counters in counts {
        let labels = [
            ("model", counters.model.to_string()),
            ("version", counters.version.to_string()),
        ];
        metrics::gauge!("gateway_requests_in_flight", &labels).set(counters.in_flight as f64);
        let seconds = metrics::histogram!("gateway_request_seconds", &labels);
        for (bucket, count) in &counters.latencies {
            let count = usize::try_from(*count).unwrap_or(usize::MAX);
            seconds.record_many(latency_bucket_end_us(*bucket) / 1e6, count);
        }
        for (status, count) in &counters.statuses {
            let [model, version] = labels.clone();
            let labels = [model, version, ("status", status.to_string())];
            metrics::counter!("gateway_requests_total", &labels).increment(*count);
        }
    }
}

/// A request that no replica was asked.
pub fn record_rejection(status: StatusCode) {
    metrics::counter!("gateway_refused_total", "status" => status.as_str().to_owned()).increment(1);
}
