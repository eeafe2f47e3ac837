//! Derives the size of a model's KV cache from the layers in its `config.json`.
//!
//! Only a full-attention layer caches every token. A sliding-window or chunked layer caches a bounded number, a Mamba
//! or linear-attention layer has a state of fixed size, and some layers have no cache of their own.

use serde_json::Value;

/// Engines store keys and values with 16 bits by default.
const VALUE_BYTES: u64 = 2;
/// Recurrent states are usually stored with 32 bits.
const STATE_VALUE_BYTES: u64 = 4;
/// Larger counts of heads or dimensions are treated as unknown, so that a product of three cannot overflow.
const MAX_DIMENSION: u64 = 1 << 18;
const MAX_LAYERS: u64 = 1024;
pub(crate) const HEADS: &str = "num_attention_heads n_head n_heads decoder_attention_heads";
const HIDDEN_SIZE: &str = "hidden_size n_embd d_model";

/// The values of `model_type` whose layers this module understands. Others may save memory in ways that it cannot see.
const KNOWN_FAMILIES: &str = "bamba bert bloom cohere cohere2 deepseek_v2 deepseek_v3 distilbert falcon_h1 gemma \
    gemma2 gemma3 gemma3n gemma4 glm glm4 glm4_moe gpt2 gpt_bigcode gpt_neox gpt_oss gptj granite granitemoe \
    granitemoehybrid internlm2 jamba kimi_k2 llama llama4 mimo_v2_flash minimax_m2 ministral ministral3 mistral \
    mixtral modernbert nemotron nemotron-nas nemotron_h nomic_bert olmo olmo2 olmo3 olmoe opt phi phi3 phimoe qwen2 \
    qwen2_5_vl qwen2_moe qwen2_vl qwen3 qwen3_5 qwen3_5_moe qwen3_moe qwen3_next qwen3_vl qwen3_vl_moe roberta \
    seed_oss smollm3 stablelm starcoder2 step3p7 whisper xlm-roberta";

/// What a model caches for one request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Cache {
    pub attention: Vec<Attention>,
    /// Total size of the recurrent states.
    pub state_bytes: u64,
    /// The name of an architecture or layer type that is not understood, which makes the size a guess.
    pub unknown: Option<String>,
}

/// The cache of an attention layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attention {
    /// KV heads. Tensor parallelism splits the cache by them, and no further.
    pub heads: u64,
    /// Numbers cached for each token and head.
    pub values: u64,
    /// Maximum cached tokens.
    pub window: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LayerType<'a> {
    Full,
    Sliding,
    Chunked,
    Recurrent,
    /// Full attention in parallel with a Mamba block.
    Hybrid,
    Uncached,
    Unknown(&'a str),
}

impl Cache {
    /// Returns `None` if the configuration lacks a dimension. `family` is its `model_type`, or empty.
    pub fn of(config: &Value, family: &str) -> Option<Self> {
        let layers = number(
            config,
            "decoder_layers num_hidden_layers n_layer n_layers num_layers",
        )
        .or_else(|| Some(config["layers_block_type"].as_array()?.len() as u64))
        .filter(|layers| *layers <= MAX_LAYERS)?;
        // The last layers may read the cache of earlier ones.
        let shared = number(config, "num_kv_shared_layers").unwrap_or(0);

        let mut cache = Self::default();
        if !family.is_empty() && !KNOWN_FAMILIES.split(' ').any(|known| known == family) {
            cache.unknown = Some(format!("architecture {family:?}"));
        }
        for index in 0..layers.saturating_sub(shared) as usize {
            cache.add(&Layer::new(config, family, index))?;
        }
        Some(cache)
    }

    fn add(&mut self, layer: &Layer<'_>) -> Option<()> {
        let kind = layer.kind();
        if let LayerType::Unknown(name) = kind {
            self.unknown = Some(format!("layer type {name:?}"));
        }
        if matches!(kind, LayerType::Recurrent | LayerType::Hybrid) {
            let bytes = layer.state_values().unwrap_or(0) * STATE_VALUE_BYTES;
            self.state_bytes = self.state_bytes.saturating_add(bytes);
        }
        if matches!(kind, LayerType::Recurrent | LayerType::Uncached) {
            return Some(());
        }

        let attention = layer.attention(kind)?;
        self.attention.push(attention);
        // DeepSeek V4 also caches one vector for every `ratio` tokens of the complete context.
        if let Some(ratio) = dimension(layer.entry("compress_ratios")) {
            self.attention.push(Attention {
                values: (attention.values / 2).div_ceil(ratio),
                window: None,
                ..attention
            });
        }
        Some(())
    }

