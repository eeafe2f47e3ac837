//! `platform people`: manages the list of engineers. Adoption reports show what share of them use the platform.

mod add_tenant;
mod file;

use clap::{Args, Subcommand};
use cli_client::{Client, escape, with_query};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use platform_proto::http::{
    AccessRevoked, PeopleImport, PeopleImported, PersonList, PersonRecord, PersonRemoved,
};
use std::path::PathBuf;

const IMPORT_HELP: &str = "\
The file is CSV with a header row. It needs the column user or email; the others are optional:
  user,name,email,team,os_users,joined,left
  eng-07,,eng-07@example.com,search,e07 eng07,2026-03-02,

The first import also applies to past weeks. Later ones take effect from now on.

Examples:
  platform people import people.csv

  # preview who would no longer be counted
  platform people import people.csv --replace --dry-run";

/// `platform people`.
#[derive(Debug, Subcommand)]
pub enum People {
    /// Add or update engineers from a CSV file
    Import(Import),
    /// List the engineers who were imported or used single sign-on
    List {
        /// Include people who are not currently counted as engineers
        #[arg(long)]
        all: bool,
    },
    /// Show the data that reports hold about you or another person
    Show {
        /// Another person; for platform administrators [default: you]
        #[arg(value_name = "USER")]
        user: Option<String>,
    },
    /// Add a person to a further tenant, or change their role there
    AddTenant(add_tenant::AddTenant),
    /// Remove a person from the directory, or also revoke their access
    Remove(Remove),
    /// Show and assign onboarding buddies
    Buddy(super::buddy::Buddy),
}

/// `platform people import`.
#[derive(Debug, Args)]
#[command(after_help = IMPORT_HELP)]
pub struct Import {
    /// CSV file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Stop counting previously imported people as engineers if they are missing from this file
    #[arg(long)]
    replace: bool,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// `platform people remove`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  # offboard a user: preview first, then revoke
  platform people remove lea --revoke-access --dry-run
  platform people remove lea --revoke-access

  # only stop counting them as an engineer
  platform people remove lea")]
pub struct Remove {
    /// User name
    #[arg(value_name = "USER")]
    user: String,
    /// Revoke their tokens, sessions and invitations, pause their schedules and stop their workspaces
    #[arg(long)]
    revoke_access: bool,
    /// Tenant of the user, if the name exists in several tenants
    #[arg(long, value_name = "TENANT", requires = "revoke_access")]
    tenant: Option<String>,
    /// Erase the imported entry, also from past reports; without access, their other personal data too
    #[arg(long)]
    forget: bool,
    /// Show what would happen, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Runs a `platform people` subcommand.
pub async fn run(client: &Client, printer: &Printer, subcommand: People) -> Outcome {
    match subcommand {
        People::Import(args) => import(client, printer, args).await,
        People::List { all } => list(client, printer, all).await,
        People::Show { user } => show(client, printer, user).await,
        People::Remove(args) if args.revoke_access => revoke_access(client, printer, args).await,
        People::Remove(args) => remove(client, printer, args).await,
        People::AddTenant(args) => add_tenant::run(client, printer, args).await,
        People::Buddy(args) => super::buddy::run(client, printer, args).await,
    }
}

async fn import(client: &Client, printer: &Printer, args: Import) -> Outcome {
    let parsed = file::read(&args.file)?;
    if !parsed.ignored.is_empty() {
        printer.note(&format!("ignored columns: {:?}", parsed.ignored));
    }
    let request = PeopleImport {
        people: parsed.people,
        replace: args.replace,
        dry_run: args.dry_run,
    };
    let imported: PeopleImported = client.post("/v1/people", &request).await?;
    printer.finish(&imported, |_| {
        cli_views::people_imported(&imported, request.people.len())
    })
}

async fn list(client: &Client, printer: &Printer, all: bool) -> Outcome {
    let mut list: PersonList = client.get("/v1/people").await?;
    list.people.retain(|person| all || person.counts);
    printer.finish(&list, |paint| cli_views::people(&list, paint))
}

async fn show(client: &Client, printer: &Printer, user: Option<String>) -> Outcome {
    let path = match user {
        Some(user) => format!("/v1/people/{}", escape(&user)),
        None => "/v1/whoami/record".to_owned(),
    };
    let record: PersonRecord = client.get(&path).await?;
    printer.finish(&record, |_| cli_views::person_record(&record))
}

async fn revoke_access(client: &Client, printer: &Printer, args: Remove) -> Outcome {
    let query = [
        ("tenant", args.tenant.clone()),
        ("dry_run", Some(args.dry_run.to_string())),
    ];
    let path = with_query(&format!("/v1/people/{}/access", escape(&args.user)), &query);
    let revoked: AccessRevoked = client.delete(&path).await?;
    printer.result(&revoked, |paint| {
        cli_views::access_revoked(&revoked, amounts::now_us(), paint)
    })?;
    if let Some(home) = revoked.remains_in.as_ref().filter(|_| !args.forget) {
        printer.note(&format!(
            "this ends only the membership in {}; {} stays in {home}",
            revoked.tenant, args.user
        ));
        return Ok(exit::DONE);
    }

    match remove_entry(client, &args).await {
        Ok((_, message)) => printer.note(&message),
        Err(failure) if failure.exit == exit::NOT_FOUND && args.forget => {
            printer.note(&failure.body.message)
        }
        Err(failure) if failure.exit == exit::NOT_FOUND => {}
        Err(failure) if failure.body.code == "forbidden" && !args.forget => {
            printer.note(
                "the people directory is unchanged: only platform administrators can edit it",
            );
        }
        Err(failure) => return Err(failure),
    }
    Ok(exit::DONE)
}

async fn remove(client: &Client, printer: &Printer, args: Remove) -> Outcome {
    let hint = format!(
        "the user's access is unchanged; revoke it with: platform people remove {} --revoke-access",
        args.user
    );
    let (person, message) = match remove_entry(client, &args).await {
        Err(failure)
            if !args.forget
                && (failure.exit == exit::NOT_FOUND || failure.body.code == "forbidden") =>
        {
            return Err(failure.hint(hint));
        }
        result => result?,
    };
    printer.result(&person, |_| format!("{message}\n"))?;
    printer.note(&hint);
    Ok(exit::DONE)
}

/// Removes the person from the list of engineers. Returns their entry and a status message.
async fn remove_entry(client: &Client, args: &Remove) -> Result<(PersonRemoved, String), Failure> {
    let query = [
        ("forget", Some(args.forget.to_string())),
        ("dry_run", Some(args.dry_run.to_string())),
    ];
    let path = with_query(&format!("/v1/people/{}", escape(&args.user)), &query);
    let person: PersonRemoved = client.delete(&path).await?;
    let message = match (args.forget, args.dry_run) {
        (true, true) => "would be erased from the people directory; nothing was changed",
        (true, false) => "was erased from the people directory",
        (false, true) => "would stop counting as an engineer; nothing was changed",
        (false, false) => "no longer counts as an engineer; figures for past weeks are unchanged",
    };
    let mut message = format!("{} {message}", args.user);
    let also = if args.dry_run {
        "would also erase"
    } else {
        "also erased"
    };
    message.extend(person.erased.iter().map(|what| format!("\n{also}: {what}")));
    message.extend(person.remains.iter().map(|what| format!("\nstays: {what}")));
    Ok((person, message))
}
