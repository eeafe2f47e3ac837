//! Renders notification channels and settings.

use cli_output::Paint;
use cli_output::amounts::ago;
use cli_output::tables::{pairs, plain, ranked_table};
use platform_proto::http::{ChannelView, NotificationSettings};

/// Renders a table of channels, followed by their errors, which are too long for a cell.
pub fn channels(channels: &[ChannelView], now_us: u64, paint: Paint) -> String {
    if channels.is_empty() {
        return "no channels; add one with: platform notifications add NAME --slack URL\n"
            .to_owned();
    }
    let row = |channel: &ChannelView| {
        let delivered = channel.delivered_us.map(|at_us| ago(at_us, now_us));
        vec![
            channel.name.clone(),
            channel.owner.clone(),
            channel.kind.clone(),
            plain(&channel.to),
            channel.state.clone(),
            channel.waiting.to_string(),
            delivered.unwrap_or_default(),
            channel.topics.join(","),
        ]
    };
    let heading = [
        ("name", 0),
        ("owner", 2),
        ("kind", 3),
        ("to", 6),
        ("state", 1),
        ("waiting", 4),
        ("delivered", 5),
        ("topics", 7),
    ];
    let mut text = ranked_table(&heading, channels.iter().map(row).collect(), paint);
    for channel in channels {
        let name = format!("{} of {}", channel.name, channel.owner);
        if let Some((since_us, error)) = channel.failing_since_us.zip(channel.error.as_ref()) {
            let since = ago(since_us, now_us);
            text += &format!("{name} first failed {since}: {}\n", plain(error));
        }
        if channel.state == "disabled" {
            text += &format!(
                "{name} is disabled; enable it with: platform notifications add --replace\n"
            );
        }
        if channel.dropped > 0 {
            let dropped = channel.dropped;
            text += &format!("{name} dropped notifications (rejected, or queue full): {dropped}\n");
        }
    }
    text
}

/// Renders the mail server settings and the allowed networks.
pub fn notification_settings(settings: &NotificationSettings) -> String {
    let mut rows = Vec::new();
    match &settings.mail {
        Some(mail) => rows.extend([
            (
                "mail server",
                format!("{}:{}", plain(&mail.host), mail.port),
            ),
            ("security", mail.security.clone()),
            ("user", plain(mail.user.as_deref().unwrap_or_default())),
            ("sender", plain(&mail.from)),
        ]),
        None => rows.push(("mail server", "none".to_owned())),
    }
    if let Some(oauth) = settings.mail.as_ref().and_then(|mail| mail.oauth.as_ref()) {
        rows.extend([
            ("OAuth token URL", plain(&oauth.token_url)),
            ("OAuth client id", plain(&oauth.client_id)),
            ("OAuth scope", plain(&oauth.scope)),
        ]);
    }
    let networks = match settings.allowed_networks.as_slice() {
        [] => "none".to_owned(),
        networks => networks.join(", "),
    };
    rows.push(("allowed private networks", networks));
    pairs(&rows)
}
