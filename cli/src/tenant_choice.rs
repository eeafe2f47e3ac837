//! `--tenant`, with which a person in several tenants chooses where a command acts.
//!
//! It cannot be a global flag, because some commands have a `--tenant` of their own, such as a filter. That flag keeps
//! its meaning, and also chooses the tenant if the person belongs to it.

use crate::runtime;
use clap::{Arg, ArgMatches, Command};
use cli_client::config::Endpoint;
use cli_client::{Client, Global};
use cli_output::failure::{Failure, exit};
use platform_proto::http::{Whoami, credential_in, split_credential};

const ID: &str = "acting_tenant";
/// Commands that do not act as the logged-in person.
const WITHOUT_FLAG: [&str; 13] = [
    "agent",
    "check-settings",
    "cluster",
    "completion",
    "coordinator",
    "demo",
    "gateway",
    "launcher",
    "login",
    "logout",
    "provisioner",
    "reference",
    "up",
];
/// Commands whose help lists the flag. The others accept it too.
const LISTED_BY: [&str; 7] = [
    "platform", "deploy", "dev", "logs", "open", "stop", "whoami",
];

fn tenant_flag(command: &Command) -> Option<&Arg> {
    command
        .get_arguments()
        .find(|flag| flag.get_long() == Some("tenant"))
}

/// Adds `--tenant` to the root and to each client command that has none.
pub fn with_flag(root: Command) -> Command {
    add_flag(root).mut_subcommands(|command| {
        if WITHOUT_FLAG.contains(&command.get_name()) {
            command
        } else {
            add_to_tree(command)
        }
    })
}

fn add_to_tree(command: Command) -> Command {
    match tenant_flag(&command) {
        Some(flag) if flag.is_global_set() => command,
        Some(_) => command.mut_subcommands(add_to_tree),
        None => add_flag(command).mut_subcommands(add_to_tree),
    }
}

fn add_flag(command: Command) -> Command {
    let flag = Arg::new(ID)
        .long("tenant")
        .value_name("TENANT")
        .help("Tenant to act in, if you belong to several")
        .help_heading("Global options")
        .hide(!LISTED_BY.contains(&command.get_name()));
    command.arg(flag)
}

#[derive(Debug, PartialEq)]
pub enum TenantChoice {
    /// The command fails unless the person belongs to the tenant.
    Required(String),
    /// From a command's own flag, which may also name other people's tenants.
    IfMember(String),
}

impl TenantChoice {
    pub fn from_matches(mut command: &Command, mut matches: &ArgMatches) -> Option<Self> {
        let mut path = Vec::new();
        let mut own = None;
        loop {
            if let Some(id) = tenant_flag(command).map(|flag| flag.get_id().as_str())
                && let Ok(Some(tenant)) = matches.try_get_one::<String>(id)
            {
                if id == ID {
                    return Some(Self::Required(tenant.clone()));
                }
                own = Some(Self::IfMember(tenant.clone()));
            }
            let Some((name, nested)) = matches.subcommand() else {
                break;
            };
            command = command.find_subcommand(name)?;
            matches = nested;
            path.push(name);
        }

        // A limit names the callers' tenant, not the deployment's. A local run needs no server.
        let is_local = matches!(matches.try_get_one::<bool>("dev"), Ok(Some(true)));
        own.filter(|_| !is_local && path != ["login"] && path != ["deployments", "limit"])
    }

    /// Replaces the token in `global` with one that acts in the chosen tenant.
    pub fn apply(&self, global: &mut Global) -> Result<(), Failure> {
        let outcome = runtime::run(async {
            if let Some(credential) = self.credential(global.endpoint()?).await? {
                global.token = Some(credential);
            }
            Ok(exit::DONE)
        });
        match outcome {
            // The command reports a missing login itself, after it has checked its arguments.
            Err(failure)
                if matches!(self, Self::IfMember(_)) && failure.body.code != "unavailable" =>
            {
                Ok(())
            }
            outcome => outcome.map(drop),
        }
    }

    async fn credential(&self, endpoint: Endpoint) -> Result<Option<String>, Failure> {
        let (Self::Required(tenant) | Self::IfMember(tenant)) = self;
        let token = split_credential(&endpoint.token).0;
        let home = whoami(&endpoint, token).await?;

        let credential = credential_in(token, tenant);
        if home
            .memberships
            .iter()
            .any(|membership| membership.tenant == *tenant)
        {
            return Ok(Some(credential));
        }
        if home.tenant == *tenant {
            return Ok(Some(token.to_owned()));
        }
        if matches!(self, Self::IfMember(_)) {
            return Ok(None);
        }

        platform_spec::TenantName::new(tenant)
            .map_err(|error| Failure::usage(error.to_string()).allowed(error.allowed))?;
        // The server explains the rejection, unless it is too old to know this form of credential.
        match whoami(&endpoint, &credential).await {
            Err(failure) if failure.body.code == "unauthenticated" => Err(Failure::forbidden(
                format!("{} does not belong to tenant {tenant}", home.user),
            )
            .allowed(home.tenant)
            .hint("this platform allows one tenant per person until it is upgraded")),
            response => response.map(|_| Some(credential)),
        }
    }
}

async fn whoami(endpoint: &Endpoint, credential: &str) -> Result<Whoami, Failure> {
    let client = Client::new(Endpoint {
        token: credential.to_owned(),
        ..endpoint.clone()
    })?;
    client.get("/v1/whoami").await
}
