//! `platform notifications`: manages chat, e-mail and webhook channels, and the settings for delivering to them.

use clap::{ArgGroup, Args, Subcommand};
use cli_client::{Client, escape, with_query};
use cli_output::failure::{Failure, Outcome, read_text};
use cli_output::tables::plain;
use cli_output::{Printer, amounts, terminal};
use platform_proto::http::{
    ChannelList, ChannelRequest, ChannelTest, ChannelView, MailServerRequest, NetworkRequest,
    NotificationSettings,
};
use platform_spec::MailOAuth;
use std::path::PathBuf;

const CHANNELS_PATH: &str = "/v1/notifications/channels";
const MAIL_SERVER_PATH: &str = "/v1/notifications/mail-server";

/// `platform notifications`.
#[derive(Debug, Subcommand)]
pub enum Notifications {
    /// Add a chat, e-mail or signed webhook channel
    Add(Add),
    /// List your channels with pending and failed deliveries
    List {
        /// Include other users' channels (platform administrators)
        #[arg(long)]
        all: bool,
    },
    /// Send a test message and report whether it was accepted
    Test(ChannelArgs),
    /// Remove a channel and its undelivered messages
    Remove {
        /// Channel to remove.
        #[command(flatten)]
        channel: ChannelArgs,
        /// Show the channel without removing it
        #[arg(long)]
        dry_run: bool,
    },
    /// Show the mail server and allowed networks (platform admins)
    Settings,
    /// Set the SMTP server for e-mail channels (platform admins)
    MailServer(MailServer),
    /// Allow webhooks to reach a private network (platform admins)
    Allow {
        /// Address or network: 10.2.0.7, 10.2.0.0/16
        #[arg(value_name = "NETWORK")]
        network: String,
    },
    /// Remove a network from the allowlist (platform admins)
    Disallow {
        /// Address or network, as `settings` lists it
        #[arg(value_name = "NETWORK")]
        network: String,
    },
}

/// Arguments that identify a channel.
#[derive(Debug, Args)]
pub struct ChannelArgs {
    /// Name of the channel
    #[arg(value_name = "NAME")]
    name: String,
    /// A channel of the platform team (platform administrators)
    #[arg(long)]
    team: bool,
    /// A channel of another user (platform administrators)
    #[arg(long, value_name = "USER@TENANT", conflicts_with = "team")]
    owner: Option<String>,
}

impl ChannelArgs {
    fn owner(&self) -> Option<String> {
        self.owner.clone().or(self.team.then(|| "team".to_owned()))
    }

    fn path(&self, action: &str) -> String {
        let path = format!("{CHANNELS_PATH}/{}{action}", escape(&self.name));
        with_query(&path, &[("owner", self.owner())])
    }
}

/// `platform notifications add`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("destination").required(true)), override_usage = "\
platform notifications add [OPTIONS]
       <--slack <URL>|--teams <URL>|--email <ADDRESS>|--webhook <URL>> <NAME>", after_help = "\
Examples:
  # prompts for the URL without echoing it
  platform notifications add chat --slack -

  platform notifications add mail --email ana@example.com \\
      --topics run-ended,drift
  platform notifications add pager --team \\
      --webhook https://ops.example.com/hook --secret-file hook.key \\
      --topics node

Topics: run-ended, budget, approval, drift, node, report, help, buddy, outage.")]
pub struct Add {
    #[command(flatten)]
    channel: ChannelArgs,
    /// Incoming webhook of Slack or a compatible chat; `-` reads it from standard input
    #[arg(long, value_name = "URL", group = "destination")]
    slack: Option<String>,
    /// Webhook of a Microsoft Teams workflow; `-` reads it from standard input
    #[arg(long, value_name = "URL", group = "destination")]
    teams: Option<String>,
    /// E-mail address
    #[arg(long, value_name = "ADDRESS", group = "destination")]
    email: Option<String>,
    /// Webhook that gets signed JSON; `-` reads the URL from standard input
    #[arg(
        long,
        value_name = "URL",
        group = "destination",
        requires = "secret_file"
    )]
    webhook: Option<String>,
    /// File with the secret (openssl rand -base64 32) that signs webhook requests
    #[arg(long, value_name = "FILE", conflicts_with_all = ["slack", "teams", "email"])]
    secret_file: Option<PathBuf>,
    /// Topics to send [default: with --team all but run-ended and buddy, otherwise all but node and report]
    #[arg(long, value_name = "TOPIC,...", value_delimiter = ',')]
    topics: Vec<String>,
    /// Replace the channel's destination and topics, keeping undelivered messages
    #[arg(long)]
    replace: bool,
}

/// `platform notifications mail-server`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  # prompts for the password
  platform notifications mail-server smtp.example.com --from ml@example.com \\
      --user ml

  platform notifications mail-server relay.example.com --from ml@example.com \\
      --security none")]
