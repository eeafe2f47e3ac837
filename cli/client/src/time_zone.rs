//! The platform's time zone, in which dates are read and printed whatever the user's own is.

use crate::client::Client;
use crate::{parse, with_query};
use cli_output::failure::{Failure, exit};
use platform_proto::http::TimeZoneView;
use platform_spec::Zone;

/// The time zone of the policy, with the server's offsets: this machine's database may be older.
pub async fn platform_zone(client: &Client) -> Result<Zone, Failure> {
    match fetch(client, None).await {
        // Servers of earlier releases have UTC alone.
        Err(failure) if failure.exit == exit::NOT_FOUND => Ok(Zone::default()),
        result => result,
    }
}

/// The time zone of this name; UTC without one.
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

/// As [`parse::moment_us`]. The server is asked for the time zone only if the text is a date.
pub async fn timestamp_us(client: &Client, text: &str, now_us: u64) -> Result<u64, Failure> {
    let zone = match parse::duration_ms(text) {
        Ok(_) => Zone::default(),
        Err(_) => platform_zone(client).await?,
    };
    parse::timestamp_us(text, now_us, &zone)
}
