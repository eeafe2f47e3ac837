//! Tests of the rules for language models. The llama.cpp chunks are shortened recordings.

use super::*;
use crate::core::Caller;
use bytes::Bytes;
use platform_proto::http::{EngineLoad, ModelRoute, RouteTable, VersionRoute};
use platform_spec::services::{Engine, LlmRouting, ServiceRouting};
use platform_spec::{ModelCaller, TokenLimits};

const HIDDEN: Hidden = Hidden {
    final_usage: true,
    running_usage: true,
};

fn chat(body: &str) -> Result<InferenceRequest, String> {
    InferenceRequest::parse("/v1/chat/completions", &Bytes::from(body.to_owned()))
}

#[test]
fn rewriting_keeps_values_byte_for_byte() {
    let tools = r#"[{"z": 1.50, "a": {"model": "\u00e9", "n": 123456789012345678901234567890}}]"#;
    let request = chat(&format!(
        r#"{{"model":"x","tools":{tools},"mod\u0065l":"org/m","stream":true}}"#
    ))
    .unwrap();
    assert_eq!(request.model.as_deref(), Some("org/m"));
    let added = r#""stream_options":{"include_usage":true,"continuous_usage_stats":true}"#;
    let expected = format!(r#"{{"model":"m","tools":{tools},"stream":true,{added}}}"#);
    assert_eq!(
        request.rewrite("m", Some(Engine::Vllm)),
        (expected.into(), HIDDEN)
    );
}

#[test]
fn rejects_bodies_that_an_engine_could_read_differently() {
    for body in [
        "",
        "[]",
        "{} {}",
        r#"{"model":7}"#,
        r#"{"background":true}"#,
        r#"{"stream":"yes"}"#,
        r#"{"stream":false,"stream":1}"#,
        r#"{"stream":true,"stream_options":[]}"#,
    ] {
        assert!(chat(body).is_err(), "{body}");
    }
}

#[test]
fn an_image_is_not_estimated_by_its_size() {
    let body = format!(
        r#"{{"messages":"data:image/png;base64,{}"}}"#,
        "iVB+/0".repeat(20_000)
    );
    assert!((250..300).contains(&chat(&body).unwrap().estimated_prompt_tokens()));
}

/// Returns prompt, completion and cached tokens, and 1 if they are not the engine's final count.
fn counted(counter: &TokenCounter) -> [u64; 4] {
    let counts = counter.counts(99);
    [
        counts.prompt_tokens,
        counts.completion_tokens,
        counts.cached_tokens,
        counts.estimated_requests,
    ]
}

fn check_stream(engine: Engine, hidden: Hidden, sent: &[&str], shown: &[&str], counts: [u64; 4]) {
    for (end, size) in [("\n\n", 1), ("\n\n", 7), ("\n\n", 9_999), ("\r\n\r\n", 1)] {
        let events = |events: &[&str]| {
            Vec::from_iter(events.iter().map(|data| format!("data: {data}{end}"))).concat()
                + ": cut"
        };
        let (mut counter, mut output) = (TokenCounter::new(Some(engine), hidden), Vec::new());
        for part in events(sent).as_bytes().chunks(size) {
            output.extend(counter.filter_events(part, false));
        }
        output.extend(counter.filter_events(&[], true));
        assert_eq!(String::from_utf8(output).unwrap(), events(shown));
        assert_eq!(counted(&counter), counts);
    }
}

#[test]
fn counts_streams_and_shows_only_what_the_client_requested() {
    let plain = r#"{"choices":[{"index":0,"text":"é"}]}"#;
    let llama = r#"{"choices":[{"index":0,"text":"é"}],"timings":{"cache_n":30,"prompt_n":1,"predicted_n":2}}"#;
    let vllm = r#"{"choices":[{"index":0,"text":"é"}],"usage":{"prompt_tokens":31,"completion_tokens":2}}"#;
    let usage = r#"{"choices":[],"usage":{"prompt_tokens":31,"completion_tokens":3,"prompt_tokens_details":{"cached_tokens":30}}}"#;
    for (engine, chunk, cached) in [(Engine::LlamaCpp, llama, 30), (Engine::Vllm, vllm, 0)] {
        let all = [chunk, usage, "[DONE]"];
        check_stream(engine, HIDDEN, &all, &[plain, "[DONE]"], [31, 3, 30, 0]);
        check_stream(engine, Hidden::default(), &all, &all, [31, 3, 30, 0]);
        check_stream(engine, HIDDEN, &[chunk], &[plain], [31, 2, cached, 1]);
        check_stream(engine, HIDDEN, &[plain; 2], &[plain; 2], [99, 2, 0, 1]);
    }
    check_stream(
        Engine::LlamaCpp,
        HIDDEN,
        &[usage, usage],
        &[],
        [62, 6, 60, 0],
    );
    let responses = [
        r#"{"delta":"a"}"#,
        r#"{"response":{"usage":{"input_tokens":5,"output_tokens":2}}}"#,
    ];
    check_stream(
        Engine::Vllm,
        Hidden::default(),
        &responses,
        &responses,
        [5, 2, 0, 0],
    );
}

#[test]
fn counts_only_the_usage_of_the_response_itself() {
    let body = br#"{"choices": [{"usage": {"prompt_tokens": 1}}, {"text": "}],\"usage\":{\"prompt_tokens\":2}\\"}],
        "usage" : {"prompt_tokens_details": {"cached_tokens": 3}, "prompt_tokens": 7}, "timings": {}}"#;
    for size in 1..body.len() {
        let mut counter = TokenCounter::default();
        body.chunks(size).for_each(|part| counter.read_json(part));
        assert_eq!(counted(&counter), [7, 0, 3, 0]);
    }
}

