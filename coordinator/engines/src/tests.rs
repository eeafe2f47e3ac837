//! Plans for models with the dimensions of well-known ones.

use crate::{Format, Model, ModelConfig, Plan, Weights, plan, requirement};
use coordinator_admission::{NodeDescription, Rejection};
use platform_spec::datasets::DataFile;
use platform_spec::services::Engine;
use platform_spec::{Policy, WorkloadSpec};
use serde_json::{Value, json};

fn files(paths: &str) -> Vec<DataFile> {
    let file = |path: &str| DataFile {
        path: path.to_owned(),
        size_bytes: 10,
        sha256: None,
        etag: None,
    };
    paths.split(' ').map(file).collect()
}

fn parse(format: Format, header: &[u8]) -> Result<ModelConfig, Rejection> {
    let weights = Weights {
        format,
        config: files("config").remove(0),
        pattern: String::new(),
        size_bytes: 0,
    };
    ModelConfig::parse(&weights, header)
}

fn model(config: &Value, gib: u64) -> Model {
    let Ok(ModelConfig::Model(architecture)) =
        parse(Format::Transformers, config.to_string().as_bytes())
    else {
        panic!("{config} is not a model");
    };
    Model {
        engine: Engine::Vllm,
        path: "data/model".to_owned(),
        adapter_path: None,
        architecture,
        size_bytes: gib << 30,
        names: vec!["org/Llama".to_owned()],
    }
}

/// Llama 3.1 70B, whose KV cache takes 320 KiB for each token.
fn llama(gib: u64) -> Model {
    let config = json!({
        "num_hidden_layers": 80, "num_attention_heads": 64, "num_key_value_heads": 8, "hidden_size": 8192,
        "max_position_embeddings": 131_072,
    });
    model(&config, gib)
}

fn planned(model: &Model, gpus: u32, cap_gib: Option<u64>, flags: &str) -> Result<Plan, Rejection> {
    let gpu =
        json!({"id": "", "index": 0, "model": "H100", "memory_mib": 81_920, "simulated": false});
    let node = json!({
        "name": "a", "pool": "default", "boot_id": "", "devices": vec![gpu; 8], "cpu_milli": 64_000,
        "memory_mib": 512_000, "runtimes": [], "agent_version": "",
    });
    let node: NodeDescription = serde_json::from_value(node).expect("a node");
    let mut policy = Policy::default();
    policy
        .gpu_memory_caps_mib
        .extend(cap_gib.map(|gib| ("llama".to_owned(), gib << 10)));
    let run = WorkloadSpec {
        model: Some("chat".to_owned()),
        gpus: Some(gpus),
        command: flags.split_whitespace().map(str::to_owned).collect(),
        ..WorkloadSpec::plain()
    };
    plan(&policy, &[&node], model, run)
}

#[test]
fn weights_and_cache_are_split_among_gpus() {
    let rejection = planned(&llama(132), 1, None, "").expect_err("too large");
    assert_eq!(
        rejection.hint.as_deref(),
        Some("try --gpus 2, or a more strongly quantised model")
    );
    let two = planned(&llama(132), 2, None, "").expect("fits");
    assert_eq!((two.memory.context_tokens, two.warnings.len()), (32_768, 1));
    assert!(planned(&llama(132), 2, None, "--max_model_len=64K").is_err());
    for (flags, tensor) in [("", 4), ("-pp 2", 2)] {
        let Plan { run, memory, .. } = planned(&llama(132), 4, None, flags).expect("fits");
        assert_eq!(
            (memory.weights_mib, memory.cache_mib),
            (33 << 10, Some(10 << 10))
        );
        assert!(
            run.command
                .join(" ")
                .ends_with(format!("-- --tensor-parallel-size {tensor} {flags}").trim())
        );
    }
}

#[test]
fn impossible_requests_are_explained() {
    for (gpus, cap_gib, flags, expected) in [
        (3, None, "", "64 attention heads"),
        (2, None, "-tp 4", "parallelism of 4"),
        (16, None, "", "no node"),
        (1, Some(20), "", "the model's GPU memory cap"),
        (
            1,
            Some(60),
            "--gpu_memory_utilization=0.99",
            "could override",
        ),
        (1, Some(60), "--kv-cache-mem 70G", "could override"),
        (1, None, "--served-model-name other", "platform manages"),
        (1, None, "--max-model-len", "invalid value"),
        (1, None, "vllm serve", "not a flag"),
    ] {
        let rejection = planned(&llama(35), gpus, cap_gib, flags).expect_err(expected);
        assert!(rejection.message.contains(expected), "{rejection:?}");
    }
    assert!(planned(&llama(35), 1, None, "--gpu-memory-utilization 0.95").is_ok());
}

