//! Counts the tokens of one response as it passes, from the numbers that the engine puts into it.

use super::json::{Object, UsageScanner};
use super::request::{BYTES_PER_TOKEN, Hidden};
use bytes::{Bytes, BytesMut};
use platform_spec::TokenCounts;
use platform_spec::services::Engine;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// A longer line of a stream is forwarded unread.
const MAX_LINE_BYTES: usize = 8 << 20;
/// The rate of Whisper's encoder, for engines that report only the duration of audio.
const AUDIO_TOKENS_PER_SECOND: u64 = 50;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Tokens {
    prompt: u64,
    completion: u64,
    /// The part of `prompt` that came from the engine's cache.
    cached: u64,
}

impl Tokens {
    fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            prompt: with(self.prompt, other.prompt),
            completion: with(self.completion, other.completion),
            cached: with(self.cached, other.cached),
        }
    }

    /// Reads `usage`, whose fields have other names in the Responses API and in Anthropic's API.
    fn from_usage(text: &[u8]) -> Option<Self> {
        let usage: Value = serde_json::from_slice(text).ok()?;
        let either = |first, second| count(usage.pointer(first).or(usage.pointer(second))?);
        let cached = either(
            "/prompt_tokens_details/cached_tokens",
            "/input_tokens_details/cached_tokens",
        );
        let prompt = either("/prompt_tokens", "/input_tokens");
        let completion = either("/completion_tokens", "/output_tokens");
        // A reranker may report only a total, and the last event of an Anthropic stream only the output.
        let prompt = prompt
            .or(completion.map(|_| 0))
            .or_else(|| count(&usage["total_tokens"]))?;

        // Anthropic's `input_tokens` excludes these.
        let cache_read = count(&usage["cache_read_input_tokens"]).unwrap_or(0);
        let cache_written = count(&usage["cache_creation_input_tokens"]).unwrap_or(0);
        Some(Self {
            prompt: prompt + cache_read + cache_written,
            completion: completion.unwrap_or(0),
            cached: cached.unwrap_or(cache_read),
        })
    }

    /// Reads llama.cpp's `timings`.
    fn from_timings(timings: Value) -> Option<Self> {
        let cached = count(&timings["cache_n"]).unwrap_or(0);
        Some(Self {
            prompt: count(&timings["prompt_n"])? + cached,
            completion: count(&timings["predicted_n"])?,
            cached,
        })
    }
}

/// Accepts only counts of 32 bits, so that a faulty replica cannot overflow a sum.
fn count(value: &Value) -> Option<u64> {
    value.as_u64().filter(|count| u32::try_from(*count).is_ok())
}

#[derive(Deserialize)]
struct Choice {
    #[serde(default)]
    index: u16,
}

#[derive(Debug, Default)]
pub struct TokenCounter {
    engine: Option<Engine>,
    hidden: Hidden,
    /// The final usage. llama.cpp sends one for each prompt and choice, and those are added up.
    reported: Option<Tokens>,
    /// Number of final usages in a llama.cpp stream.
    final_usages: u64,
    /// Number of requested answers to each prompt.
    choices: u64,
    /// The usage in the first event of an Anthropic stream.
    initial: Option<Tokens>,
    audio_seconds: Option<u64>,
    /// The latest running count of each choice.
    running: BTreeMap<u16, Tokens>,
    /// Number of chunks with output.
    chunks: u64,
    /// Whether the stream has ended in the regular way.
    is_done: bool,
    has_error: bool,
    scanner: UsageScanner,
    /// The incomplete last line of a stream.
    line: BytesMut,
    /// Whether the previous line was removed, so that the blank line that ends its event must go too.
    was_removed: bool,
}

impl TokenCounter {
    pub fn new(engine: Option<Engine>, hidden: Hidden) -> Self {
        Self {
            engine,
            hidden,
            ..Self::default()
        }
    }

    pub fn with_choices(self, choices: u64) -> Self {
        Self { choices, ..self }
    }

    /// Reads the next part of a JSON response.
    pub fn read_json(&mut self, part: &[u8]) {
        self.scanner.scan(part, |usage| {
            let tokens = Tokens::from_usage(usage);
            if tokens.is_none()
                && let Ok(usage) = serde_json::from_slice::<Value>(usage)
            {
                self.audio_seconds = count(&usage["seconds"]);
            }
            add(&mut self.reported, tokens);
        });
    }

