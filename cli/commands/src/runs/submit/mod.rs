//! `platform run`: packs a folder, submits the run and follows it.

mod advice;
pub mod args;
pub mod command;
pub mod cost_tags;
pub mod data_args;
pub mod from_workspace;
mod misplaced_flags;
mod pipeline;
pub mod prepare;
pub mod project_file;
mod storage_args;
mod sweep;

use super::attach::{self, FollowOptions, array};
use args::RunArgs;
use cli_client::{Client, Global, Payload};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use cli_project::pack::{self, Listing, Package};
use cli_views::plan as plan_output;
use cost_tags::{add_pipeline_tags, infer_required_tags};
use platform_proto::http::{SubmitRequest, SubmitResponse};
use prepare::PreparedRun;
use std::sync::Arc;

/// Submits a run to the server for `platform run`. Local execution with `--dev` is handled elsewhere.
pub async fn run(global: &Global, printer: &Printer, args: RunArgs) -> Outcome {
    let inherited = from_workspace::inputs(global).await?;
    // Report problems with the folder before contacting the server.
    let prepared = prepare::prepare_with_inputs(args, has_separator(), inherited)?;
    let (client, dry_run) = (&global.client()?, prepared.args.dry_run);
    let code = submit(client, printer, prepared).await?;
    if !dry_run && code != exit::DETACHED {
        crate::support::calendar::announce(client, printer).await;
    }
    Ok(code)
}

/// Returns whether the command line contains `--`, which clap does not expose.
pub fn has_separator() -> bool {
    std::env::args_os().any(|word| word == "--")
}

/// An archive of the project folder, and a submit request that the server accepted in a dry run.
pub struct PlannedSubmission {
    /// Submit request, with `dry_run` set.
    pub request: SubmitRequest,
    /// Response to the dry run.
    pub plan: SubmitResponse,
    pub package: Package,
    /// Size of the code archive, and whether the server already has that archive.
    pub upload: plan_output::Upload,
    listing: Listing,
}

impl PlannedSubmission {
    pub fn print_dry_run(&self, printer: &Printer) -> Outcome {
        printer.result(&self.plan, |paint| {
            plan_output::dry_run(&self.plan, Some(&self.upload), amounts::now_us(), paint)
        })?;
        printer.note("nothing was submitted");
        Ok(exit::DONE)
    }

    /// Prints the plan, uploads the code if needed, and submits the run. Also returns the packed files.
    pub async fn submit(
        mut self,
        client: &Client,
        printer: &Printer,
    ) -> Result<(SubmitResponse, Listing), Failure> {
        printer.note(&plan_output::plan(
            &self.plan,
            Some(&self.upload),
            printer.err,
        ));
        if !self.upload.stored {
            upload_package(client, printer, self.package).await?;
        }
        self.request.dry_run = false;
        // Submit the data versions that the plan showed, even if a source has changed since.
        self.request.spec.launch.data = self.plan.spec.launch.data;
        let mut submitted: SubmitResponse = client.post("/v1/runs", &self.request).await?;
        // With --json the plan is not printed, so the response carries all its warnings.
        submitted
            .warnings
            .retain(|new| !self.plan.warnings.contains(new));
        submitted.warnings.splice(..0, self.plan.warnings);
        Ok((submitted, self.listing))
    }
}

/// Packs the folder, fills in the cost tags, and submits a dry run to get the run's plan.
pub async fn plan_with_package(
    client: &Client,
    printer: &Printer,
    prepared: PreparedRun,
) -> Result<PlannedSubmission, Failure> {
    let PreparedRun {
        args,
        mut spec,
        script,
        listing,
        misplaced,
    } = prepared;
    let sweep = args
        .sweep
        .as_ref()
        .map(|sweep| sweep::request(sweep, random_seed()?))
        .transpose()?;
    let (sweep, seed) = sweep.map_or((None, None), |(request, seed)| (Some(request), seed));
    let sweep_warnings = match &args.sweep {
        Some(sweep) => sweep
            .spelling_warnings()
            .chain(sweep.check_placeholders(&spec.command)?)
            .collect(),
        None => Vec::new(),
    };
    let (listing, package) = pack_off_thread(listing).await?;
    spec.source_sha256 = Some(package.sha256.clone());
    add_pipeline_tags(script.as_deref(), &mut spec).await;
    from_workspace::inherit_tags(client, printer, &mut spec).await?;
    let stored = client.has_blob(&package.sha256).await?;
    let upload = plan_output::Upload {
        files: listing.files(),
        folder_bytes: listing.folder_bytes,
        packed_bytes: package.packed_bytes,
        stored,
        excludes_outputs: spec.command != platform_spec::services::WORKSPACE_COMMAND
            && listing.excludes_outputs(),
    };
    if let Some(seed) = seed {
        printer.note(&format!("sampled with --seed {seed}"));
    }
    let mut request = SubmitRequest {
        spec,
        dry_run: true,
        array: args.array,
        sweep,
        outlook: args.dry_run,
    };
    let mut planned = plan(client, &request, stored).await;
    // Older coordinators reject the `git` field, so retry without it.
    if planned
        .as_ref()
        .is_err_and(|failure| failure.body.message.contains("unknown field"))
        && request.spec.launch.git.take().is_some()
    {
        planned = plan(client, &request, stored).await;
    }
    let is_rejected = |error: &Failure| error.exit == exit::REFUSED;
    if planned.as_ref().is_err_and(is_rejected)
        && infer_required_tags(client, printer, script.as_deref(), &mut request.spec).await
    {
        planned = plan(client, &request, stored).await;
    }
    let mut plan = planned.map_err(|error| {
        data_args::explain(misplaced.explain(error), &request.spec.launch, &args.folder)
    })?;
    plan.warnings.extend(misplaced.warning());
    plan.warnings.extend(sweep_warnings);
    plan.warnings.extend(listing.warnings.clone());
    let code = advice::ScriptSource::load(&args.folder, &plan.spec.command);
    plan.warnings.extend(advice::unused_gpus(&plan.spec, &code));
    plan.warnings
        .extend(advice::bare_torchrun(&plan.spec, &code));
    plan.warnings
        .extend(advice::unsaved_work(&plan.spec, &code).filter(|_| args.dry_run));
    Ok(PlannedSubmission {
        request,
        plan,
        package,
        upload,
        listing,
    })
}

