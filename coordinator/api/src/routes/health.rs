//! Liveness and Prometheus metrics of this process.

use crate::server::{ApiError, App};

pub(crate) async fn health() -> &'static str {
    "ok"
}

pub(crate) async fn prometheus(
    axum::extract::State(app): axum::extract::State<App>,
) -> Result<String, ApiError> {
    let Some(handle) = &app.metrics else {
        return Err(ApiError::not_found("this process records no metrics"));
    };
    let (live, queued, nodes) = app.driver.read(|state| {
        (
            state.live().len(),
            state
                .pools()
                .keys()
                .map(|pool| state.queues().waiting(pool))
                .sum::<usize>(),
            state.nodes().len(),
        )
    });
    metrics::gauge!("coordinator_runs_live").set(live as f64);
    metrics::gauge!("coordinator_runs_queued").set(queued as f64);
    metrics::gauge!("coordinator_nodes").set(nodes as f64);
    Ok(handle.render())
}