    /// Reads the next part of a stream of server-sent events, and returns what to send to the client.
    pub fn filter_events(&mut self, part: &[u8], is_last: bool) -> Bytes {
        let mut output = Vec::with_capacity(part.len());
        for piece in part.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(piece);
            if piece.ends_with(b"\n") || self.line.len() > MAX_LINE_BYTES {
                self.end_line(&mut output);
            }
        }
        if is_last {
            self.end_line(&mut output);
        }
        output.into()
    }

    fn end_line(&mut self, output: &mut Vec<u8>) {
        let line = self.line.split().freeze();
        let content = line.trim_ascii_end();
        if std::mem::take(&mut self.was_removed) && content.is_empty() {
            return;
        }
        let data = content.strip_prefix(b"data:").map(<[u8]>::trim_ascii);
        self.is_done |= matches!(data, Some(b"[DONE]"));
        let Some(Ok(mut chunk)) = data.map(|data| Object::parse(&line.slice_ref(data))) else {
            return output.extend_from_slice(&line);
        };
        match self.read_chunk(&mut chunk) {
            Edit::Unchanged => output.extend_from_slice(&line),
            Edit::Removed => self.was_removed = true,
            Edit::Changed => {
                output.extend_from_slice(b"data: ");
                output.extend_from_slice(&chunk.to_bytes());
                output.extend_from_slice(&line[content.len()..]);
            }
        }
    }

    fn read_chunk(&mut self, chunk: &mut Object) -> Edit {
        let usage_of = |object: &Object| Tokens::from_usage(object.raw("usage")?);
        // An event of the Responses API that repeats the response so far.
        if let Some(Ok(response)) = chunk.raw("response").map(Object::parse) {
            self.reported = usage_of(&response).or(self.reported);
            return Edit::Unchanged;
        }
        match chunk.raw("type").map(|kind| &kind[..]) {
            Some(br#""message_start""#) => {
                self.initial = chunk
                    .raw("message")
                    .and_then(|message| usage_of(&Object::parse(message).ok()?));
                return Edit::Unchanged;
            }
            Some(br#""message_delta""#) => {
                let initial = self.initial.unwrap_or_default();
                self.reported = usage_of(chunk).map(|usage| usage.combine(initial, u64::max));
                return Edit::Unchanged;
            }
            _ => {}
        }

        let choices: Vec<Choice> = chunk.get("choices").unwrap_or_default();
        let choice = choices.first().map(|choice| choice.index);
        self.chunks += u64::from(choice.is_some() || chunk.raw("delta").is_some());
        self.has_error |= chunk.raw("error").is_some();
        let (usage, is_llama) = (usage_of(chunk), self.engine == Some(Engine::LlamaCpp));
        // llama.cpp puts the final usage into the last choice of a text completion, whether or not it was requested.
        if usage.is_some() && (choice.is_none() || is_llama) {
            self.reported = self.reported.filter(|_| is_llama);
            add(&mut self.reported, usage);
            self.final_usages += u64::from(is_llama);
            return match choice.is_none() && self.hidden.final_usage {
                true => Edit::Removed,
                false => Edit::Unchanged,
            };
        }
        let running = usage.or_else(|| Tokens::from_timings(chunk.get("timings")?));
        self.running.extend(choice.zip(running));
        let key = if is_llama { "timings" } else { "usage" };
        match self.hidden.running_usage && chunk.remove(key) {
            true => Edit::Changed,
            false => Edit::Unchanged,
        }
    }

    /// Returns the engine's final count, or else its latest running count. Without either, the prompt counts as
    /// estimated, and each chunk as one token.
    pub fn counts(&self, estimated_prompt: u64) -> TokenCounts {
        // Choices share their prompt.
        let running = self.running.values().copied().reduce(|sum, choice| Tokens {
            completion: sum.completion + choice.completion,
            ..sum.combine(choice, u64::max)
        });
        // In a stream, llama.cpp repeats the prompt in the usage of each choice.
        let repeats = self.choices.min(self.final_usages).max(1);
        let reported = self.reported.map(|sum| Tokens {
            prompt: sum.prompt / repeats,
            cached: sum.cached / repeats,
            ..sum
        });
        // Without streaming, llama.cpp reports the usage of only the first prompt and choice.
        let is_partial = self.engine == Some(Engine::LlamaCpp) && self.scanner.has_several_choices;
        let tokens = match (reported, running) {
            (Some(first), _) if is_partial => {
                let estimate = Tokens {
                    prompt: estimated_prompt,
                    completion: self.scanner.output_bytes.div_ceil(BYTES_PER_TOKEN) as u64,
                    cached: 0,
                };
                first.combine(estimate, u64::max)
            }
            (Some(reported), Some(running)) if !self.is_done => reported.combine(running, u64::max),
            (Some(tokens), _) | (None, Some(tokens)) => tokens,
            (None, None) if self.has_error && self.chunks == 0 => Tokens::default(),
            (None, None) => self.estimate(estimated_prompt),
        };
        TokenCounts {
            requests: 1,
            estimated_requests: u64::from(is_partial || reported != Some(tokens)),
            prompt_tokens: tokens.prompt,
            cached_tokens: tokens.cached,
            completion_tokens: tokens.completion,
        }
    }

    fn estimate(&self, prompt: u64) -> Tokens {
        if let Some(seconds) = self.audio_seconds {
            return Tokens {
                prompt: seconds * AUDIO_TOKENS_PER_SECOND,
                completion: self.scanner.output_bytes.div_ceil(BYTES_PER_TOKEN) as u64,
                cached: 0,
            };
        }
        let known = self.initial.filter(|initial| initial.prompt > 0);
        Tokens {
            prompt: known.map_or(prompt, |known| known.prompt),
            completion: self.chunks,
            cached: known.map_or(0, |known| known.cached),
        }
    }
}

enum Edit {
    Unchanged,
    Changed,
    Removed,
}

fn add(sum: &mut Option<Tokens>, tokens: Option<Tokens>) {
    if let Some(tokens) = tokens {
        *sum = Some(sum.unwrap_or_default().combine(tokens, u64::saturating_add));
    }
}
