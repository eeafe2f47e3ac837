//! Reads what a plan needs from `config.json`, `adapter_config.json` or a GGUF header.

use crate::cache::{Attention, Cache, HEADS, dimension, number};
use crate::gguf;
use crate::weights::{Format, Weights};
use coordinator_admission::Rejection;
use serde_json::Value;

/// How much of [`Weights::config`] to read.
pub const HEADER_BYTES: u64 = 4 << 20;
/// Assumed for a GGUF vocabulary that does not end within the header.
const LARGE_VOCABULARY: u64 = 1 << 18;

#[derive(Debug, PartialEq, Eq)]
pub enum ModelConfig {
    Model(Architecture),
    /// A LoRA adapter, with the URL of its base model if it names one on the hub.
    Adapter {
        base: Option<String>,
    },
}

/// The properties of a model that decide its memory use.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Architecture {
    pub(crate) heads: Option<u64>,
    pub(crate) max_context: Option<u64>,
    /// Whether the configuration may allow more than `max_context`, for example by RoPE scaling.
    pub(crate) may_extend_context: bool,
    pub(crate) cache: Option<Cache>,
    /// Why the cache may be smaller, as the end of the sentence "The estimate ignores ...".
    pub(crate) cache_doubt: Option<&'static str>,
    pub(crate) is_float32: bool,
    pub(crate) has_audio_input: bool,
    /// Only for GGUF: the other engines detect it.
    pub(crate) pooling: Option<Pooling>,
    /// Only for GGUF: the memory that llama.cpp allocates for the logits of each pooled token.
    pub(crate) logit_bytes: u64,
}

/// How an embedding model or a reranker reduces a text to one result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pooling {
    MeanOrFirstToken,
    LastToken,
    Rank,
}

impl ModelConfig {
    /// Parses the start of [`Weights::config`].
    pub fn parse(weights: &Weights, header: &[u8]) -> Result<Self, Rejection> {
        let invalid = |reason: &str| {
            Rejection::invalid(format!("cannot read {:?}: {reason}", weights.config.path))
        };
        if weights.format == Format::Gguf {
            let metadata = gguf::metadata(header)
                .ok_or_else(|| invalid("it is not a GGUF file of version 2 or 3"))?;
            return Ok(from_gguf(&metadata.into(), &weights.config.path));
        }
        // Python writes these non-standard numbers, for example in the configuration of Mamba layers.
        let text = String::from_utf8_lossy(header)
            .replace(" -Infinity", " null")
            .replace(" Infinity", " null")
            .replace(" NaN", " null");
        let config: Value = serde_json::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|error| invalid(&error.to_string()))?;
        match weights.format {
            _ if !config.is_object() => Err(invalid("it is not a JSON object")),
            Format::Peft => from_peft(&config),
            _ => check_language_model(&config).map(|()| Self::Model(from_transformers(&config))),
        }
    }
}

/// Rejects a model whose configuration shows no sign of text, such as an image classifier. The signs may be nested.
fn check_language_model(config: &Value) -> Result<(), Rejection> {
    let text = config.to_string();
    let signs = [
        "vocab",
        "text_config",
        "CausalLM",
        "LMHead",
        "ConditionalGeneration",
    ];
    match config["architectures"][0].as_str() {
        Some(class) if !signs.iter().any(|sign| text.contains(sign)) => Err(Rejection::invalid(
            format!("{class:?} is not a language model: its config.json has no vocabulary"),
        )
        .hint(
            "serve it with your own command: platform deploy NAME --data model=SOURCE -- COMMAND",
        )),
        _ => Ok(()),
    }
}

/// Returns the `model_type`, or else the beginning of the class name.
fn family(config: &Value) -> String {
    let class = config["architectures"][0].as_str().unwrap_or_default();
    match config["model_type"].as_str() {
        Some(name) => name.trim_end_matches("_text").to_owned(),
        None => class.split("For").next().unwrap_or(class).to_lowercase(),
    }
}

