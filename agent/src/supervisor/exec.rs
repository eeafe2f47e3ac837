//! Connects a user with a live member of a run, for `platform exec` and `platform port-forward`. The coordinator has
//! authorised it.
//!
//! The connection ends with the member at the latest.

use super::port_forward::reach;
use crate::session::Client;
use agent_core::Key;
use agent_runtime::Runtime;
use agent_runtime::attempt::Attempt;
use agent_runtime::exec::{Ending, Program, Size, Visit, new_mark};
use futures::StreamExt;
use platform_proto::agent as wire;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use wire::inward::Part as In;
use wire::outward::Part as Out;

/// Most pieces of output in flight to a slow reader; beyond it the program blocks.
const IN_FLIGHT: usize = 16;
/// Interval of empty messages, by which a vanished client is detected.
const BEAT_EVERY: Duration = Duration::from_secs(10);

/// Programs that users have started beside members: the GPU memory they hold counts as their run's.
#[derive(Debug, Clone, Default)]
pub(super) struct Visitors(Arc<Mutex<BTreeMap<u32, Key>>>);

impl Visitors {
    fn all(&self) -> std::sync::MutexGuard<'_, BTreeMap<u32, Key>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn processes(&self) -> Vec<(Key, u32)> {
        let all = self.all();
        all.iter().map(|(process, key)| (*key, *process)).collect()
    }

    fn remember(&self, process: Option<u32>, key: Key) -> Ending {
        let Some(process) = process else {
            return Ending::without();
        };
        self.all().insert(process, key);
        let visitors = self.clone();
        Ending::with(move || {
            visitors.all().remove(&process);
        })
    }
}

/// The member that somebody is connected with.
pub(super) struct Destination {
    pub(super) attempt: Arc<Attempt>,
    pub(super) runtime: Arc<dyn Runtime>,
    /// First processes of the member and of programs started beside it.
    pub(super) processes: BTreeSet<u32>,
    /// Cancelled when the member ends.
    pub(super) ended: CancellationToken,
}

/// Answers a request on a stream of its own, and carries input and output until either side ends.
pub(super) async fn serve(
    mut client: Client,
    request: wire::VisitRequest,
    to: Result<Destination, String>,
    visitors: Visitors,
) {
    let (up, queue) = mpsc::channel(IN_FLIGHT);
    let first = wire::Outward {
        request: request.request,
        part: None,
    };
    // A queue that is empty takes it.
    let _ = up.try_send(first);
    let mut inward = match client.visit(ReceiverStream::new(queue)).await {
        Ok(answer) => answer.into_inner(),
        Err(status) => {
            tracing::warn!(%status, "a visitor is not led in: the coordinator does not answer");
            return;
        }
    };
    let ended = to.as_ref().map(|to| to.ended.clone()).unwrap_or_default();
    let led = async {
        let to = to?;
        let visit = open(&to, &request).await?;
        let _known = visitors.remember(visit.process, to.attempt.key());
        carry(visit, &mut inward, &up).await;
        Ok::<_, String>(())
    };
    let led = tokio::select! {
        led = led => led,
        () = ended.cancelled() => Err("the run has ended".to_owned()),
    };
    if let Err(refusal) = led {
        let _ = up.send(part(Out::Refusal(refusal))).await;
    }
    drop(up);
    // Whoever lets go of a call takes back what is still under way.
    while let Ok(Some(_)) = inward.message().await {}
}

async fn open(to: &Destination, request: &wire::VisitRequest) -> Result<Visit, String> {
    if request.command.is_empty() {
        let port = u16::try_from(request.port).map_err(|_| "there is no such port".to_owned())?;
        return reach(to.processes.clone(), port).await;
    }
    let program = Program {
        command: request.command.clone(),
        terminal: request.terminal.clone(),
        mark: new_mark(&to.attempt.folder),
    };
    let attempt = Arc::clone(&to.attempt);
    to.runtime.start_beside(attempt, program).await
}

fn part(part: Out) -> wire::Outward {
    wire::Outward {
        request: 0,
        part: Some(part),
    }
}

/// Until the program has ended and all that it wrote is sent, or nobody is there any more to read it.
async fn carry(
    visit: Visit,
    inward: &mut tonic::Streaming<wire::Inward>,
    up: &mpsc::Sender<wire::Outward>,
) {
    let Visit {
        input,
        mut output,
        resize,
        ..
    } = visit;
    let reading = async {
        let mut input = Some(input);
        while let Ok(Some(message)) = inward.message().await {
            match message.part {
                Some(In::Input(bytes)) => {
                    if let Some(input) = &mut input {
                        // What has closed its input does not want it; its end is told by itself.
                        let _ = input.write_all(&bytes).await;
                        let _ = input.flush().await;
                    }
                }
                Some(In::End(_)) => {
                    if let Some(mut input) = input.take() {
                        let _ = input.shutdown().await;
                    }
                }
                Some(In::Terminal(terminal)) => resize(Size::from(&terminal)),
                None => {}
            }
        }
    };
    let writing = async {
        let mut beat = tokio::time::interval(BEAT_EVERY);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let message = tokio::select! {
                piece = output.next() => match piece {
                    Some(piece) => part(piece),
                    None => return,
                },
                _ = beat.tick() => wire::Outward::default(),
            };
            if up.send(message).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = reading => {}
        () = writing => {}
    }
}
