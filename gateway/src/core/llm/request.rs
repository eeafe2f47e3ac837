//! Requests to language models: what the gateway reads from a body, and what it adds.

use super::form::Form;
use super::json::{Object, quoted};
use super::prefix::Prefix;
use super::routes::{CHAT, COMPLETIONS, EMBEDDINGS, RESPONSES, Task};
use bytes::Bytes;
use platform_spec::services::Engine;
use serde::de::DeserializeOwned;

/// The fields that make up a prompt, in the order in which chat templates usually render them.
const PROMPT_FIELDS: [&str; 6] = [
    "system",
    "instructions",
    "tools",
    "messages",
    "prompt",
    "input",
];
/// The input fields of the routes that embed, rank and classify.
const ENCODED_FIELDS: [&str; 12] = [
    "input",
    "messages",
    "query",
    "queries",
    "documents",
    "items",
    "text",
    "texts",
    "text_1",
    "text_2",
    "data_1",
    "data_2",
];
/// At 128 kbit/s and 50 tokens a second.
const AUDIO_BYTES_PER_TOKEN: usize = 320;
/// Bounds the estimate for an aborted answer whose request sets no maximum.
const MAX_UNSEEN_TOKENS: u64 = 32_768;
pub(super) const BYTES_PER_TOKEN: usize = 4;
/// A longer run of base64 characters is an image or a sound, whose size says little about its tokens.
const MAX_WORD_BYTES: usize = 1_024;
/// Output tokens that are reserved against a limit until the actual number is known.
const RESERVED_OUTPUT_TOKENS: u64 = 256;

/// What a request says about its tokens, before the engine has counted them.
#[derive(Debug, Clone, Copy, Default)]
pub struct Estimate {
    pub prompt: u64,
    /// Output tokens that are reserved against limits.
    pub reserved_output: u64,
    /// Maximum output per choice that the engine generates before it sends any. 0 for a stream.
    pub max_unseen_output: u64,
    /// Number of answers to each prompt.
    pub choices: u64,
    /// Whether the request does not run the model, and so uses no tokens.
    pub is_free: bool,
}

/// What the gateway requested in a stream for its own count, and so removes from the response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Hidden {
    pub final_usage: bool,
    /// The counts in every chunk, which are all that is known of a stream that the client aborts.
    pub running_usage: bool,
}

/// The body of an inference request.
#[derive(Debug)]
pub struct InferenceRequest {
    pub model: Option<String>,
    path: &'static str,
    body: Object,
    /// Set for audio, in which case `body` is empty.
    form: Option<Form>,
    /// Set if the response is a stream that has no usage by default.
    stream_options: Option<Object>,
}

impl InferenceRequest {
    /// Parses a body. The error is a message for the client.
    pub fn parse(path: &'static str, text: &Bytes) -> Result<Self, String> {
        let bom = if text.starts_with(b"\xef\xbb\xbf") {
            3
        } else {
            0
        };
        let body = Object::parse(&text.slice(bom..)).map_err(|error| {
            format!("the body is not a JSON object: {:.200}", error.to_string())
        })?;
        // Some engines take "yes" or 1 for true, and would then stream without usage.
        let is_stream = field(&body, "stream", "true or false")? == Some(true);
        // The engine would generate after its response, uncounted, and no listed route returns the result.
        if field(&body, "background", "false")? == Some(true) {
            return Err(
                "background responses are not supported; stream the response instead".to_owned(),
            );
        }
        let mut stream_options = None;
        if is_stream && [CHAT, COMPLETIONS].contains(&path) {
            let given = body.raw("stream_options").map(Object::parse).transpose();
            let given = given
                .map_err(|_| "stream_options must be an object")?
                .unwrap_or_default();
            field::<bool>(&given, "include_usage", "true or false")?;
            stream_options = Some(given);
        }
        Ok(Self {
            model: field(&body, "model", "a string")?,
            path,
            body,
            form: None,
            stream_options,
        })
    }

    /// Like [`Self::parse`], for a multipart form.
    pub fn parse_form(
        path: &'static str,
        content_type: &str,
        text: &Bytes,
    ) -> Result<Self, String> {
        let form = Form::parse(content_type, text)?;
        Ok(Self {
            model: form.model(),
            path,
            body: Object::default(),
            form: Some(form),
            stream_options: None,
        })
    }

    pub fn is_json(&self) -> bool {
        self.form.is_none()
    }