pub struct MailServer {
    /// Host name or address
    #[arg(value_name = "HOST", required_unless_present = "remove")]
    host: Option<String>,
    /// Sender: ml@example.com, or "ML platform <ml@example.com>"
    #[arg(long, value_name = "ADDRESS", required_unless_present = "remove")]
    from: Option<String>,
    /// Connection security
    #[arg(long, value_name = "KIND", default_value = "starttls", value_parser = ["starttls", "tls", "none"])]
    security: String,
    /// Port [default: 587 with starttls, 465 with tls, 25 with none]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// User to log in as; the password is read from standard input
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Log in with OAuth at this token endpoint; the client secret replaces the password
    #[arg(long, value_name = "URL", requires_all = ["user", "oauth_client_id"])]
    oauth_token_url: Option<String>,
    /// OAuth client id
    #[arg(long, value_name = "ID", requires = "oauth_token_url")]
    oauth_client_id: Option<String>,
    /// OAuth scope
    #[arg(
        long,
        value_name = "SCOPE",
        requires = "oauth_token_url",
        default_value = "https://outlook.office365.com/.default"
    )]
    oauth_scope: String,
    /// Remove the server; e-mail is queued until another one is set
    #[arg(long, conflicts_with_all = ["host", "from", "security", "port", "user", "oauth_token_url"])]
    remove: bool,
}

/// Runs a `platform notifications` subcommand.
pub async fn run(client: &Client, printer: &Printer, subcommand: Notifications) -> Outcome {
    let settings: NotificationSettings = match subcommand {
        Notifications::Add(args) => return add(client, printer, args).await,
        Notifications::List { all } => return list(client, printer, all).await,
        Notifications::Test(channel) => return test(client, printer, &channel).await,
        Notifications::Remove { channel, dry_run } => {
            return remove(client, printer, &channel, dry_run).await;
        }
        Notifications::Settings => client.get("/v1/notifications/settings").await?,
        Notifications::MailServer(args) => set_mail_server(client, printer, args).await?,
        Notifications::Allow { network } => allow(client, network, true).await?,
        Notifications::Disallow { network } => allow(client, network, false).await?,
    };
    printer.finish(&settings, |_| cli_views::notification_settings(&settings))
}

async fn add(client: &Client, printer: &Printer, args: Add) -> Outcome {
    let (kind, address) = match (args.slack, args.teams, args.webhook) {
        (Some(url), ..) => ("slack", url),
        (_, Some(url), _) => ("teams", url),
        (.., Some(url)) => ("webhook", url),
        _ => ("email", args.email.unwrap_or_default()),
    };
    let request = ChannelRequest {
        kind: kind.to_owned(),
        address: match address.as_str() {
            "-" => terminal::read_secret(printer, "address")?,
            _ => address,
        },
        secret: args.secret_file.as_deref().map(read_text).transpose()?,
        topics: args
            .topics
            .iter()
            .map(|topic| topic.trim().to_owned())
            .collect(),
        replace: args.replace,
    };
    let path = args.channel.path("");
    let channel: ChannelView = client.put(&path, &request).await?;
    let flag = match &args.channel.owner {
        Some(_) => format!(" --owner {}", channel.owner),
        None if args.channel.team => " --team".to_owned(),
        None => String::new(),
    };
    printer.finish(&channel, |_| {
        let (name, topics, to) = (&channel.name, channel.topics.join(", "), plain(&channel.to));
        format!(
            "{name} sends {topics} to {to}\ntry it with: platform notifications test {name}{flag}\n"
        )
    })
}

async fn list(client: &Client, printer: &Printer, all: bool) -> Outcome {
    let list: ChannelList = client.get(&format!("{CHANNELS_PATH}?all={all}")).await?;
    printer.finish(&list, |paint| {
        cli_views::channels(&list.channels, amounts::now_us(), paint)
    })
}

async fn test(client: &Client, printer: &Printer, channel: &ChannelArgs) -> Outcome {
    let result: ChannelTest = client.post(&channel.path("/test"), &()).await?;
    if let Some(error) = &result.error {
        let mut failure = Failure::error(format!(
            "the test message was not delivered: {}",
            plain(error)
        ));
        failure.body.hint = result.hint;
        return Err(failure);
    }
    printer.finish(&result, |_| {
        format!("{} accepted the test message\n", channel.name)
    })
}

async fn remove(
    client: &Client,
    printer: &Printer,
    channel: &ChannelArgs,
    dry_run: bool,
) -> Outcome {
    let (removed, tense): (ChannelView, _) = match dry_run {
        true => (client.get(&channel.path("")).await?, "would be"),
        false => (client.delete(&channel.path("")).await?, "was"),
    };
    printer.finish(&removed, |_| {
        format!(
            "channel {} of {} {tense} removed; undelivered notifications: {}\n",
            removed.name, removed.owner, removed.waiting
        )
    })
}

async fn set_mail_server(
    client: &Client,
    printer: &Printer,
    args: MailServer,
) -> Result<NotificationSettings, Failure> {
    let Some((host, from)) = args.host.zip(args.from).filter(|_| !args.remove) else {
        return client.delete(MAIL_SERVER_PATH).await;
    };
    let oauth = args.oauth_token_url.zip(args.oauth_client_id);
    let oauth = oauth.map(|(token_url, client_id)| MailOAuth {
        token_url,
        client_id,
        scope: args.oauth_scope,
    });
    let prompt_password = |user: &String| match oauth {
        Some(_) => terminal::read_secret(printer, "OAuth client secret"),
        None => terminal::read_secret(printer, &format!("password of {user}")),
    };
    let request = MailServerRequest {
        host,
        port: args.port,
        security: args.security,
        from,
        password: args.user.as_ref().map(prompt_password).transpose()?,
        user: args.user,
        oauth,
    };
    client.put(MAIL_SERVER_PATH, &request).await
}

async fn allow(
    client: &Client,
    network: String,
    allowed: bool,
) -> Result<NotificationSettings, Failure> {
    let request = NetworkRequest { network, allowed };
    client.post("/v1/notifications/networks", &request).await
}
