//! Estimates the memory of a model on one device, and the context length that fits next to the weights.

use crate::config::{Architecture, Pooling};
use crate::flags::Flags;
use coordinator_admission::Rejection;
use platform_spec::services::{Engine, LlmMemory};

const MIB: u64 = 1 << 20;
/// Activations and CUDA graphs; on a CPU, llama.cpp's buffers and its cache of earlier prompts.
const WORKING_MIB: u64 = 1024;
/// The launcher withholds a tenth of the GPU memory from the engine, and at least this much, for the CUDA context.
const MIN_MARGIN_MIB: u64 = 512;
/// The context is never shortened below this, unless the user does so.
const MIN_CONTEXT: u64 = 4096;
/// llama.cpp allocates the whole context of each slot at its start, so the model's maximum is a poor default.
const LLAMA_GPU_CONTEXT: u64 = 32_768;
const LLAMA_SLOTS: u64 = 4;
const MIN_LLAMA_BATCH: u64 = 512;
/// llama.cpp's buffers grow with its batch size.
const MAX_LLAMA_BATCH: u64 = 8192;
const MAX_LOGIT_BYTES: u64 = 4 << 30;
/// llama.cpp rounds the context of a slot up to a multiple of this.
const CONTEXT_STEP: u64 = 256;

/// The memory of one GPU, or main memory, that a replica may use.
#[derive(Clone, Copy)]
pub(crate) struct Device<'a> {
    pub gpu_model: Option<&'a str>,
    pub available_mib: u64,
}

pub(crate) struct Estimate {
    pub memory: LlmMemory,
    /// The flags that make the engine do what the estimate assumes.
    pub flags: String,
}

impl Estimate {
    pub fn fits(&self) -> bool {
        self.memory.needed_mib() <= self.memory.available_mib
    }
}

/// Returns among how many GPUs each layer is split, and into how many groups the layers are divided.
fn parallelism(model: &Architecture, flags: Flags<'_>, gpus: u64) -> Result<(u64, u64), Rejection> {
    if flags.engine == Engine::LlamaCpp {
        return Ok((1, gpus));
    }
    let pipeline = flags
        .count("--pipeline-parallel-size --pp-size -pp")?
        .unwrap_or(1);
    let data = flags
        .count("--data-parallel-size --dp-size -dp")?
        .unwrap_or(1);
    let tensor = flags
        .count("--tensor-parallel-size --tp-size -tp")?
        .unwrap_or((gpus / (pipeline * data)).max(1));
    let used = tensor.saturating_mul(pipeline * data);
    if used != gpus {
        return Err(Rejection::invalid(format!(
            "the engine's flags give a parallelism of {used}, but a replica has --gpus {gpus}"
        ))
        .hint(format!(
            "put --gpus {used} before --, or remove the flags: tensor parallelism follows --gpus"
        )));
    }

    let indivisible = |heads: u64, kind: &str| {
        Rejection::invalid(format!(
            "the model's {heads} {kind} heads cannot be split among {tensor} GPUs"
        ))
        .allowed(format!("a number of GPUs that divides {heads}"))
        .hint(format!(
            "or split it by layers: -- --pipeline-parallel-size {gpus}"
        ))
    };
    if let Some(heads) = model.heads.filter(|heads| !heads.is_multiple_of(tensor)) {
        return Err(indivisible(heads, "attention"));
    }
    let cache = model.cache.as_ref();
    if let Some(heads) = cache.and_then(|cache| cache.indivisible_heads(tensor)) {
        return Err(indivisible(heads, "KV"));
    }
    Ok((tensor, pipeline))
}

/// Returns the longest context that fits, by binary search. It is at least `MIN_CONTEXT`, unless `max` is less.
fn longest_context(max: u64, fits: impl Fn(u64) -> bool) -> u64 {
    if fits(max) {
        return max;
    }
    let mut low = 0;
    let mut high = max;
    while high - low > 1 {
        let middle = low.midpoint(high);
        if fits(middle) {
            low = middle;
        } else {
            high = middle;
        }
    }
    (low - low % CONTEXT_STEP).max(MIN_CONTEXT).min(max)
}

/// Returns how llama.cpp pools: as the user's flags say, or else as the model does.
fn pooling(model: &Architecture, flags: Flags<'_>) -> Option<Pooling> {
    if flags.engine != Engine::LlamaCpp {
        return None;
    }
    match flags.find("--pooling") {
        Some((_, "last")) => Some(Pooling::LastToken),
        Some((_, "rank")) => Some(Pooling::Rank),
        Some(_) => Some(Pooling::MeanOrFirstToken),
        None if flags.find("--rerank --reranking").is_some() => Some(Pooling::Rank),
        None => model.pooling,
    }
}