#[test]
fn estimates_the_choices_that_llama_cpp_does_not_count() {
    let text =
        r#"{"text":"12345678","index":0,"logprobs":{"content":[{"token":"1"},{"token":"2"}]}}"#;
    let message = r#"{"message":{"content":"12345678","role":"assistant"}}"#;
    for (engine, number, expected) in [
        (Engine::LlamaCpp, 1, [5, 1, 0, 0]),
        (Engine::LlamaCpp, 3, [99, 6, 0, 1]),
        (Engine::Vllm, 3, [5, 1, 0, 0]),
    ] {
        for choice in [text, message] {
            let choices = vec![choice; number].join(",");
            let body = format!(
                r#"{{"choices":[{choices}],"usage":{{"prompt_tokens":5,"completion_tokens":1}}}}"#
            );
            let mut counter = TokenCounter::new(Some(engine), Hidden::default());
            body.as_bytes()
                .chunks(3)
                .for_each(|part| counter.read_json(part));
            assert_eq!(counted(&counter), expected, "{body}");
        }
    }
}

#[test]
fn detects_json_output_in_the_responses_api() {
    for (body, expected) in [
        (r#"{"text":{"format":{"type":"json_schema"}}}"#, true),
        (r#"{"text":{"format":{"type":"json_object"}}}"#, true),
        (r#"{"text":{"format":{"type":"text"}}}"#, false),
        (r#"{"text":7}"#, false),
    ] {
        let request = InferenceRequest::parse("/v1/responses", &Bytes::from(body)).unwrap();
        assert_eq!(request.sets_text_format(), expected, "{body}");
    }
}

#[test]
fn reads_load_of_all_ranks_and_ignores_similar_names() {
    let text = "# TYPE vllm:num_requests_waiting gauge\r\n\
        vllm:num_requests_waiting{engine=\"0\",model_name=\"a} b\"} 2.0\r\n\
        vllm:num_requests_waiting{engine=\"1\"} 1e1 1700000000\n\
        vllm:num_requests_waiting_by_reason{reason=\"capacity\"} 12\n\
        vllm:num_requests_running 5\n\
        vllm:kv_cache_usage_perc{engine=\"0\"} NaN\n\
        vllm:kv_cache_usage_perc{engine=\"1\"} 0.25";
    assert_eq!(
        parse_load(Engine::Vllm, text),
        Some(EngineLoad {
            waiting: 12,
            running: 5,
            cache_permille: Some(250)
        })
    );
    assert_eq!(parse_load(Engine::Sglang, text), None);
    let text = r#"sglang:num_running_reqs{priority=""} 3
        sglang:num_running_reqs{priority="1"} 3
        sglang:num_queue_reqs{priority=""} 0"#;
    assert_eq!(parse_load(Engine::Sglang, text).unwrap().running, 3);
}

#[test]
fn longest_cached_prefix_wins_unless_its_replica_is_overloaded() {
    let prompt =
        |rest: &str| Prefix::of(["system ".repeat(50).as_bytes(), rest.repeat(500).as_bytes()]);
    let mut index = PrefixIndex::default();
    index.record(&prompt("a"), 1);
    index.record(&prompt("b"), 2);
    for (own_requests, running, waiting, cache, expected) in [
        (2, 2, 0, 0, 1),
        (3, 3, 0, 0, 2),
        // The requests of other gateways count.
        (0, 9, 0, 0, 2),
        (2, 1, 1, 0, 2),
        (1, 1, 0, 950, 2),
    ] {
        let load = EngineLoad {
            running,
            waiting,
            cache_permille: Some(cache),
        };
        let idle = Candidate {
            number: 2,
            id: "b",
            own_requests: 0,
            pressure: Pressure::default(),
        };
        let holder = Candidate {
            number: 1,
            id: "a",
            own_requests,
            pressure: Pressure::new(&load, own_requests),
        };
        assert_eq!(
            pick_replica(&[idle, holder], &prompt("aa"), &index),
            Some(expected),
            "{load:?}"
        );
    }
}

/// Builds a table from each deployment's name, and the alias and weight of its versions.
fn table(deployments: &[(&str, &[(&str, u32)])]) -> RouteTable {
    let version = |(version, (alias, weight)): (u64, &(&str, u32))| VersionRoute {
        version,
        weight_percent: *weight,
        service: Some(ServiceRouting {
            llm: Some(LlmRouting {
                engine: Engine::Vllm,
                alias: Some((*alias).to_owned()),
            }),
        }),
        ..VersionRoute::default()
    };
    let models = deployments.iter().map(|(name, versions)| ModelRoute {
        model: (*name).to_owned(),
        tenant: "nlp".to_owned(),
        token_limits: TokenLimits::default(),
        versions: (1..).zip(*versions).map(version).collect(),
    });
    RouteTable {
        models: models.collect(),
        ..RouteTable::default()
    }
}

#[test]
fn resolves_names_versions_and_unambiguous_aliases() {
    let caller = Caller::new("nlp".into(), "ana".into(), None);
    let catalog = Catalog::new(&table(&[
        ("a", &[("org/old", 90), ("org/new", 10)]),
        ("b", &[("org/twice", 100), ("org/old", 0)]),
        ("c", &[("org/twice", 100)]),
        ("d", &[("a", 100)]),
    ]));
    for (id, only, expected) in [
        ("a", None, Ok(("a", None))),
        ("b@2", None, Ok(("b", Some(2)))),
        ("org/old", None, Ok(("a", Some(1)))),
        (
            "org/twice",
            None,
            Err(ResolveError::Ambiguous(vec!["b".into(), "c".into()])),
        ),
        ("org/twice", Some("c"), Ok(("c", None))),
        ("a", Some("c"), Err(ResolveError::Unknown)),
    ] {
        assert_eq!(catalog.resolve(id, only, &caller), expected, "{id}");
    }
    assert_eq!(
        Vec::from_iter(catalog.entries(&caller).map(|entry| entry.id)),
        ["a", "b", "b@2", "c", "d"]
    );
}

#[test]
fn limits_hold_for_concurrent_requests_and_across_tables() {
    let caller = |user: &str| ModelCaller {
        model: "m".into(),
        tenant: "nlp".into(),
        user: user.into(),
    };
    let (mut table, mut limiter, ana) =
        (table(&[("m", &[])]), TokenLimiter::default(), caller("ana"));
    table.models[0].token_limits.each_caller = Some(600);
    table.models[0].token_limits.each_tenant = Some(1_200);
    limiter.update(&table, 0);
    let first = limiter.reserve(&ana, 5_000, 0).unwrap();
    assert!(limiter.reserve(&ana, 1, 0).is_err());
    limiter.charge(&ana, 899, 0);
    limiter.release(&first);
    limiter.update(&table, 0);
    assert_eq!(limiter.reserve(&ana, 1, 0).unwrap_err().wait_us, 30_000_000);
    assert!(limiter.reserve(&caller("bo"), 400, 0).is_ok());
    assert!(
        limiter
            .reserve(&caller("cy"), 1, 0)
            .unwrap_err()
            .is_tenant_limit
    );
    assert!(limiter.reserve(&ana, 1, 30_000_000).is_ok());
}

#[test]
fn llama_cpp_choices_share_their_prompt() {
    let usage =
        "data: {\"choices\":[],\"usage\":{\"prompt_tokens\":37,\"completion_tokens\":3}}\n\n";
    for (prompts, expected) in [(1, [37, 6, 0, 0]), (2, [74, 12, 0, 0])] {
        let choices = chat(r#"{"n":2}"#).unwrap().estimate().choices;
        let mut counter = TokenCounter::new(Some(Engine::LlamaCpp), HIDDEN).with_choices(choices);
        counter.filter_events(usage.repeat(2 * prompts).as_bytes(), true);
        assert_eq!(counted(&counter), expected);
    }
}

#[test]
fn counts_complete_and_aborted_anthropic_streams() {
    let start = r#"{"type":"message_start","message":{"usage":{"input_tokens":7,"cache_read_input_tokens":30}}}"#;
    let text = r#"{"type":"content_block_delta","delta":{"text":"a"}}"#;
    let output = r#"{"type":"message_delta","delta":{},"usage":{"output_tokens":5}}"#;
    let both =
        r#"{"type":"message_delta","delta":{},"usage":{"input_tokens":37,"output_tokens":5}}"#;
    for (last, counts) in [
        (output, [37, 5, 30, 0]),
        (both, [37, 5, 30, 0]),
        (text, [37, 2, 30, 1]),
    ] {
        let events = [start, text, last];
        check_stream(
            Engine::LlamaCpp,
            Hidden::default(),
            &events,
            &events,
            counts,
        );
    }
}

#[test]
fn counts_rankings_and_transcripts() {
    for (body, expected) in [
        (r#"{"usage":{"total_tokens":12}}"#, [12, 0, 0, 0]),
        (r#"[{"score":1,"text":"a document"}]"#, [99, 0, 0, 1]),
        (
            r#"{"text":"12345678","usage":{"type":"duration","seconds":3}}"#,
            [150, 2, 0, 1],
        ),
    ] {
        let mut counter = TokenCounter::default();
        counter.read_json(body.as_bytes());
        assert_eq!(counted(&counter), expected, "{body}");
    }
}

#[test]
fn form_changes_only_in_its_model() {
    let form = |model: &str| {
        let file =
            "Content-Disposition: form-data; name=\"file\"; filename=\"model\"\r\n\r\n\0--b\r\n";
        let field = "content-disposition: form-data; name=model";
        Bytes::from(format!(
            "--b\r\n{file}\r\n--b\r\n{field}\r\n\r\n{model}\r\n--b--"
        ))
    };
    let parse = |text: &Bytes| {
        InferenceRequest::parse_form(
            "/v1/audio/transcriptions",
            "multipart/form-data; boundary=\"b\"",
            text,
        )
    };

    let text = form("org/m");
    let request = parse(&text).unwrap();
    assert_eq!(request.model.as_deref(), Some("org/m"));
    assert_eq!(request.rewrite("m", Some(Engine::Vllm)).0, form("m"));
    assert!((0..text.len()).all(|end| parse(&text.slice(..end)).is_err()));
}
