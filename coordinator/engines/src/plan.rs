//! Completes the run of a replica: its GPUs, its memory and the launcher's command.

use crate::config::Architecture;
use crate::flags::Flags;
use crate::memory::{Device, estimate};
use coordinator_admission::runs::attached_models;
use coordinator_admission::{DeviceDescription, NodeDescription, Rejection, ensure};
use platform_spec::services::{Engine, HttpServer, LlmMemory, default_deployment_name};
use platform_spec::{Policy, RankDemand, WHOLE_DEVICE_MILLI, WorkloadSpec};
use std::collections::BTreeSet;

const LAUNCHER: [&str; 3] = ["python", "-m", "engineersofai_platform.engines"];
/// SGLang cannot listen on a unix socket.
const SGLANG_PORT: u16 = 30_000;
/// vLLM and SGLang start one Python process for each GPU.
const WORKER_MEMORY_MIB: u64 = 8 << 10;

/// Returns the package that is installed unless the user provides the engine. llama.cpp's authors publish none.
pub fn requirement(model: &Model) -> Option<&'static str> {
    match model.engine {
        Engine::Vllm if model.architecture.has_audio_input => Some("vllm[audio]==0.36.0"),
        Engine::Vllm => Some("vllm==0.36.0"),
        Engine::Sglang => Some("sglang==1.0.1"),
        Engine::LlamaCpp => None,
    }
}

/// A model as a replica finds it. Paths are relative to the working directory.
#[derive(Debug)]
pub struct Model {
    pub engine: Engine,
    pub path: String,
    pub adapter_path: Option<String>,
    pub architecture: Architecture,
    /// Size of the weights, including the adapter's.
    pub size_bytes: u64,
    /// Names of the model and the adapter, on the hub or in the registry.
    pub names: Vec<String>,
}

#[derive(Debug)]
pub struct Plan {
    pub run: WorkloadSpec,
    pub memory: LlmMemory,
    pub warnings: Vec<String>,
}

/// Plans a replica on a pool's `nodes`. `run.model` is the deployment's name, and `run.command` the user's flags.
pub fn plan(
    policy: &Policy,
    nodes: &[&NodeDescription],
    model: &Model,
    mut run: WorkloadSpec,
) -> Result<Plan, Rejection> {
    let words = std::mem::take(&mut run.command);
    let flags = Flags {
        engine: model.engine,
        words: &words,
    };
    if run.gpus.is_none() && run.gpu_share_milli.is_none() {
        let has_gpus = nodes
            .iter()
            .flat_map(|node| &node.devices)
            .any(|gpu| !gpu.simulated);
        let wants_gpu = run.gpu_memory_mib.is_some() || run.gpu_model.is_some();
        run.gpus = Some(u32::from(
            has_gpus || wants_gpu || model.engine != Engine::LlamaCpp,
        ));
    }
    let gpus = candidate_gpus(nodes, &run)?;
    let cap_mib = apply_cap(policy, model, &gpus, &mut run)?;
    let demand = policy.demand(&run);
    flags.check(
        gpus.iter()
            .any(|gpu| demand.memory_on(gpu.memory_mib) < gpu.memory_mib),
    )?;
    let context_warning = check_context(model, flags, &run)?;
    let node_mib = nodes.iter().map(|node| node.memory_mib).max().unwrap_or(0);
    let devices: Vec<Device<'_>> = gpus
        .iter()
        .map(|gpu| Device {
            gpu_model: Some(&gpu.model),
            available_mib: demand.memory_on(gpu.memory_mib),
        })
        .collect();
    let device = devices.first().copied().unwrap_or(Device {
        gpu_model: None,
        available_mib: run.memory_mib.unwrap_or(node_mib),
    });
    let estimated = estimate(
        &model.architecture,
        model.size_bytes,
        flags,
        device,
        demand.devices,
    )?;
    let (fits, memory) = (estimated.fits(), estimated.memory);

    let mut warnings = context_warnings(model, flags, &memory);
    warnings.extend(context_warning);
    if !fits {
        let is_at_cap = demand.devices > 0 && cap_mib == Some(device.available_mib);
        let needs = format!(
            "it needs {memory}{}",
            if is_at_cap {
                "; the limit is the model's GPU memory cap"
            } else {
                ""
            }
        );
        let Some(doubt) = doubt(model, flags, &memory) else {
            return Err(
                Rejection::refused(format!("the model will not fit: {needs}"))
                    .hint(remedies(model, flags, nodes, &devices, &run, is_at_cap)),
            );
        };
        warnings.push(format!(
            "the model may not fit: {needs}. The estimate ignores {doubt}"
        ));
    }
    run.memory_mib = run.memory_mib.or(match model.engine {
        // Layers that do not fit the GPU stay in main memory.
        Engine::LlamaCpp if demand.devices == 0 || !fits => {
            let unknown_cache_mib = memory.cache_mib.map_or(memory.weights_mib / 2, |_| 0);
            Some(
                (memory.needed_mib() + unknown_cache_mib)
                    .saturating_mul(demand.devices.max(1).into()),
            )
        }
        Engine::LlamaCpp => None,
        _ => worker_memory_mib(policy, nodes, &demand),
    });
    run.command = launcher_command(model, run.model.as_deref().unwrap_or_default(), &gpus);
    run.command
        .extend(estimated.flags.split_whitespace().map(str::to_owned));
    run.command.extend(words);
    run.launch.http = Some(Box::new(HttpServer {
        port: (model.engine == Engine::Sglang).then_some(SGLANG_PORT),
        health: Some("/health".to_owned()),
    }));
    Ok(Plan {
        run,
        memory,
        warnings,
    })
}

