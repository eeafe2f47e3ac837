//! Queries and configures the node's network interfaces.

use agent_host::crash_points::around;
use agent_host::subprocess;
use agent_runtime::attempt::LaunchFailure;
use rustix::io::Result as Answer;
use rustix::net::{AddressFamily, SocketType, netdevice, socket};
use std::os::fd::OwnedFd;
use std::process::Stdio;
use tokio::process::Command;

/// Opens a socket for interface ioctls, which work on any socket.
fn ioctl_socket() -> Answer<OwnedFd> {
    socket(AddressFamily::INET, SocketType::DGRAM, None)
}

pub(crate) fn exists(link: &str) -> bool {
    ioctl_socket()
        .and_then(|fd| netdevice::name_to_index(fd, link))
        .is_ok()
}

pub(crate) fn name(index: u32) -> Answer<String> {
    ioctl_socket().and_then(|fd| netdevice::index_to_name(fd, index))
}

/// Runs an iproute2 program in batch mode.
pub(crate) async fn run_batch(program: &str, lines: &str) -> Result<(), LaunchFailure> {
    let _crash_point = around("configure network links with", program);
    run_checked(Command::new(program).args(["-batch", "-"]), lines).await
}

/// Runs a command with the given standard input, and returns its standard error on failure.
pub(crate) async fn run_checked(command: &mut Command, input: &str) -> Result<(), LaunchFailure> {
    let reason =
        match subprocess::run(command.stdout(Stdio::null()).stderr(Stdio::piped()), input).await {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
    let program = command.as_std().get_program().to_string_lossy();
    Err(LaunchFailure::node(format!("{program}: {reason}")))
}
