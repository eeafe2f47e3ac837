//! `platform people add-tenant`: lets a person without single sign-on act in a further tenant.

use clap::Args;
use cli_client::{Client, escape};
use cli_output::Printer;
use cli_output::failure::{Outcome, exit};
use platform_proto::http::{MembershipRequest, MembershipView};

/// `platform people add-tenant`.
#[derive(Debug, Args)]
#[command(after_help = "\
The person keeps their login, and chooses the tenant with --tenant. With single sign-on, their groups decide instead.

Examples:
  platform people add-tenant ana vision
  platform people add-tenant ana ads --role viewer

  # end the membership
  platform people remove ana --revoke-access --tenant vision")]
pub struct AddTenant {
    /// User name
    #[arg(value_name = "USER")]
    user: String,
    /// Tenant to add them to
    #[arg(value_name = "TENANT")]
    tenant: String,
    /// Their role in that tenant
    #[arg(long, value_name = "ROLE", default_value = "member", value_parser = ["viewer", "member", "tenant-admin"])]
    role: String,
    /// Tenant that they log in to, if the name exists in several others
    #[arg(long, value_name = "TENANT")]
    home: Option<String>,
    /// Show what would happen, and change nothing
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(client: &Client, printer: &Printer, args: AddTenant) -> Outcome {
    let path = format!(
        "/v1/people/{}/tenants/{}",
        escape(&args.user),
        escape(&args.tenant)
    );
    let request = MembershipRequest {
        role: args.role,
        home: args.home,
        dry_run: args.dry_run,
    };
    let membership: MembershipView = client.put(&path, &request).await?;

    let MembershipView {
        user,
        home,
        tenant,
        role,
        ..
    } = &membership;
    let verb = if args.dry_run { "would be" } else { "is now" };
    printer.result(&membership, |_| {
        format!("{user} of {home} {verb} a {role} of {tenant}")
    })?;
    if membership.joins_existing_user {
        printer.note(&format!(
            "{tenant} already has a user {user}, who {verb} the same person, with the same runs and workspaces"
        ));
    }
    Ok(exit::DONE)
}