/// Returns main memory for vLLM or SGLang. Replicas on all GPUs of a node together leave a quarter of its memory.
fn worker_memory_mib(
    policy: &Policy,
    nodes: &[&NodeDescription],
    demand: &RankDemand,
) -> Option<u64> {
    let per_gpu = nodes
        .iter()
        .filter_map(|node| (node.memory_mib / 4 * 3).checked_div(node.devices.len() as u64));
    let share_mib =
        per_gpu.max()?.saturating_mul(demand.gpu_milli()) / u64::from(WHOLE_DEVICE_MILLI);
    let wanted_mib = policy
        .serving
        .memory_mib
        .max(WORKER_MEMORY_MIB * u64::from(demand.devices));
    (share_mib > 0).then_some(wanted_mib.min(share_mib))
}

/// Returns the GPUs that a replica may get, the smallest first.
fn candidate_gpus<'a>(
    nodes: &[&'a NodeDescription],
    run: &WorkloadSpec,
) -> Result<Vec<&'a DeviceDescription>, Rejection> {
    ensure(!nodes.is_empty(), || {
        Rejection::refused("the pool has no nodes")
            .hint("choose another with --pool; see: platform pools list")
    })?;
    let demand = run.demand();
    if demand.devices == 0 {
        return Ok(Vec::new());
    }
    let suits = |gpu: &&DeviceDescription| {
        demand.accepts(&gpu.model) && gpu.memory_mib >= demand.gpu_memory_mib.unwrap_or(0)
    };
    let by_node = nodes
        .iter()
        .map(|node| node.devices.iter().filter(suits).collect::<Vec<_>>());
    let mut gpus: Vec<_> = by_node
        .filter(|gpus| gpus.len() >= demand.devices as usize)
        .flatten()
        .collect();
    gpus.sort_by_key(|gpu| gpu.memory_mib);
    ensure(!gpus.is_empty(), || {
        let kinds = nodes.iter().filter_map(|node| {
            Some(format!(
                "{} × {}",
                node.devices.len(),
                node.devices.first()?.model
            ))
        });
        match Vec::from_iter(kinds.collect::<BTreeSet<_>>()).join(", ") {
            kinds if kinds.is_empty() => Rejection::refused("the replicas need a GPU, and the pool has none")
                .hint("choose another with --pool, or deploy a GGUF version of the model, which llama.cpp runs on CPUs"),
            kinds => Rejection::refused("no node of the pool has the requested GPUs").allowed(format!("up to {kinds}")),
        }
    })?;
    Ok(gpus)
}

/// Limits the run to the lowest per-GPU cap of all the model's names, and returns that cap. The memory estimate
/// needs it before admission.
fn apply_cap(
    policy: &Policy,
    model: &Model,
    gpus: &[&DeviceDescription],
    run: &mut WorkloadSpec,
) -> Result<Option<u64>, Rejection> {
    let names = model
        .names
        .iter()
        .flat_map(|name| [name.clone(), default_deployment_name(name)])
        .chain(run.model.clone())
        .chain(attached_models(run));
    let Some((cap_mib, name)) = names
        .filter_map(|name| Some((policy.gpu_memory_cap_mib(&name)?, name)))
        .min()
    else {
        return Ok(None);
    };
    if let Some(requested) = run.gpu_memory_mib.filter(|requested| *requested > cap_mib) {
        return Err(Rejection::refused(format!(
            "{requested} MiB of each GPU exceed the cap of model {name}"
        ))
        .allowed(format!("up to --gpu-memory {cap_mib}M")));
    }
    let demand = policy.demand(run);
    let grants = || gpus.iter().map(|gpu| demand.memory_on(gpu.memory_mib));
    if grants().any(|mib| mib > cap_mib) {
        run.gpu_memory_mib = grants().chain([cap_mib]).min();
    }
    Ok(Some(cap_mib))
}