    /// Returns the size for a request of `tokens` on each of `tensor` GPUs.
    pub fn bytes(&self, tokens: u64, tensor: u64) -> u64 {
        let sizes = self.attention.iter().map(|layer| {
            let token_bytes = layer.heads.div_ceil(tensor) * layer.values * VALUE_BYTES;
            token_bytes.saturating_mul(tokens.min(layer.window.unwrap_or(tokens)))
        });
        sizes.fold(self.state_bytes.div_ceil(tensor), u64::saturating_add)
    }

    /// Returns a number of KV heads that can be neither split nor replicated evenly among `tensor` GPUs.
    pub fn indivisible_heads(&self, tensor: u64) -> Option<u64> {
        let mut counts = self.attention.iter().map(|layer| layer.heads);
        counts.find(|heads| !heads.is_multiple_of(tensor) && !tensor.is_multiple_of(*heads))
    }
}

pub(crate) fn dimension(value: &Value) -> Option<u64> {
    value
        .as_u64()
        .filter(|number| (1..=MAX_DIMENSION).contains(number))
}

/// Returns the first dimension among `keys`, which are separated by spaces.
pub(crate) fn number(config: &Value, keys: &str) -> Option<u64> {
    keys.split(' ').find_map(|key| dimension(&config[key]))
}

/// The configuration as it applies to one layer.
struct Layer<'a> {
    config: &'a Value,
    /// The settings of only this layer, or null.
    overrides: &'a Value,
    family: &'a str,
    index: usize,
}

impl<'a> Layer<'a> {
    fn new(config: &'a Value, family: &'a str, index: usize) -> Self {
        // The keys may have leading zeros.
        let mut by_index = config["per_layer_config"].as_object().into_iter().flatten();
        let overrides = match by_index.find(|(key, _)| key.parse() == Ok(index)) {
            Some((_, overrides)) => overrides,
            None => &config["block_configs"][index]["attention"],
        };
        Self {
            config,
            overrides,
            family,
            index,
        }
    }