/// Checks the submission with a dry run, uploads the code if needed, then submits the run and follows it.
async fn submit(client: &Client, printer: &Printer, prepared: PreparedRun) -> Outcome {
    let (dry_run, detach) = (prepared.args.dry_run, prepared.args.detach);
    let planned = plan_with_package(client, printer, prepared).await?;
    if dry_run {
        return planned.print_dry_run(printer);
    }
    let (submitted, listing) = planned.submit(client, printer).await?;
    if detach {
        return print_detached(printer, &submitted);
    }
    watch(client, printer, submitted, Some(listing)).await
}

pub fn submitted_id(submitted: &SubmitResponse) -> Result<&str, Failure> {
    let array = submitted.array.as_ref().map(|array| array.id.as_str());
    let run = submitted.run.as_ref().map(|run| run.id.as_str());
    array.or(run).ok_or_else(|| {
        Failure::error("the platform accepted the run but returned no id").hint("platform ps")
    })
}

/// Prints the id of the submitted run or array and the command to follow it.
pub fn print_detached(printer: &Printer, submitted: &SubmitResponse) -> Outcome {
    let id = submitted_id(submitted)?;
    printer.result(submitted, |_| id.to_owned())?;
    let tenant = &printer.tenant_flag;
    printer.note(&match submitted.array {
        Some(_) => format!("list the runs with: platform runs list --array {id}{tenant}"),
        None => format!("follow it with: platform logs -f {id}{tenant}"),
    });
    Ok(exit::DONE)
}

/// Follows the submitted run or array until it ends.
pub async fn watch(
    client: &Client,
    printer: &Printer,
    submitted: SubmitResponse,
    uploaded: Option<Listing>,
) -> Outcome {
    let id = submitted_id(&submitted)?;
    if printer.json {
        printer.event(&submitted)?;
    }
    printer.note(&format!("{} submitted", printer.err.bold(id)));
    let run = match (&submitted.array, submitted.run.clone()) {
        (None, Some(run)) => run,
        _ => return array::attach(client, printer, id).await,
    };
    let follow = FollowOptions {
        attempt: None,
        rank: 0,
        raw: false,
        summary: true,
        is_attach: false,
        uploaded: uploaded.map(Arc::new),
    };
    attach::attach(client, printer, run, follow).await
}

/// Generates a seed for a random sweep without `--seed`.
fn random_seed() -> Result<u64, Failure> {
    // 32 bits keep the seed short enough to retype.
    getrandom::u32()
        .map(u64::from)
        .map_err(|error| Failure::error(format!("failed to generate a random seed: {error}")))
}

/// Packs the folder on a blocking thread, so that compression does not stall the connection.
pub async fn pack_off_thread(listing: Listing) -> Result<(Listing, Package), Failure> {
    tokio::task::spawn_blocking(move || pack::pack(&listing).map(|package| (listing, package)))
        .await
        .map_err(|error| Failure::error(format!("failed to pack the folder: {error}")))?
}

async fn plan(
    client: &Client,
    request: &SubmitRequest,
    stored: bool,
) -> Result<SubmitResponse, Failure> {
    // Code is uploaded only after the dry run passes, so omit the package unless the server already has it.
    let mut dry_run = request.clone();
    if !stored {
        dry_run.spec.source_sha256 = None;
        dry_run.spec.requirements_path = None;
    }
    let client = data_args::resolving_client(client, &request.spec.launch);
    let mut plan: SubmitResponse = client.post("/v1/runs", &dry_run).await?;
    plan.spec.source_sha256 = request.spec.source_sha256.clone();
    plan.spec.requirements_path = request.spec.requirements_path.clone();
    Ok(plan)
}

pub async fn upload_package(
    client: &Client,
    printer: &Printer,
    package: Package,
) -> Result<(), Failure> {
    let bar = printer.byte_bar(package.packed_bytes, "uploading the folder");
    let progress_bar = bar.clone();
    let payload = Payload::File {
        file: Arc::new(package.file),
        size_bytes: package.packed_bytes,
        progress: Arc::new(move |result| progress_bar.set_position(result)),
    };
    let result = client.put_blob(printer, &package.sha256, payload).await;
    bar.finish_and_clear();
    result
}
