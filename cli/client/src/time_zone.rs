//! The platform's time zone, which is used instead of the user's to parse and print dates.

use crate::client::Client;
use crate::{parse, with_query};
use cli_output::failure::{Failure, exit};
use platform_proto::http::TimeZoneView;
use platform_spec::Zone;

/// Fetches the platform's time zone with its UTC offsets, because the local tz database may be out of date.
pub async fn platform_zone(client: &Client) -> Result<Zone, Failure> {
    match fetch(client, None).await {
        // Fall back to UTC, the only zone that older servers support.
        Err(failure) if failure.exit == exit::NOT_FOUND => Ok(Zone::default()),
        result => result,
    }
}

/// Fetches a time zone by name. Returns UTC if `name` is `None`.
pub async fn by_name(client: &Client, name: Option<&str>) -> Result<Zone, Failure> {
    match name {
        Some(name) => fetch(client, Some(name.to_owned())).await,
        None => Ok(Zone::default()),
    }
}

async fn fetch(client: &Client, name: Option<String>) -> Result<Zone, Failure> {
    let path = with_query("/v1/time-zone", &[("time_zone", name)]);
    let TimeZoneView { time_zone, offsets } = client.get(&path).await?;
    if offsets.is_empty() {
        return Ok(Zone::default());
    }
    Ok(Zone {
        name: time_zone,
        offsets: offsets
            .iter()
            .map(|offset| (offset.from_us, offset.seconds))
            .collect(),
    })
}

/// Like [`parse::timestamp_us`], but fetches the time zone from the server if `text` is a date.
pub async fn timestamp_us(client: &Client, text: &str, now_us: u64) -> Result<u64, Failure> {
    let zone = match parse::duration_ms(text) {
        Ok(_) => Zone::default(),
        Err(_) => platform_zone(client).await?,
    };
    parse::timestamp_us(text, now_us, &zone)
}