    /// Returns this layer's item of a list.
    fn entry(&self, key: &str) -> &'a Value {
        &self.config[key][self.index]
    }

    fn number(&self, keys: &str) -> Option<u64> {
        number(self.overrides, keys)
            .or_else(|| number(self.config, keys))
            .or_else(|| keys.split(' ').find_map(|key| dimension(self.entry(key))))
    }

    fn kind(&self) -> LayerType<'a> {
        if self.overrides["no_op"] == true || self.overrides["replace_with_linear"] == true {
            return LayerType::Uncached;
        }
        let letters = self.config["hybrid_override_pattern"].as_str();
        let name = letters
            .and_then(|letters| letters.get(self.index..=self.index))
            .or(self.entry("layer_types").as_str())
            .or(self.entry("layers_block_type").as_str());

        match name {
            Some("full_attention" | "attention" | "*") => LayerType::Full,
            Some("sliding_attention") => LayerType::Sliding,
            Some("chunked_attention") => LayerType::Chunked,
            Some("linear_attention" | "mamba" | "conv" | "M") => LayerType::Recurrent,
            Some("hybrid") => LayerType::Hybrid,
            Some("mlp" | "moe" | "-" | "E") => LayerType::Uncached,
            Some(other) => LayerType::Unknown(other),
            None => self.implied_kind(),
        }
    }

    /// Returns the type in a configuration that gives a rule instead of a list of names.
    fn implied_kind(&self) -> LayerType<'a> {
        let config = self.config;
        let index = self.index as u64;
        let ends_period = |period: u64| (index + 1).is_multiple_of(period);

        let (is_full, otherwise) = if let Some(mark) = self.entry("hybrid_layer_pattern").as_u64() {
            (mark == 0, LayerType::Sliding)
        } else if let Some(mark) = self.entry("attn_type_list").as_u64() {
            (mark == 1, LayerType::Recurrent)
        } else if let Some(period) = self.number("full_attention_interval") {
            (ends_period(period), LayerType::Recurrent)
        } else if let Some(period) = self.number("attn_layer_period") {
            (
                config["attn_layer_offset"] == index % period,
                LayerType::Recurrent,
            )
        } else if let Some(indices) = config["attn_layer_indices"].as_array() {
            (indices.contains(&index.into()), LayerType::Recurrent)
        } else if let Some(numbers) = config["linear_attn_config"]["full_attn_layers"].as_array() {
            (numbers.contains(&(index + 1).into()), LayerType::Recurrent)
        } else if self.number("attention_chunk_size").is_some() {
            let is_global = self.entry("no_rope_layers").as_u64().map(|mark| mark == 0);
            let period = self.number("no_rope_layer_interval").unwrap_or(4);
            (is_global.unwrap_or(ends_period(period)), LayerType::Chunked)
        } else if self.family == "falcon_h1" {
            (false, LayerType::Hybrid)
        } else if self.window().is_none() || config["use_sliding_window"] == false {
            return LayerType::Full;
        } else if let Some(period) = self.window_period() {
            (ends_period(period), LayerType::Sliding)
        } else {
            (
                index < self.number("max_window_layers").unwrap_or(0),
                LayerType::Sliding,
            )
        };
        if is_full { LayerType::Full } else { otherwise }
    }

    fn window(&self) -> Option<u64> {
        self.number("sliding_window sliding_window_size window_length")
    }

    /// Returns the distance between the full-attention layers of a sliding-window model.
    fn window_period(&self) -> Option<u64> {
        self.number("sliding_window_pattern").or(match self.family {
            "gemma2" | "gpt_oss" => Some(2),
            "cohere2" | "olmo3" => Some(4),
            "gemma3n" => Some(5),
            "gemma3" | "gemma4" => Some(6),
            _ => None,
        })
    }

    fn attention(&self, kind: LayerType<'_>) -> Option<Attention> {
        let window = match kind {
            LayerType::Sliding => self.window(),
            LayerType::Chunked => self.number("attention_chunk_size"),
            _ => None,
        };
        // Multi-head latent attention caches one compressed vector for all heads.
        if let Some(rank) = self.number("kv_lora_rank") {
            let values = rank + self.number("qk_rope_head_dim")?;
            return Some(Attention {
                heads: 1,
                values,
                window,
            });
        }

        // Sliding and full layers may have dimensions of their own.
        let [heads, key, value] = if kind == LayerType::Sliding {
            ["swa_num_key_value_heads", "swa_head_dim", "swa_v_head_dim"]
        } else {
            [
                "num_global_key_value_heads",
                "global_head_dim",
                "v_head_dim",
            ]
        }
        .map(|key| self.number(key));
        let query_heads = self.number(HEADS);
        let heads = heads
            .or_else(|| Some(query_heads?.div_ceil(self.number("n_heads_in_group")?)))
            .or(self.number("num_key_value_heads num_kv_heads num_attention_groups"))
            .or((self.config["multi_query"] == true).then_some(1))
            .or(query_heads)?;
        let key = key
            .or(self.number("head_dim attention_head_dim"))
            .or_else(|| Some(self.number(HIDDEN_SIZE)?.div_ceil(query_heads?)))?;
        let value = value.or(self.number("v_head_dim")).unwrap_or(key);
        Some(Attention {
            heads,
            values: key + value,
            window,
        })
    }

    /// Returns the numbers in a recurrent state. The few inputs that its convolution stores are left out.
    fn state_values(&self) -> Option<u64> {
        let by_heads = || {
            let heads = self.number("linear_num_value_heads mamba_num_heads mamba_n_heads")?;
            Some(heads * self.number("linear_value_head_dim mamba_head_dim mamba_d_head")?)
        };
        let channels = by_heads()
            .or_else(|| Some(self.number("mamba_expand expand")? * self.number(HIDDEN_SIZE)?))?;
        Some(channels * self.number("linear_key_head_dim ssm_state_size mamba_d_state")?)
    }
}
