//! Network links of this node, and the programs that change them.

use agent_host::crash_points::around;
use agent_host::subprocess;
use agent_runtime::attempt::LaunchFailure;
use rustix::io::Result as Answer;
use rustix::net::{AddressFamily, SocketType, netdevice, socket};
use std::os::fd::OwnedFd;
use std::process::Stdio;
use tokio::process::Command;

/// The kernel is asked about links by any socket.
fn any() -> Answer<OwnedFd> {
    socket(AddressFamily::INET, SocketType::DGRAM, None)
}

pub(crate) fn exists(link: &str) -> bool {
    any()
        .and_then(|any| netdevice::name_to_index(any, link))
        .is_ok()
}

/// Name of the link with this number.
pub(crate) fn name(number: u32) -> Answer<String> {
    any().and_then(|any| netdevice::index_to_name(any, number))
}

/// Has a program of iproute2 do what these lines say.
pub(crate) async fn tell(program: &str, lines: &str) -> Result<(), LaunchFailure> {
    let _place = around("change links by", program);
    succeed(Command::new(program).args(["-batch", "-"]), lines).await
}

/// Has a program end well that is told this.
pub(crate) async fn succeed(command: &mut Command, told: &str) -> Result<(), LaunchFailure> {
    let why =
        match subprocess::ask(command.stdout(Stdio::null()).stderr(Stdio::piped()), told).await {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
    let program = command.as_std().get_program().to_string_lossy();
    Err(LaunchFailure::node(format!("{program}: {why}")))
}