/// Returns the batch size for pooling. Its logits take at most a quarter of the free memory, which other replicas share.
fn default_batch(model: &Architecture, context_tokens: u64, free_bytes: u64) -> u64 {
    let fitting = (free_bytes / 4).min(MAX_LOGIT_BYTES) / model.logit_bytes.max(1);
    context_tokens
        .min(fitting - fitting % CONTEXT_STEP)
        .clamp(MIN_LLAMA_BATCH, MAX_LLAMA_BATCH)
}

pub(crate) fn estimate(
    model: &Architecture,
    size_bytes: u64,
    flags: Flags<'_>,
    device: Device<'_>,
    gpus: u32,
) -> Result<Estimate, Rejection> {
    let (tensor, pipeline) = parallelism(model, flags, gpus.max(1).into())?;
    // vLLM and SGLang load 32-bit weights with 16 bits, unless --dtype says otherwise.
    let width = if matches!(flags.find("--dtype"), Some((_, "float" | "float32"))) {
        2
    } else {
        1
    };
    let loaded_bytes = size_bytes.saturating_mul(width) / if model.is_float32 { 2 } else { 1 };
    let weights_mib = loaded_bytes.div_ceil(tensor * pipeline * MIB);
    let cache_bytes = |tokens: u64| {
        let bytes = model.cache.as_ref()?.bytes(tokens, tensor);
        Some(bytes.saturating_mul(width).div_ceil(pipeline))
    };
    let mut overhead_mib = WORKING_MIB
        + device
            .gpu_model
            .map_or(0, |_| (device.available_mib / 10).max(MIN_MARGIN_MIB));
    let spare_bytes = device
        .available_mib
        .saturating_sub(weights_mib + overhead_mib)
        .saturating_mul(MIB);
    let fitting = |slots: u64| {
        longest_context(model.max_context.unwrap_or(MIN_CONTEXT), |tokens| {
            cache_bytes(tokens).is_none_or(|bytes| bytes <= spare_bytes / slots)
        })
    };

    let requested = flags.count(flags.names().context)?;
    let (mut context_tokens, cache_tokens, mut added) = if flags.engine != Engine::LlamaCpp {
        let context = requested.unwrap_or_else(|| fitting(1));
        (context, context, format!("--tensor-parallel-size {tensor}"))
    } else if flags.find(flags.names().context).is_some() {
        // Without --parallel, the slots share the cache, and one request may fill it.
        let total = requested.or(model.max_context).unwrap_or(MIN_CONTEXT);
        let context = total / flags.count("--parallel -np")?.unwrap_or(1);
        (
            context.min(model.max_context.unwrap_or(context)),
            total,
            String::new(),
        )
    } else {
        let slots = flags.count("--parallel -np")?.unwrap_or(LLAMA_SLOTS);
        let context = fitting(slots).min(if gpus > 0 && model.cache.is_some() {
            LLAMA_GPU_CONTEXT
        } else {
            MIN_CONTEXT
        });
        (
            context,
            context * slots,
            format!("--parallel {slots} --ctx-size {}", context * slots),
        )
    };

    if let Some(pooling) = pooling(model, flags) {
        added += if pooling == Pooling::Rank {
            " --reranking"
        } else {
            " --embeddings"
        };
        // Any other pooling needs the complete text in one batch, which has 512 tokens by default.
        if pooling != Pooling::LastToken {
            let given = flags
                .count("--ubatch-size -ub")?
                .or(flags.count("--batch-size -b")?);
            let free_bytes = spare_bytes.saturating_sub(cache_bytes(cache_tokens).unwrap_or(0));
            let batch = given.unwrap_or(default_batch(model, context_tokens, free_bytes));
            if gpus == 0 {
                overhead_mib += (batch * model.logit_bytes).div_ceil(MIB);
            }
            context_tokens = context_tokens.min(batch);
            added = format!("{added} --batch-size {batch} --ubatch-size {batch}");
        }
    }

    Ok(Estimate {
        memory: LlmMemory {
            gpu_model: device.gpu_model.map(str::to_owned),
            available_mib: device.available_mib,
            weights_mib,
            cache_mib: cache_bytes(cache_tokens).map(|bytes| bytes.div_ceil(MIB)),
            cache_tokens,
            overhead_mib,
            context_tokens,
        },
        flags: added,
    })
}