#[test]
fn context_beyond_the_models_needs_an_override() {
    let short = model(&json!({"max_position_embeddings": 8192}), 1);
    let rejection = planned(&short, 1, None, "--max-model-len 32k").expect_err("too long");
    assert!(rejection.message.contains("8192 tokens"), "{rejection:?}");
    for flags in [
        "--max-model-len 8K",
        "--max-model-len 32k --hf-overrides {}",
    ] {
        assert!(planned(&short, 1, None, flags).is_ok(), "{flags}");
    }
}

#[test]
fn model_without_a_vocabulary_is_rejected() {
    let resnet = br#"{"architectures": ["ResNetForImageClassification"]}"#;
    assert!(parse(Format::Transformers, resnet).is_err());
    let bert = br#"{"architectures": ["BertModel"], "vocab_size": 30522}"#;
    assert!(parse(Format::Transformers, bert).is_ok());
}

#[test]
fn uncertain_estimate_only_warns() {
    let quantised = planned(&llama(132), 1, None, "--quantization fp8").expect("may fit");
    assert!(
        quantised
            .warnings
            .concat()
            .contains("ignores --quantization")
    );
    let unknown = planned(
        &model(&json!({"n_layer": u64::MAX, "dtype": "float32"}), 2),
        1,
        None,
        "",
    )
    .expect("may fit");
    assert_eq!(
        (
            unknown.memory.weights_mib,
            unknown.memory.cache_mib,
            unknown.warnings.len()
        ),
        (1024, None, 1)
    );
}

#[test]
fn latent_attention_cache_is_not_split() {
    let config = json!({"text_config": {"num_hidden_layers": 64, "kv_lora_rank": 512, "qk_rope_head_dim": 64}});
    let plan = planned(&model(&config, 8), 8, None, "--max-model-len 1K").expect("fits");
    assert_eq!(plan.memory.cache_mib, Some(72));
}

#[test]
fn llama_cpp_reserves_main_memory_for_all_slots() {
    let model = Model {
        engine: Engine::LlamaCpp,
        ..llama(40)
    };
    let run = planned(&model, 0, None, "-np 2").expect("fits").run;
    assert!(run.command.join(" ").contains("--ctx-size 8192"));
    assert_eq!(run.memory_mib, Some(40_960 + 2560 + 1024));
}

#[test]
fn one_copy_of_the_weights_is_chosen() {
    let listed = files(
        "config.json consolidated.safetensors model-1.safetensors model-2.safetensors model/a.safetensors pytorch_model.bin",
    );
    assert_eq!(
        Weights::in_folder(&listed, "").map(|weights| weights.size_bytes),
        Some(20)
    );
    let listed = files(
        "m-BF16.gguf m-F16.gguf m-q4_k_m-00001-of-00002.gguf m-q4_k_m-00002-of-00002.gguf m-q4_k_m.gguf mmproj-F16.gguf \
         q/m-Q6_K-00001-of-00002.gguf q/m-Q8_0-00001-of-00002.gguf q/m-Q8_0-00002-of-00002.gguf",
    );
    for (choice, expected) in [
        (None, "m-q4_k_m.gguf"),
        (Some("f16"), "m-F16.gguf"),
        (Some("m-BF16.gguf"), "m-BF16.gguf"),
        (Some("Q8_0"), "q/m-Q8_0-0*-of-00002.gguf"),
        (Some("Q6_K"), "found 1 of the 2 parts of q/m-Q6_K"),
        (Some("Q4"), "0 GGUF models match \"Q4\""),
    ] {
        let found = Weights::gguf(&listed, choice).map_or_else(
            |error| error.message,
            |weights| weights.expect("GGUF").pattern,
        );
        assert_eq!(found, expected);
    }
}

