//! Serves the logs of attempts to the coordinator, and keeps them within their size limit.

use super::state::Supervisor;
use agent_core::Key;
use agent_runtime::attempt::logs;
use platform_proto::agent as wire;
use platform_proto::agent::agent_message::Message as Up;
use std::path::PathBuf;
use tokio_util::sync::CancellationToken;

const MAX_LOG_READERS: usize = 256;

impl Supervisor {
    pub(super) fn read_log(&mut self, request: u64, key: Key, offset: u64, follow: bool) {
        let Some(outbound) = &self.outbound else {
            return;
        };
        self.log_readers.retain(|_, reader| !reader.is_finished());
        let reject = |error: String, absent: bool| {
            outbound.send(Up::LogChunk(wire::LogChunk {
                request,
                offset,
                content: Vec::new(),
                end: true,
                error,
                absent,
            }));
        };
        if self.log_readers.len() >= MAX_LOG_READERS {
            reject(
                format!(
                    "too many log readers on this node (limit {MAX_LOG_READERS}); try again later"
                ),
                false,
            );
            return;
        }
        // Look on disk even if the attempt is no longer tracked: its log stays until its journal is uploaded.
        let folder = self.attempts_folder().join(key.to_string());
        let ended = if !self.attempts.contains_key(&key) || self.core.has_ended(key) {
            let ended = CancellationToken::new();
            ended.cancel();
            ended
        } else {
            self.exit_tokens.entry(key).or_default().clone()
        };
        if ended.is_cancelled() && !folder.exists() {
            reject(format!("log of {key} not found on this node"), true);
            return;
        }
        let reader = tokio::spawn(logs::serve(
            request,
            folder,
            offset,
            follow,
            ended,
            outbound.logs(),
        ));
        self.log_readers.insert(request, reader.abort_handle());
    }

    pub(super) fn enforce_log_limits(&self) {
        let live = self.live_attempts();
        let folders: Vec<PathBuf> = live.map(|attempt| attempt.folder.clone()).collect();
        if folders.is_empty() {
            return;
        }
        let limiter = self.log_limiter.clone();
        tokio::task::spawn_blocking(move || limiter.check(folders));
    }
}
