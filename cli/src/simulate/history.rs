//! `platform simulate --history`: replays past runs on this machine to try out quotas. It only reads from the server.

use super::proposal;
use super::report::{self, Report};
use cli_client::{Client, time_zone, with_query};
use cli_output::failure::{Failure, exit};
use cli_output::{Printer, amounts};
use coordinator_admission::Rejection;
use coordinator_api::{array_from_http, read_frame, run_from_http};
use coordinator_core::arrays::Array;
use coordinator_core::state::State;
use coordinator_simulation::history::{
    ASSUMPTIONS, History, OrderResult, ReplayResult, compare, compare_orders, propose, replay,
};
use platform_proto::http::{HistoryPage, Whoami};
use platform_spec::duration;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

/// Fetches past runs, replays them through the scheduler, and prints actual and simulated results side by side.
pub async fn run(
    client: &Client,
    printer: &Printer,
    since: &str,
    quotas: Option<&Path>,
) -> Result<u8, Failure> {
    let until_us = amounts::now_us();
    let since_us = time_zone::timestamp_us(client, since, until_us).await?;
    if since_us >= until_us {
        return Err(Failure::usage(format!(
            "--history {since} is not in the past"
        )));
    }
    // Read the file first, so that a mistake in it is reported before the history is fetched.
    let changes = quotas.map(proposal::read).transpose()?;
    let whoami: Whoami = client.get("/v1/whoami").await?;
    let history = fetch(client, printer, since_us, until_us).await?;
    let path = with_query(
        "/v1/history/frame",
        &[("since_us", Some(since_us.to_string()))],
    );
    let frame = read_frame(&client.bytes(&path).await?).map_err(|error| {
        Failure::error(format!("failed to decode the platform's settings: {error}"))
            .hint("check that `platform --version` is the same on the client and the server")
    })?;
    let proposed = changes
        .map(|changes| propose(frame.clone(), &changes).map_err(invalid_proposal))
        .transpose()?;
    if history.runs.is_empty() {
        return Err(
            Failure::not_found(format!("no runs found since {}", amounts::utc(since_us)))
                .hint("choose an earlier start, such as: platform simulate --history 90d"),
        );
    }
    let capacity_milli = frame
        .pools()
        .keys()
        .map(|pool| frame.capacity_milli(pool))
        .sum();

    let order = describe_order(&frame);
    let proposed_order = proposed.as_ref().map(describe_order);
    let orders = orders_with_progress(printer, &history, &frame, capacity_milli)?;

    let started = Instant::now();
    let current = replay_with_progress(printer, "today's quotas", &history, frame.clone(), false);
    let proposed =
        proposed.map(|frame| replay_with_progress(printer, "proposed", &history, frame, false));
    let elapsed_s = started.elapsed().as_secs_f64() / if proposed.is_some() { 2.0 } else { 1.0 };
    let calibrated = replay_with_progress(printer, "estimates", &history, frame, true);
    let report = Report {
        since_us,
        until_us,
        currency: whoami.currency,
        capacity_milli,
        carried_over: history
            .runs
            .iter()
            .filter(|run| run.submitted_us < since_us)
            .count(),
        comparison: compare(&history, &current, proposed.as_ref(), capacity_milli),
        refusals: count_rejections(&current, proposed.as_ref()),
        order,
        proposed_order,
        orders,
        assumptions: &ASSUMPTIONS,
        calibration: calibrated.calibration.unwrap_or_default(),
        times_real_time: (until_us - since_us) as f64 / 1e6 / elapsed_s.max(1e-6),
    };
    printer.result(&report, |paint| report::comparison(&report, paint))?;
    printer.note(&format!(
        "{} replayed at {:.0}x real time",
        duration(until_us - since_us),
        report.times_real_time
    ));
    Ok(exit::DONE)
}

async fn fetch(
    client: &Client,
    printer: &Printer,
    since_us: u64,
    until_us: u64,
) -> Result<History, Failure> {
    let mut history = History {
        since_us,
        until_us,
        ..History::default()
    };
    let mut arrays: BTreeMap<_, Array> = BTreeMap::new();
    let mut after = None;
    let bar = printer.bar(0, "reading the history: {pos} runs");
    loop {
        let path = with_query(
            "/v1/history",
            &[
                ("since_us", Some(since_us.to_string())),
                ("until_us", Some(until_us.to_string())),
                ("after", after),
            ],
        );
        let page: HistoryPage = client.get(&path).await?;
        for run in page.runs {
            history
                .runs
                .push(run_from_http(run).map_err(Failure::from_server)?);
        }
        for array in &page.arrays {
            let array = array_from_http(array).map_err(Failure::from_server)?;
            arrays.insert(array.id, array);
        }
        bar.set_position(history.runs.len() as u64);
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    bar.finish_and_clear();
    history.arrays = arrays.into_values().collect();
    Ok(history)
}

fn replay_with_progress(
    printer: &Printer,
    label: &'static str,
    history: &History,
    frame: State,
    calibrates: bool,
) -> ReplayResult {
    let bar = printer.bar(
        history.runs.len() as u64,
        "{msg} {wide_bar} {pos}/{len} runs",
    );
    bar.set_message(label);
    let replayed = replay(history, frame, calibrates, &mut |progress| {
        bar.set_position(progress.submitted as u64);
    });
    bar.finish_and_clear();
    replayed
}

fn orders_with_progress(
    printer: &Printer,
    history: &History,
    frame: &State,
    capacity_milli: u64,
) -> Result<Vec<OrderResult>, Failure> {
    let bar = printer.bar(
        history.runs.len() as u64,
        "{msg} {wide_bar} {pos}/{len} runs",
    );
    let orders = compare_orders(history, frame, capacity_milli, &mut |order, progress| {
        bar.set_message(order.as_str());
        bar.set_position(progress.submitted as u64);
    });
    bar.finish_and_clear();
    orders.map_err(|rejection| {
        Failure::error(format!("failed to compare orders: {}", rejection.message))
    })
}

/// Returns the order that all pools have, or else that of each pool.
fn describe_order(state: &State) -> String {
    let pools = || state.pools().values();
    let first = pools().next().map(|pool| pool.order).unwrap_or_default();
    if pools().all(|pool| pool.order == first) {
        return first.as_str().to_owned();
    }

    let each = pools().map(|pool| format!("{} in {}", pool.order.as_str(), pool.name));
    each.collect::<Vec<_>>().join(", ")
}

/// Counts rejected runs by reason. When simulating proposed quotas, omits runs that the current quotas also reject.
fn count_rejections(
    current: &ReplayResult,
    proposed: Option<&ReplayResult>,
) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    let rejected = proposed.map_or(&current.rejected, |proposed| &proposed.rejected);
    for (run, reason) in rejected {
        if proposed.is_none() || !current.rejected.contains_key(run) {
            *counts.entry(reason.clone()).or_default() += 1;
        }
    }
    counts
}

fn invalid_proposal(rejection: Rejection) -> Failure {
    let mut failure = Failure::usage(format!("invalid proposal: {}", rejection.message));
    failure.body.allowed = rejection.allowed;
    failure.body.hint = rejection.hint;
    failure
}