#[test]
fn adapter_names_its_base_only_on_the_hub() {
    for (name, base) in [
        ("org/base", Some("hf://org/base@v2".to_owned())),
        ("./base", None),
        ("/models/base", None),
    ] {
        let config =
            json!({"peft_type": "LORA", "base_model_name_or_path": name, "revision": "v2"});
        assert_eq!(
            parse(Format::Peft, config.to_string().as_bytes()),
            Ok(ModelConfig::Adapter { base })
        );
    }
    assert!(parse(Format::Peft, br#"{"peft_type": "IA3"}"#).is_err());
}

#[test]
fn gguf_header_may_end_anywhere() {
    let text = |text: &str| [&(text.len() as u64).to_le_bytes(), text.as_bytes()].concat();
    let header = [
        &b"GGUF\x03\0\0\0"[..],
        &[0xff; 16],
        &text("general.type"),
        &[8, 0, 0, 0],
        &text("adapter"),
    ]
    .concat();
    assert_eq!(
        parse(Format::Gguf, &header),
        Ok(ModelConfig::Adapter { base: None })
    );
    for length in 0..header.len() {
        assert_eq!(parse(Format::Gguf, &header[..length]).is_ok(), length >= 24);
    }
}

/// A model of 12 layers, each of which caches 4 MiB for 1,024 tokens unless `changes` say otherwise.
fn twelve_layers(changes: &Value, gib: u64) -> Model {
    let mut config = json!({
        "num_hidden_layers": 12, "num_attention_heads": 48, "num_key_value_heads": 8, "head_dim": 128,
        "max_position_embeddings": 1 << 22,
    });
    for (key, value) in changes.as_object().expect("an object") {
        config[key] = value.clone();
    }
    model(&config, gib)
}

#[test]
fn cache_follows_the_layer_types() {
    let alternating = |kind: &'static str| [kind, "full_attention"].repeat(6);
    let sliding = alternating("sliding_attention");
    let marks = [0, 1, 1].repeat(4);
    // With 10K tokens, a full layer takes 40 MiB.
    let cases = [
        (json!({}), 480),
        (json!({"sliding_window": 1024}), 48),
        (json!({"sliding_window": 65_536}), 480),
        (
            json!({"sliding_window": 1024, "use_sliding_window": false}),
            480,
        ),
        (
            json!({"sliding_window": 1024, "max_window_layers": 10}),
            400 + 8,
        ),
        (
            json!({"sliding_window": 1024, "model_type": "gemma3_text"}),
            80 + 40,
        ),
        (
            json!({"sliding_window": 1024, "layer_types": sliding}),
            240 + 24,
        ),
        (
            json!({"sliding_window": 1024, "layer_types": sliding, "num_global_key_value_heads": 2, "global_head_dim": 256}),
            120 + 24,
        ),
        (
            json!({"sliding_window": 1024, "hybrid_layer_pattern": marks, "swa_num_key_value_heads": 16, "v_head_dim": 64}),
            120 + 48,
        ),
        (
            json!({"sliding_window": 1024, "compress_ratios": [0, 4]}),
            48 + 5,
        ),
        (json!({"attention_chunk_size": 2048}), 120 + 72),
        (json!({"num_kv_shared_layers": 8}), 160),
        (json!({"per_layer_config": {"03": {"head_dim": 256}}}), 520),
        (
            json!({"block_configs": [{"attention": {"no_op": true}}, {"attention": {"n_heads_in_group": 24}}]}),
            400 + 10,
        ),
        (
            json!({
                "layer_types": alternating("linear_attention"),
                "linear_num_value_heads": 16, "linear_value_head_dim": 128, "linear_key_head_dim": 128,
            }),
            240 + 6,
        ),
        (
            json!({"hybrid_override_pattern": "MEM*M-MEM*EE", "mamba_num_heads": 64, "mamba_head_dim": 64, "ssm_state_size": 128}),
            80 + 10,
        ),
        (json!({"attn_layer_period": 8, "attn_layer_offset": 4}), 40),
        (json!({"attn_layer_indices": []}), 0),
    ];
    for (changes, expected_mib) in cases {
        let plan =
            planned(&twelve_layers(&changes, 1), 1, None, "--max-model-len 10K").expect("fits");
        assert_eq!(plan.memory.cache_mib, Some(expected_mib), "{changes}");
        assert!(plan.warnings.is_empty(), "{changes}");
    }
}

#[test]
fn automatic_context_gets_what_the_windows_leave() {
    let changes = json!({"sliding_window": 1024, "sliding_window_pattern": 12});
    let plan = planned(&twelve_layers(&changes, 70), 1, None, "").expect("fits");
    assert_eq!(plan.memory.context_tokens, (1024 - 11 * 4) / 4 * 1024);
}

#[test]
fn unknown_architecture_is_rejected_only_for_its_weights() {
    let long =
        |changes: &Value, gib| planned(&twelve_layers(changes, gib), 1, None, "--max-model-len 4M");
    assert!(long(&json!({"model_type": "llama"}), 1).is_err());
    for changes in [
        json!({"model_type": "novel"}),
        json!({"layer_types": ["novel"]}),
    ] {
        let warnings = long(&changes, 1).expect("may fit").warnings.concat();
        assert!(warnings.contains("\"novel\" is unknown"), "{warnings}");
        assert!(long(&changes, 100).is_err());
    }
}

#[test]
fn kv_heads_are_split_or_replicated_evenly() {
    let eight = twelve_layers(&json!({}), 1);
    let rejection = planned(&eight, 6, None, "").expect_err("indivisible");
    assert!(rejection.message.contains("8 KV heads"), "{rejection:?}");
    assert!(planned(&eight, 6, None, "-pp 3").is_ok());

    let two = twelve_layers(&json!({"num_key_value_heads": 2}), 1);
    assert!(planned(&two, 6, None, "").is_ok());
}

#[test]
fn only_redundant_files_are_left_out() {
    let many_folders: Vec<_> = (0..400).map(|index| format!("{index}/a")).collect();
    for (paths, expected) in [
        (
            "model.safetensors pytorch_model.bin tf_model.h5 README.md onnx/config.json original/a.pth 1_Pooling/config.json",
            "{*.json,*.safetensors,1_Pooling/**}",
        ),
        (
            "model.safetensors 2_Dense/pytorch_model.bin 3_Dense/model.safetensors 3_Dense/pytorch_model.bin",
            "{*.json,*.safetensors,2_Dense/**,3_Dense/*.safetensors}",
        ),
        (
            "pytorch_model.bin training_args.bin sparse_linear.pt bpe.codes code/ops/a.py checkpoint-50/model.safetensors",
            "{*.codes,*.json,*.pt,code/**,pytorch_model*.bin}",
        ),
        (
            "model-1.safetensors model-2.safetensors consolidated.safetensors mtp.safetensors",
            "{*.json,model-*.safetensors,mtp*.safetensors}",
        ),
        (
            "model.safetensors model.fp32-1.safetensors vocab a,{b}/c",
            "{*.json,a??b?/**,model.safetensors,vocab}",
        ),
        (
            &format!("model.safetensors {}", many_folders.join(" ")),
            "**",
        ),
    ] {
        let weights = Weights::in_folder(&files(&format!("config.json {paths}")), "");
        assert_eq!(weights.expect("a model").pattern, expected);
    }
}

#[test]
fn audio_model_gets_the_same_vllm_with_its_decoders() {
    let plain = requirement(&llama(1)).expect("a package");
    let audio = requirement(&model(&json!({"num_mel_bins": 80}), 1)).expect("a package");
    assert_eq!(audio, plain.replace("==", "[audio]=="));
}

/// A GGUF encoder with a context of 2,048 tokens and one more entry.
fn gguf_encoder(key: &str, value: u32) -> Model {
    let text = |text: &str| [&(text.len() as u64).to_le_bytes(), text.as_bytes()].concat();
    let mut header = [&b"GGUF\x03\0\0\0"[..], &[0xff; 16]].concat();
    header.extend([text("general.architecture"), vec![8, 0, 0, 0], text("bert")].concat());
    for (key, value) in [("context_length", 2048), (key, value)] {
        header.extend(text(&format!("bert.{key}")));
        header.extend([4, value].map(u32::to_le_bytes).concat());
    }

    let Ok(ModelConfig::Model(architecture)) = parse(Format::Gguf, &header) else {
        panic!("the header is not a model's");
    };
    Model {
        engine: Engine::LlamaCpp,
        architecture,
        ..llama(1)
    }
}

#[test]
fn llama_cpp_pools_texts_as_long_as_the_plan_says() {
    for (key, value, flags, ending, context) in [
        (
            "pooling_type",
            1,
            "",
            "--embeddings --batch-size 2048 --ubatch-size 2048",
            2048,
        ),
        (
            "pooling_type",
            1,
            "-ub 1024",
            "--ubatch-size 1024 -ub 1024",
            1024,
        ),
        ("pooling_type", 3, "", "--embeddings", 2048),
        (
            "classifier.output_labels",
            0,
            "",
            "--reranking --batch-size 2048 --ubatch-size 2048",
            2048,
        ),
    ] {
        let plan = planned(&gguf_encoder(key, value), 0, None, flags).expect("fits");
        let command = plan.run.command.join(" ");
        assert!(command.ends_with(ending), "{command}");
        assert_eq!(plan.memory.context_tokens, context);
    }
}

#[test]
fn logits_of_a_pooled_batch_are_limited_and_reserved() {
    // Without a vocabulary in the header, each token's logits count as 1 MiB.
    let long = gguf_encoder("context_length", 8192);
    for (flags, tokens) in [("", 4096), ("-ub 8192", 8192)] {
        let flags = format!("--pooling mean -c 8192 {flags}");
        let memory = planned(&long, 0, None, &flags).expect("fits").memory;
        assert_eq!(memory.context_tokens, tokens);
        assert_eq!(memory.overhead_mib, 1024 + tokens);
    }
}