fn from_transformers(outer: &Value) -> Architecture {
    // A multimodal model nests its language model.
    let config = outer
        .get("text_config")
        .filter(|text| text.is_object())
        .unwrap_or(outer);
    let named = if config["model_type"].is_string() {
        config
    } else {
        outer
    };

    let cache = Cache::of(config, &family(named));
    let mut layer_types = config["layer_types"].as_array().into_iter().flatten();
    let has_window = config["sliding_window"].is_u64() && config["use_sliding_window"] != false;
    let cache_doubt = if cache.as_ref().is_some_and(|cache| cache.unknown.is_some()) {
        Some("that an unknown architecture may cache less")
    } else if !outer["quantization_config"]["kv_cache_scheme"].is_null() {
        Some("that the engine may quantise this model's KV cache")
    } else if has_window || layer_types.any(|kind| kind != "full_attention") {
        Some("that engines differ in how they cache sliding-window and hybrid layers")
    } else {
        None
    };

    Architecture {
        heads: number(config, HEADS),
        max_context: [
            "max_position_embeddings",
            "n_positions",
            "max_seq_len",
            "seq_length",
            "max_target_positions",
        ]
        .iter()
        .find_map(|key| config[key].as_u64().filter(|tokens| *tokens > 0)),
        may_extend_context: config["model_max_length"].is_u64()
            || ["rope_scaling", "rope_parameters"]
                .iter()
                .any(|key| config[key].to_string().contains("factor")),
        cache,
        cache_doubt,
        is_float32: outer["quantization_config"].is_null()
            && ["dtype", "torch_dtype"]
                .iter()
                .any(|key| outer[key] == "float32"),
        has_audio_input: outer["audio_config"].is_object()
            || outer["audio_token_index"].is_u64()
            || outer.to_string().contains("num_mel_bins"),
        pooling: None,
        logit_bytes: 0,
    }
}

fn from_peft(config: &Value) -> Result<ModelConfig, Rejection> {
    let replaces_modules = config["modules_to_save"]
        .as_array()
        .is_some_and(|modules| !modules.is_empty());
    let unsupported = [
        ("peft_type", config["peft_type"] != "LORA"),
        ("use_dora", config["use_dora"] == true),
        ("modules_to_save", replaces_modules),
    ];
    if let Some((key, _)) = unsupported.iter().find(|(_, applies)| *applies) {
        return Err(Rejection::invalid(format!(
            "engines cannot load an adapter with {key} {}",
            config[key]
        ))
        .allowed("a plain LoRA adapter")
        .hint("merge it into its base model: run.register_model(model.merge_and_unload(), NAME)"));
    }
    // PEFT records whatever the training script loaded, which may be a local folder.
    let is_repository =
        |name: &&str| name.split('/').count() == 2 && name.starts_with(char::is_alphanumeric);
    let name = config["base_model_name_or_path"]
        .as_str()
        .filter(is_repository);
    let revision = config["revision"]
        .as_str()
        .map(|revision| format!("@{revision}"))
        .unwrap_or_default();
    Ok(ModelConfig::Adapter {
        base: name.map(|name| format!("hf://{name}{revision}")),
    })
}

fn from_gguf(metadata: &Value, path: &str) -> ModelConfig {
    if metadata["general.type"] == "adapter" {
        return ModelConfig::Adapter { base: None };
    }
    let family = metadata["general.architecture"]
        .as_str()
        .unwrap_or_default();
    let get = |key: &str| metadata.get(format!("{family}.{key}"));
    let number = |key: &str| get(key).and_then(dimension);
    let heads = number("attention.head_count");
    let cache = || {
        let key = number("attention.key_length")
            .or_else(|| Some(number("embedding_length")?.div_ceil(heads?)))?;
        let value = number("attention.value_length").unwrap_or(key);
        // An upper bound, because a replica on CPUs reserves its estimate and is killed if it uses more.
        let all_layers = Attention {
            heads: get("attention.head_count_kv").map_or(heads, dimension)?,
            values: number("block_count")? * (key + value),
            window: None,
        };
        Some(Cache {
            attention: vec![all_layers],
            ..Cache::default()
        })
    };

    // A converted cross-encoder has no pooling type, and older ones have no labels either.
    let is_cross_encoder = family.contains("bert")
        && (get("classifier.output_labels").is_some() || path.to_lowercase().contains("rerank"));
    let pooling = match number("pooling_type") {
        Some(3) => Some(Pooling::LastToken),
        Some(4) => Some(Pooling::Rank),
        Some(_) => Some(Pooling::MeanOrFirstToken),
        None => is_cross_encoder.then_some(Pooling::Rank),
    };

    let vocabulary = dimension(&metadata["tokenizer.ggml.tokens"]["length"]);
    // An encoder has only the output buffer. A decoder also computes the logits.
    let logit_copies = if family.contains("bert") { 1 } else { 2 };

    ModelConfig::Model(Architecture {
        heads,
        max_context: get("context_length")
            .and_then(Value::as_u64)
            .filter(|tokens| *tokens > 0),
        may_extend_context: false,
        cache: cache(),
        cache_doubt: number("attention.sliding_window")
            .or(number("ssm.state_size"))
            .or(number("attention.kv_lora_rank"))
            .map(|_| "that some layers cache less than full attention"),
        is_float32: false,
        has_audio_input: false,
        pooling,
        logit_bytes: vocabulary.unwrap_or(LARGE_VOCABULARY) * 4 * logit_copies,
    })
}
