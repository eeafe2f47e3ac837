//! `platform policy`: shows, tests and updates the policy. An update fails if the policy changed since it was read.

mod changes;
mod entries;
mod finance;
mod retention;

use changes::PolicyChanges;
use clap::{Args, Subcommand};
use cli_client::{Client, time_zone};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use platform_proto::http::{PolicyTest, PolicyTested, PolicyView, RetentionView};
use platform_spec::Zone;

const COMPLETE_POLICY: &str = "/v1/policy?access=true";

/// `platform policy`.
#[derive(Debug, Subcommand)]
pub enum Policy {
    /// Show the current policy
    Show,
    /// Update the policy; omitted settings stay unchanged
    #[command(after_help = "\
Examples:
  platform policy set --require-tag team=nlp,vision --tag-mode enforce
  platform policy set --gpu-memory-cap 'bert*=20G' --price A100-80G=2.50 \\
      --currency EUR
  platform policy set --price A100-80G=2.75 --from 2027-01-01
  platform policy set --time-zone Europe/Berlin --cost-centre tenant:nlp=4711 \\
      --shared-cost usage
  platform policy set --priority-class urgent=100:role=tenant-admin \\
      --no-priority-class low
  platform policy set --no-price A100-80G --dry-run")]
    Set(Box<Set>),
    /// Show what a policy change would have rejected, without applying it
    #[command(after_help = "\
Examples:
  platform policy test --gpu-memory-cap 'bert*=20G'
  platform policy test --require-tag project --tag-mode enforce --since 30d")]
    Test(Box<Test>),
    /// Show or set how long the files of ended runs are stored
    #[command(after_help = "\
Examples:
  platform policy retention --logs 90d --checkpoints 14d --dry-run
  platform policy retention --logs off")]
    Retention(retention::Retention),
}

/// `platform policy test`.
#[derive(Debug, Args)]
pub struct Test {
    /// Changes to test.
    #[command(flatten)]
    pub changes: PolicyChanges,
    /// Test the runs submitted since this time: 7d, 2026-11-01 (the platform's time zone)
    #[arg(long, value_name = "WHEN", default_value = "7d")]
    pub since: String,
}

/// `platform policy set`.
#[derive(Debug, Args)]
pub struct Set {
    /// Changes to apply.
    #[command(flatten)]
    pub changes: PolicyChanges,
    /// Fail unless the policy is still at this version
    #[arg(long, value_name = "N")]
    pub version: Option<u64>,
    /// Print the resulting policy without applying it
    #[arg(long)]
    pub dry_run: bool,
}

/// Runs a `platform policy` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Policy) -> Outcome {
    match command {
        Policy::Retention(args) => retention::run(client, printer, args).await,
        Policy::Show => show(client, printer).await,
        Policy::Set(args) => set(client, printer, *args).await,
        Policy::Test(args) => test(client, printer, *args).await,
    }
}

async fn show(client: &Client, printer: &Printer) -> Outcome {
    let policy: PolicyView = client.get(COMPLETE_POLICY).await?;
    let zone = time_zone::by_name(client, policy.time_zone.as_deref()).await?;
    let rules = match client.get::<RetentionView>(retention::PATH).await {
        // Older coordinators have no retention rules.
        Err(failure) if failure.exit == exit::NOT_FOUND => None,
        view => Some(view?).filter(|view| view.rules.enabled().next().is_some()),
    };
    printer.finish(&policy, |paint| {
        let rules = rules.map(|view| format!("\n{}", cli_views::retention(&view, paint)));
        cli_views::policy(&policy, &zone) + &rules.unwrap_or_default()
    })
}

async fn set(client: &Client, printer: &Printer, args: Set) -> Outcome {
    let changes = args.changes;
    changes.check()?;
    let sets_classes =
        !changes.priority_classes.is_empty() || !changes.no_priority_classes.is_empty();
    let current: PolicyView = client.get(COMPLETE_POLICY).await?;
    if args
        .version
        .is_some_and(|version| version != current.version)
    {
        return Err(Failure::error(format!(
            "version mismatch: the policy is at version {}",
            current.version
        ))
        .hint("review the current policy with `platform policy show`"));
    }
    let (updated, zone) = apply_changes(client, current, changes).await?;
    if args.dry_run {
        // Validate the policy through the policy test endpoint. A start time of `u64::MAX` excludes all past runs.
        let test = PolicyTest {
            policy: updated,
            since_us: u64::MAX,
        };
        let _: PolicyTested = client.post("/v1/policy/test", &test).await?;
        printer.result(&test.policy, |_| cli_views::policy(&test.policy, &zone))?;
        printer.note("nothing was changed");
        return Ok(exit::DONE);
    }
    let policy: PolicyView = client.put("/v1/policy", &updated).await?;
    printer.result(&policy, |_| cli_views::policy(&policy, &zone))?;
    if sets_classes {
        printer.note("queued and running runs keep their current class, priority and rights");
    }
    Ok(exit::DONE)
}

/// Returns the updated policy and its time zone, in which `--from` is interpreted.
async fn apply_changes(
    client: &Client,
    current: PolicyView,
    changes: PolicyChanges,
) -> Result<(PolicyView, Zone), Failure> {
    let name = changes
        .time_zone
        .as_deref()
        .or(current.time_zone.as_deref());
    let zone = time_zone::by_name(client, name).await?;
    Ok((changes.apply(current, &zone)?, zone))
}

async fn test(client: &Client, printer: &Printer, args: Test) -> Outcome {
    args.changes.check()?;
    let since_us = time_zone::timestamp_us(client, &args.since, amounts::now_us()).await?;
    let (policy, _) =
        apply_changes(client, client.get(COMPLETE_POLICY).await?, args.changes).await?;
    let test = PolicyTest { policy, since_us };
    let tested: PolicyTested = client.post("/v1/policy/test", &test).await?;
    printer.finish(&tested, |paint| cli_views::policy_tested(&tested, paint))
}