    /// Returns the body for a replica of `deployment`. `engine` is `None` for the platform's own model server.
    pub fn rewrite(&self, deployment: &str, engine: Option<Engine>) -> (Bytes, Hidden) {
        if let Some(form) = &self.form {
            return (form.with_model(deployment), Hidden::default());
        }
        let (mut body, mut hidden) = (self.body.clone(), Hidden::default());
        body.set("model", quoted(deployment));
        if let Some(mut options) = self.stream_options.clone() {
            hidden.final_usage = enable(&mut options, "include_usage");
            hidden.running_usage = match engine {
                Some(Engine::LlamaCpp) => enable(&mut body, "timings_per_token"),
                _ => enable(&mut options, "continuous_usage_stats"),
            };
            body.set("stream_options", options.to_bytes());
        }
        (body.to_bytes(), hidden)
    }

    fn prompt(&self) -> impl Iterator<Item = &[u8]> {
        let fields: &[&str] = match Task::of(self.path) {
            Some(Task::Generate) => &PROMPT_FIELDS,
            Some(Task::Encode) => &ENCODED_FIELDS,
            _ => &[],
        };
        fields
            .iter()
            .filter_map(|key| Some(&self.body.raw(key)?[..]))
    }

    pub fn prefix(&self) -> Prefix {
        match Task::of(self.path) {
            Some(Task::Generate) => Prefix::of(self.prompt()),
            _ => Prefix::default(),
        }
    }

    /// Estimates the prompt's tokens from its length, because only the engine has the tokenizer.
    pub fn estimated_prompt_tokens(&self) -> u64 {
        if let Some(form) = &self.form {
            return form.size().div_ceil(AUDIO_BYTES_PER_TOKEN) as u64;
        }
        let is_separator = |byte: &u8| !byte.is_ascii_alphanumeric() && !b"+/".contains(byte);
        let words = self
            .prompt()
            .flat_map(|text| text.split_inclusive(is_separator));
        let bytes: usize = words.map(|word| word.len().min(MAX_WORD_BYTES)).sum();
        bytes.div_ceil(BYTES_PER_TOKEN) as u64
    }

    pub fn estimate(&self) -> Estimate {
        let task = Task::of(self.path);
        let max_output = if task == Some(Task::Generate) {
            let keys = ["max_completion_tokens", "max_output_tokens", "max_tokens"];
            let limit = keys.iter().find_map(|key| self.body.get(key));
            limit.unwrap_or(MAX_UNSEEN_TOKENS)
        } else {
            0
        };
        let is_stream = self.body.get("stream") == Some(true);
        // `n_cmpl` is llama.cpp's own name for `n`.
        let choices = self
            .body
            .get::<u16>("n_cmpl")
            .or_else(|| self.body.get("n"));

        Estimate {
            prompt: self.estimated_prompt_tokens(),
            reserved_output: max_output.min(RESERVED_OUTPUT_TOKENS),
            max_unseen_output: if is_stream { 0 } else { max_output },
            choices: choices.map_or(1, u64::from),
            is_free: task == Some(Task::Tokenize),
        }
    }

    /// Whether the request is for JSON output from the Responses API. llama.cpp would answer in plain text.
    pub fn sets_text_format(&self) -> bool {
        self.path == RESPONSES
            && self
                .body
                .get::<serde_json::Value>("text")
                .is_some_and(|text| {
                    text["format"]["type"]
                        .as_str()
                        .is_some_and(|kind| kind != "text")
                })
    }

    /// Whether the request is for embeddings of token ids. LangChain sends those of OpenAI's tokenizer by default, which
    /// another model would embed as different words without any error.
    pub fn embeds_token_ids(&self) -> bool {
        let mut input = self.body.raw("input").into_iter().flatten();
        let first = input.find(|byte| **byte != b'[' && !byte.is_ascii_whitespace());
        self.path == EMBEDDINGS && first.is_some_and(u8::is_ascii_digit)
    }
}

fn field<T: DeserializeOwned>(
    object: &Object,
    key: &str,
    expected: &str,
) -> Result<Option<T>, String> {
    let parse = |raw: &Bytes| {
        serde_json::from_slice(raw).map_err(|_| {
            format!(
                "{key} is {:.80}; it must be {expected}",
                String::from_utf8_lossy(raw)
            )
        })
    };
    object.raw(key).map(parse).transpose()
}

/// Sets an option to true, and returns whether that changed it.
fn enable(options: &mut Object, key: &str) -> bool {
    let was_enabled = options.get(key) == Some(true);
    options.set(key, "true");
    !was_enabled
}