/// Rejects a context longer than the model's, with which vLLM and SGLang do not start. Returns a warning instead if a
/// setting may extend it.
fn check_context(
    model: &Model,
    flags: Flags<'_>,
    run: &WorkloadSpec,
) -> Result<Option<String>, Rejection> {
    let (overrides, variable) = match model.engine {
        Engine::Vllm => (
            "--hf-overrides --hf-config-path --config",
            "VLLM_ALLOW_LONG_MAX_MODEL_LEN",
        ),
        Engine::Sglang => (
            "--json-model-override-args --config",
            "SGLANG_ALLOW_OVERWRITE_LONGER_CONTEXT_LEN",
        ),
        Engine::LlamaCpp => return Ok(None),
    };
    let flag = flags.names().context;
    let lengths = flags.count(flag)?.zip(model.architecture.max_context);
    let Some((requested, max)) = lengths.filter(|(requested, max)| requested > max) else {
        return Ok(None);
    };
    let message = format!("{flag} {requested} exceeds the model's context of {max} tokens");
    if model.architecture.may_extend_context
        || flags.find(overrides).is_some()
        || run.environment.contains_key(variable)
    {
        return Ok(Some(format!(
            "{message}; this works only if its configuration or your settings extend it"
        )));
    }
    Err(Rejection::invalid(message)
        .allowed(format!("up to {max}"))
        .hint(format!(
            "lower or remove the flag; to force it, add --env {variable}=1 before --"
        )))
}

fn context_warnings(model: &Model, flags: Flags<'_>, memory: &LlmMemory) -> Vec<String> {
    let max_context = model.architecture.max_context.unwrap_or(0);
    let is_automatic =
        model.engine != Engine::LlamaCpp && flags.find(flags.names().context).is_none();
    let cache = model.architecture.cache.as_ref();
    if cache.is_none() {
        vec!["the model's configuration does not give the size of its KV cache, so the estimate leaves it out".to_owned()]
    } else if let Some(unknown) = cache.and_then(|cache| cache.unknown.as_ref()) {
        vec![format!(
            "the {unknown} is unknown, so the estimate of the KV cache and of the context that fits may be wrong"
        )]
    } else if is_automatic && memory.context_tokens < max_context {
        vec![format!(
            "only about {} of the model's {max_context} tokens of context fit in memory",
            memory.context_tokens
        )]
    } else {
        Vec::new()
    }
}

/// Returns why the model may need less than the estimate.
fn doubt<'a>(model: &Model, flags: Flags<'a>, memory: &LlmMemory) -> Option<&'a str> {
    let weights_fit = memory.weights_mib + memory.overhead_mib < memory.available_mib;
    if let Some((flag, _)) = flags.find(flags.names().unmodelled) {
        Some(flag)
    } else if weights_fit && model.architecture.cache_doubt.is_some() {
        model.architecture.cache_doubt
    } else if memory.gpu_model.is_none()
        && memory.needed_mib() - memory.overhead_mib < memory.available_mib
    {
        Some("that the overhead is smaller with few and short prompts")
    } else {
        None
    }
}

/// Lists the changes with which the model would fit.
fn remedies(
    model: &Model,
    flags: Flags<'_>,
    nodes: &[&NodeDescription],
    devices: &[Device<'_>],
    run: &WorkloadSpec,
    is_at_cap: bool,
) -> String {
    let fits = |flags: Flags<'_>, device: Device<'_>, gpus| {
        estimate(&model.architecture, model.size_bytes, flags, device, gpus)
            .is_ok_and(|estimate| estimate.fits())
    };
    let context = flags.names().context.split(' ').next().unwrap_or_default();
    let Some(&smallest) = devices.first() else {
        return format!(
            "try more --memory, a shorter context (-- {context} N) or a smaller quantisation"
        );
    };
    let (gpus, mut remedies) = (run.demand().devices, Vec::new());
    let max_gpus = nodes
        .iter()
        .map(|node| node.devices.len())
        .max()
        .unwrap_or(0) as u32;
    if !is_at_cap && (run.gpu_share_milli.is_some() || run.gpu_memory_mib.is_some()) {
        remedies.push("a larger --gpu-fraction or --gpu-memory".to_owned());
    } else if let Some(more) = (gpus..=max_gpus).find(|more| fits(flags, smallest, *more)) {
        remedies.push(format!("--gpus {more}"));
    }
    let larger = devices.iter().find(|device| fits(flags, **device, gpus));
    remedies.extend(larger.and_then(|device| Some(format!("--gpu-model {}", device.gpu_model?))));
    let shortened = [flags.words, &[format!("{context}=512")]].concat();
    if fits(
        Flags {
            words: &shortened,
            ..flags
        },
        smallest,
        gpus,
    ) {
        remedies.push(format!("a shorter context (-- {context} N)"));
    }
    remedies.push("a more strongly quantised model".to_owned());
    format!("try {}", remedies.join(", or "))
}

fn launcher_command(model: &Model, name: &str, gpus: &[&DeviceDescription]) -> Vec<String> {
    let mut command = LAUNCHER.map(str::to_owned).to_vec();
    command.extend([model.engine.name(), &model.path, "--name", name].map(str::to_owned));
    command.extend(
        model
            .adapter_path
            .iter()
            .map(|path| format!("--adapter={path}")),
    );
    // A simulated GPU has no driver that could report its size.
    let simulated = gpus.iter().filter(|gpu| gpu.simulated);
    command.extend(
        simulated
            .map(|gpu| format!("--simulated-gpu={}={}", gpu.model, gpu.memory_mib))
            .collect::<BTreeSet<_>>(),
    );
    command.push("--".to_owned());
    command
}
