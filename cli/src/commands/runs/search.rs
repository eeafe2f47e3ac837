//! `platform runs list --where … --sort …`, and `runs compare`.

use super::{Known, List, Outcome, known};
use crate::client::{Client, is_array, with_query};
use crate::failure::{Failure, exit};
use crate::output::{Printer, amounts, views};
use platform_proto::http::{FromBooks, TrackedList, TrackedRun};

/// Runs that are compared side by side. More of them are rows.
const MOST_COLUMNS: usize = 4;
/// Largest page of the API.
const LARGEST_PAGE: u32 = 1_000;

/// `platform runs list` with a filter or an order.
pub async fn list(client: &Client, printer: &Printer, args: List) -> Outcome {
    let query = [
        ("where", args.filter.clone()),
        ("sort", args.sort.clone()),
        ("array", args.array),
        ("details", Some("true".to_owned())),
        ("limit", Some(args.limit.to_string())),
        ("before", args.before),
    ];
    let list: FromBooks<TrackedList> = client.get(&with_query("/v1/tracking", &query)).await?;
    let asked = views::fields_in(&[args.sort.as_deref(), args.filter.as_deref()]);
    printer.report(&list, |paint| {
        views::found(&list.report.runs, &asked, amounts::now_us(), paint)
    })?;
    if list.report.next.is_some() {
        printer.note(&format!(
            "there are more; see them with --limit {}",
            args.limit.saturating_mul(5).min(LARGEST_PAGE)
        ));
    }
    Ok(exit::DONE)
}

/// `platform runs compare`.
pub async fn compare(client: &Client, printer: &Printer, runs: &[String]) -> Outcome {
    let (arrays, runs): (Vec<&String>, Vec<&String>) = runs.iter().partition(|run| is_array(run));
    if arrays.is_empty() && runs.len() <= MOST_COLUMNS {
        let compared = futures::future::try_join_all(
            runs.into_iter()
                .map(|run| with_records(client, printer, run)),
        )
        .await?;
        printer.result(&compared, |paint| {
            let columns = compared
                .iter()
                .map(|known| (known.run.clone(), known.tracked.clone()));
            views::comparison(&columns.collect::<Vec<_>>(), amounts::now_us(), paint)
        })?;
        return Ok(exit::DONE);
    }
    let mut found: Vec<TrackedRun> = Vec::new();
    for array in &arrays {
        found.extend(all_of(client, array).await?.into_iter().rev());
    }
    let singles = runs
        .into_iter()
        .map(|run| with_records(client, printer, run));
    let singles = futures::future::try_join_all(singles).await?;
    found.extend(singles.into_iter().filter_map(|known| known.tracked));
    printer.result(&found, |paint| {
        views::found(&found, &[], amounts::now_us(), paint)
    })?;
    Ok(exit::DONE)
}

/// Every tracked run of an array, newest first. An array can be larger than a page.
async fn all_of(client: &Client, array: &str) -> Result<Vec<TrackedRun>, Failure> {
    let (mut runs, mut after) = (Vec::new(), None);
    loop {
        let query = [
            ("array", Some(array.to_owned())),
            ("details", Some("true".to_owned())),
            ("limit", Some(LARGEST_PAGE.to_string())),
            ("after", after),
        ];
        let list: FromBooks<TrackedList> = client.get(&with_query("/v1/tracking", &query)).await?;
        runs.extend(list.report.runs);
        after = list.report.next;
        if after.is_none() {
            return Ok(runs);
        }
    }
}

/// [`known`] does not wait for a slow database, but a comparison without one run's results would mislead.
async fn with_records(client: &Client, printer: &Printer, run: &str) -> Result<Known, Failure> {
    let mut found = known(client, run).await?;
    if found.tracked.is_none() {
        match client
            .get::<TrackedRun>(&format!("/v1/tracking/{run}"))
            .await
        {
            Ok(tracked) => found.tracked = Some(tracked),
            Err(failure) if failure.exit == exit::NOT_FOUND => {
                printer.note(&format!("{run} has recorded no parameters or metrics"));
            }
            Err(_) => printer.note(&format!(
                "the parameters and metrics of {run} cannot be read now"
            )),
        }
    }
    Ok(found)
}
