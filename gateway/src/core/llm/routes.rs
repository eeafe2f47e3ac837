//! The routes that are served for language models.

use platform_spec::services::Engine;

pub(super) const CHAT: &str = "/v1/chat/completions";
pub(super) const COMPLETIONS: &str = "/v1/completions";
pub(super) const EMBEDDINGS: &str = "/v1/embeddings";
pub(super) const RESPONSES: &str = "/v1/responses";
const MESSAGES: &str = "/v1/messages";
const COUNT_TOKENS: &str = "/v1/messages/count_tokens";
const RERANK: &str = "/v1/rerank";
const SCORE: &str = "/v1/score";
const TRANSCRIPTIONS: &str = "/v1/audio/transcriptions";

/// The only paths that reach an engine, all with `POST`. They are compared byte for byte, so another spelling of an
/// administrative route is as unlisted as the route itself.
pub const INFERENCE_ROUTES: [(&str, Task); 21] = [
    (CHAT, Task::Generate),
    (COMPLETIONS, Task::Generate),
    (EMBEDDINGS, Task::Encode),
    (RESPONSES, Task::Generate),
    (MESSAGES, Task::Generate),
    (COUNT_TOKENS, Task::Tokenize),
    (RERANK, Task::Encode),
    (SCORE, Task::Encode),
    ("/v1/classify", Task::Encode),
    ("/v1/pooling", Task::Encode),
    ("/v1/tokenize", Task::Tokenize),
    ("/v1/detokenize", Task::Tokenize),
    (TRANSCRIPTIONS, Task::Transcribe),
    ("/v1/audio/translations", Task::Transcribe),
    ("/v2/rerank", Task::Encode),
    ("/rerank", Task::Encode),
    ("/score", Task::Encode),
    ("/classify", Task::Encode),
    ("/pooling", Task::Encode),
    ("/tokenize", Task::Tokenize),
    ("/detokenize", Task::Tokenize),
];

/// The kind of work behind a route, which decides how its tokens are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Task {
    Generate,
    /// Runs the model on the input, and generates nothing.
    Encode,
    /// Does not run the model.
    Tokenize,
    /// Generates text from the audio in a multipart form.
    Transcribe,
}

impl Task {
    pub fn of(path: &str) -> Option<Self> {
        INFERENCE_ROUTES
            .iter()
            .find(|(listed, _)| *listed == path)
            .map(|(_, task)| *task)
    }
}

/// A route that the gateway serves for language models.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiRoute<'a> {
    /// One of [`INFERENCE_ROUTES`].
    Inference(&'static str),
    /// `/v1/models`, or `/v1/models/ID`.
    Models(Option<&'a str>),
}

impl<'a> ApiRoute<'a> {
    pub fn parse(path: &'a str) -> Option<Self> {
        match path.strip_prefix("/v1/models") {
            Some("" | "/") => Some(Self::Models(None)),
            Some(id) => Some(Self::Models(Some(id.strip_prefix('/')?))),
            None => INFERENCE_ROUTES
                .iter()
                .find(|(listed, _)| *listed == path)
                .map(|(listed, _)| Self::Inference(listed)),
        }
    }
}

/// Returns whether `path` is one of OpenAI's text routes, which are also metered on the platform's model server.
pub fn is_openai_text_route(path: &str) -> bool {
    matches!(path, CHAT | COMPLETIONS | EMBEDDINGS | RESPONSES)
}

/// Returns whether a request's complete path ends with a route of Anthropic's API.
pub fn is_anthropic_route(path: &str) -> bool {
    path.ends_with(MESSAGES) || path.ends_with(COUNT_TOKENS)
}

/// Returns the spelling of a listed path that `engine` serves.
pub fn engine_path(path: &str, engine: Option<Engine>) -> &str {
    match (path, engine) {
        ("/rerank" | "/v2/rerank", Some(Engine::Sglang | Engine::LlamaCpp)) => RERANK,
        ("/score", Some(Engine::Sglang)) => SCORE,
        (_, Some(Engine::Sglang) | None) => path,
        ("/v1/classify" | "/v1/pooling" | "/v1/tokenize" | "/v1/detokenize", _) => {
            &path["/v1".len()..]
        }
        _ => path,
    }
}
