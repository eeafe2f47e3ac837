//! `platform people buddy`: shows and assigns the volunteers who help new users get started.

use clap::Args;
use cli_client::{Client, escape};
use cli_output::failure::{Failure, Outcome};
use cli_output::{Printer, amounts};
use platform_proto::http::{BuddyList, BuddyRequest};

const EXAMPLES: &str = "\
Examples:
  # show your buddy (platform administrators see all buddies)
  platform people buddy

  # make ben a volunteer for new users
  platform people buddy ben --volunteer

  # make eve ana's buddy
  platform people buddy ana --set eve

Each new user gets one of the volunteers, who is notified when that user's first deployment fails.";

/// `platform people buddy`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Buddy {
    /// User to show or change
    #[arg(value_name = "USER")]
    user: Option<String>,
    /// Assign this buddy to the user
    #[arg(long, value_name = "BUDDY", requires = "user", group = "change")]
    set: Option<String>,
    /// Add the user to the buddy volunteers
    #[arg(long, requires = "user", group = "change")]
    volunteer: bool,
    /// Remove the user from the volunteers and reassign their newcomers
    #[arg(long, requires = "user", group = "change")]
    withdraw: bool,
}

pub async fn run(client: &Client, printer: &Printer, args: Buddy) -> Outcome {
    let path = |list: &str| {
        format!(
            "/v1/{list}/{}",
            escape(args.user.as_deref().unwrap_or_default())
        )
    };
    let response: Result<BuddyList, Failure> = match args.set.clone() {
        Some(buddy) => client.put(&path("buddies"), &BuddyRequest { buddy }).await,
        None if args.volunteer => client.put(&path("volunteers"), &()).await,
        None if args.withdraw => client.delete(&path("volunteers")).await,
        None => client.get("/v1/buddies").await,
    };
    let mut list = response?;
    if let Some(user) = args
        .user
        .as_ref()
        .filter(|_| !args.volunteer && !args.withdraw)
    {
        list.buddies
            .retain(|pair| pair.user.as_str() == user || pair.buddy.as_str() == user);
        list.volunteers.retain(|name| name == user);
        list.waiting.retain(|name| name == user);
    }
    printer.finish(&list, |paint| {
        cli_views::buddies(&list, amounts::now_us(), paint)
    })
}
