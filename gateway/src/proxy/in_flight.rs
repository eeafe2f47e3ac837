//! A request at a replica, from the moment it is sent: however it ends, the routing learns of it.

use crate::core::{Ending, Failure, Heard, Ticket};
use crate::state::Shared;
use http::StatusCode;
use std::sync::Arc;

/// What a caller that went away is counted under; nobody is answered so.
const NOBODY_WAITED: u16 = 499;

/// A request under way. It ends when this is dropped.
pub struct UnderWay {
    shared: Arc<Shared>,
    ticket: Ticket,
    ending: Ending,
    has_head: bool,
}

impl UnderWay {
    /// It is sent now. Unless something else is said, the caller went away before it was answered.
    pub fn begin(shared: &Arc<Shared>, ticket: Ticket) -> Self {
        Self {
            shared: Arc::clone(shared),
            ticket,
            ending: Ending {
                heard: None,
                status: Some(NOBODY_WAITED),
                took_us: 0,
            },
            has_head: false,
        }
    }

    /// By which the routing knows it.
    pub fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    /// The head of the answer has come.
    pub fn answered(&mut self, status: StatusCode) {
        self.has_head = true;
        let heard = match status.is_server_error() {
            true => Heard::Error,
            false => Heard::Well,
        };
        self.ending = Ending {
            heard: Some(heard),
            status: Some(status.as_u16()),
            took_us: self.took_us(),
        };
    }

    /// The replica broke off in the middle of the answer.
    pub fn broke_off(&mut self) {
        self.ending.heard = Some(Heard::Gone);
        self.ending.status = Some(StatusCode::BAD_GATEWAY.as_u16());
    }

    /// The caller's own doing ended it: nothing is said of the replica, and nothing counted.
    pub fn leave_out(mut self) {
        self.ending.heard = None;
        self.ending.status = None;
    }

    /// Nothing was asked that it could have answered.
    pub fn had_nothing_to_answer(mut self) {
        self.ending.status = None;
    }

    /// The replica failed, and the caller is told so.
    pub fn failed(mut self, failure: Failure, status: StatusCode) {
        self.ending.heard = Some(heard(failure));
        self.ending.status = Some(status.as_u16());
    }

    /// The answer is that the replica did not begin, and another may be asked.
    pub fn refused(&mut self) -> Ticket {
        self.ending.heard = Some(Heard::Refused);
        self.ending.status = None;
        self.ticket.clone()
    }

    /// The replica failed, and another may be asked.
    pub fn passed_on(mut self, failure: Failure) -> Ticket {
        self.ending.heard = Some(heard(failure));
        self.ending.status = None;
        self.ticket.clone()
    }

    fn took_us(&self) -> u64 {
        self.shared.now_us().saturating_sub(self.ticket.began_us)
    }
}

fn heard(failure: Failure) -> Heard {
    match failure {
        Failure::Refused => Heard::Refused,
        _ => Heard::Gone,
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        if !self.has_head {
            self.ending.took_us = self.took_us();
        }
        let now_us = self.shared.now_us();
        self.shared.routing().end(&self.ticket, self.ending, now_us);
    }
}
