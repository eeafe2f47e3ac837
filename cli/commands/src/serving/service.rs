//! `platform deploy NAME -- COMMAND`: packs the folder and deploys the command as a service.

use super::args::Deploy;
use super::rollout;
use crate::runs::submit::args::RunArgs;
use crate::runs::submit::cost_tags::infer_required_tags;
use crate::runs::submit::from_workspace;
use crate::runs::submit::{command, data_args, pack_off_thread, prepare, upload_package};
use cli_client::Client;
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use cli_project::pack::{Listing, Package};
use platform_proto::http::{
    DeploymentRequest, DeploymentView, LaunchOptions, RunSpec, ServiceRequest,
};
use platform_spec::services::{DEFAULT_SERVICE_PORT, HttpServer, ServiceRouting};
use std::path::Path;

/// A service as the client describes it.
pub struct PreparedService {
    pub name: String,
    pub run: RunSpec,
    pub routing: ServiceRouting,
    /// Files to pack and upload as the replicas' working directory.
    pub listing: Option<Listing>,
}

/// A request that the server accepted in a dry run.
pub struct PlannedService {
    pub request: DeploymentRequest,
    pub plan: DeploymentView,
    admitted: RunSpec,
    package: Option<Package>,
}

/// Deploys the command after `--`.
pub async fn run(client: &Client, printer: &Printer, args: &Deploy) -> Outcome {
    let planned = plan(client, printer, args, prepare_command(args)?).await?;
    planned.deploy(client, printer, args).await
}

/// Returns the flags that `platform run` has too.
fn run_args(args: &Deploy) -> RunArgs {
    let (flags, overrides) = (args.service.clone(), args.resolved_overrides());
    RunArgs {
        command: flags.command,
        gpus: overrides.gpus,
        gpu_share_milli: flags.gpu_share_milli,
        gpu_memory_mib: flags.gpu_memory_mib,
        gpu_model: flags.gpu_model,
        cpu_milli: overrides.cpu_milli,
        memory_mib: overrides.memory_mib,
        tags: args.tags.clone(),
        environment: flags.environment,
        secrets: flags.secrets,
        image: flags.image,
        shm_size_mib: flags.shm_size_mib,
        requirements: flags.requirements,
        no_requirements: flags.no_requirements,
        inputs: flags.inputs,
        folder: flags.folder.unwrap_or_else(|| ".".into()),
        max_upload_bytes: flags.max_upload_bytes,
        ..RunArgs::default()
    }
}

/// Builds a replica's spec from the flags only, without a command or a project folder.
pub fn spec_from_flags(args: &Deploy) -> Result<RunSpec, Failure> {
    args.service.inputs.check()?;
    let flags = RunArgs {
        name: Some(String::new()),
        ..run_args(args)
    };
    let no_command = command::ResolvedCommand {
        command: Vec::new(),
        script: None,
    };
    Ok(RunSpec {
        pool: args.pool.clone(),
        ..flags.spec(Path::new("."), &no_command, None)
    })
}

fn prepare_command(args: &Deploy) -> Result<PreparedService, Failure> {
    let name = args.name.clone().ok_or_else(|| {
        Failure::usage("a service needs a name").hint("platform deploy NAME --port 8000 -- COMMAND")
    })?;
    if args.version.is_some() {
        return Err(Failure::usage(
            "--version does not apply to a command: each deploy is the next version",
        ));
    }
    let prepared = prepare::prepare(
        RunArgs {
            is_service: true,
            ..run_args(args)
        },
        true,
    )?;
    let spec = prepared.spec;
    let http = HttpServer {
        port: Some(args.service.port.unwrap_or(DEFAULT_SERVICE_PORT)),
        health: args.service.health.clone(),
    };
    let run = RunSpec {
        launch: LaunchOptions {
            http: Some(Box::new(http)),
            ..spec.launch
        },
        fallback_pools: Vec::new(),
        ..spec
    };
    Ok(PreparedService {
        name,
        run,
        routing: ServiceRouting::default(),
        listing: Some(prepared.listing),
    })
}

/// Packs the files, fills in the cost tags, and checks the request with a dry run.
pub async fn plan(
    client: &Client,
    printer: &Printer,
    args: &Deploy,
    service: PreparedService,
) -> Result<PlannedService, Failure> {
    let PreparedService {
        name,
        mut run,
        routing,
        listing,
    } = service;
    from_workspace::inherit_tags(client, printer, &mut run).await?;
    let mut package = None;
    if let Some(listing) = listing {
        let (listing, packed) = pack_off_thread(listing).await?;
        for warning in &listing.warnings {
            printer.note(&format!("warning: {warning}"));
        }
        run.source_sha256 = Some(packed.sha256.clone());
        package = Some(packed);
    }
    let request = |run: &RunSpec, dry_run| DeploymentRequest {
        version: None,
        production: !args.service.staging,
        service: Some(Box::new(ServiceRequest {
            run: run.clone(),
            routing: routing.clone(),
            start_timeout_ms: args.service.start_timeout_ms,
        })),
        dry_run,
        ..args.request(name.clone())
    };
    let resolving = data_args::resolving_client(client, &run.launch);
    let mut planned: Result<DeploymentView, Failure> = resolving
        .post("/v1/deployments", &request(&run, true))
        .await;
    if planned
        .as_ref()
        .is_err_and(|error| error.exit == exit::REFUSED)
        && infer_required_tags(client, printer, None, &mut run).await
    {
        planned = resolving
            .post("/v1/deployments", &request(&run, true))
            .await;
    }
    let plan = planned?;
    let admitted = plan
        .releases
        .first()
        .and_then(|release| release.service.clone());
    let admitted = admitted
        .ok_or_else(|| Failure::error("the platform returned no plan for the service"))?
        .run;
    // Deploy the data versions of the plan, even if a source has changed since.
    run.launch.data.clone_from(&admitted.launch.data);
    Ok(PlannedService {
        request: request(&run, false),
        plan,
        admitted,
        package,
    })
}

impl PlannedService {
    /// Returns a replica's spec with the server's defaults and caps applied.
    pub fn run(&self) -> &RunSpec {
        &self.admitted
    }

    /// Uploads the files, requests the release and follows it. With `--dry-run`, only prints the plan.
    pub async fn deploy(self, client: &Client, printer: &Printer, args: &Deploy) -> Outcome {
        if args.dry_run {
            return rollout::print(printer, &self.plan, true);
        }
        rollout::print_warnings(printer, &self.plan);
        if let Some(package) = self.package
            && !client.has_blob(&package.sha256).await?
        {
            upload_package(client, printer, package).await?;
        }
        rollout::start(client, printer, self.request, args.detach).await
    }
}
