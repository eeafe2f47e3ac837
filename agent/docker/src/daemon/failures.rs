//! Classifies daemon and registry errors as user or node faults, and adds hints.
//!
//! Anything that a spec or image can cause (a mistyped name, a missing registry, a file in place of a folder) is a user
//! fault. Otherwise one bad spec would cordon node after node. A full disk or missing driver is a node fault.

use agent_core::Exit;
use agent_runtime::attempt::LaunchFailure;

const NO_SPACE: [&str; 2] = ["no space left on device", "disk quota exceeded"];
const UNREACHABLE: [&str; 12] = [
    "dial tcp",
    "no such host",
    "i/o timeout",
    "connection refused",
    "connection reset",
    "network is unreachable",
    "tls handshake",
    "context deadline exceeded",
    "client.timeout",
    "temporary failure in name resolution",
    "server misbehaving",
    "unexpected eof",
];
/// Error texts which mean that the registry is reachable but temporarily unavailable.
const BUSY: [&str; 7] = [
    "too many requests",
    "toomanyrequests",
    "internal server error",
    "bad gateway",
    "service unavailable",
    "gateway timeout",
    "gateway time-out",
];
const ACCESS_DENIED: [&str; 6] = [
    "403 forbidden",
    "access denied",
    "unauthorized",
    "authentication required",
    "no basic auth credentials",
    "access forbidden",
];
const NOT_FOUND: [&str; 5] = [
    "manifest unknown",
    "manifest for",
    "http 404",
    "repository does not exist",
    "not found",
];
/// Network errors as printed by pip.
const INDEX_UNREACHABLE: [&str; 7] = [
    "failed to establish a new connection",
    "name resolution",
    "name or service not known",
    "connection refused",
    "connection reset",
    "timed out",
    "certificate verify failed",
];
const BAD_NAME: [&str; 3] = [
    "invalid reference format",
    "invalid repository name",
    "must be lowercase",
];

fn contains_any(message: &str, patterns: &[&str]) -> bool {
    let message = message.to_ascii_lowercase();
    patterns.iter().any(|pattern| message.contains(pattern))
}

fn disk_full(image: &str, message: &str) -> LaunchFailure {
    LaunchFailure::node(format!(
        "image {image}: the node's disk is full ({message}); free some space in Docker's data folder"
    ))
}

pub(crate) fn is_transient(message: &str) -> bool {
    !contains_any(message, &NO_SPACE)
        && (contains_any(message, &UNREACHABLE) || contains_any(message, &BUSY))
}

/// Classifies a failed image pull as the user's or the node's fault.
pub(crate) fn pull(image: &str, message: &str) -> LaunchFailure {
    let message = message.trim();
    if contains_any(message, &NO_SPACE) {
        disk_full(image, message)
    } else if contains_any(message, &BAD_NAME) {
        LaunchFailure::user(format!(
            "invalid image name {image:?} ({message}); expected a name such as registry.example/team/image:tag"
        ))
    } else if contains_any(message, &UNREACHABLE) {
        LaunchFailure::user(format!(
            "image {image} is not on this node and its registry cannot be reached ({message}); check the name, or load the image on the node"
        ))
    } else if contains_any(message, &BUSY) {
        LaunchFailure::user(format!(
            "image {image}: the registry is temporarily unavailable ({message}); retry later, or load the \
             image on the node"
        ))
    } else if contains_any(message, &ACCESS_DENIED) {
        LaunchFailure::user(format!(
            "image {image}: the registry denied access or has no such repository ({message}); check the \
             name, or run docker login on the nodes (see Private images in docs/nodes.md)"
        ))
    } else if contains_any(message, &NOT_FOUND) {
        LaunchFailure::user(format!(
            "image {image}: the registry has no such image ({message}); check name and tag"
        ))
    } else {
        LaunchFailure::user(format!("failed to pull image {image}: {message}"))
    }
}

pub(crate) fn invalid_name(image: &str) -> LaunchFailure {
    LaunchFailure::user(format!(
        "invalid image name {image:?}; expected a name such as {}",
        platform_spec::runs::images::EXAMPLE
    ))
}

pub(crate) fn missing_program(image: &str, program: &str, reason: &str) -> LaunchFailure {
    LaunchFailure::user(format!(
        "image {image} has no {program}, {reason}: use an image that includes it, or give the program's full path"
    ))
}

/// Classifies a failure to start the container that installs requirements as the user's or the node's fault.
pub(crate) fn installer(image: &str, message: &str) -> LaunchFailure {
    if contains_any(message, &["executable file not found"]) {
        return LaunchFailure::user(format!(
            "image {image} has no python3 to install requirements with ({}); use an image with Python and \
             pip, or pass --no-requirements",
            message.trim()
        ));
    }
    start(message).with_prefix(&format!("cannot install requirements on image {image}"))
}

/// The installer's exit code if pip was killed by SIGKILL.
const PIP_KILLED: i32 = 247;

/// Classifies a failed installation. Packages can print anything, so the node is blamed only if its disk is full.
pub(crate) fn install(image: &str, exit: &Exit, output: &str, is_full: bool) -> LaunchFailure {
    let is_killed = matches!(
        exit,
        Exit::OutOfMemory { .. } | Exit::Signaled { signal: 9 } | Exit::Exited { code: PIP_KILLED }
    );
    if is_full && contains_any(output, &NO_SPACE) {
        disk_full(image, output)
    } else if is_killed {
        LaunchFailure::user(format!(
            "installing requirements on image {image} was killed, probably for exceeding the run's \
             memory limit; request more with --memory: {output}"
        ))
    } else if contains_any(output, &INDEX_UNREACHABLE) {
        LaunchFailure::user(format!(
            "installing requirements on image {image} failed: the package index cannot be reached from a container; \
             check the agent's PIP_* and proxy environment variables, which pip inherits: {output}"
        ))
    } else {
        LaunchFailure::user(format!(
            "installing requirements on image {image} failed: {output}"
        ))
    }
}

/// Classifies a failure to build the image with a run's requirements as the user's or the node's fault.
pub(crate) fn build(image: &str, message: &str) -> LaunchFailure {
    let message = message.trim();
    if contains_any(message, &NO_SPACE) {
        disk_full(image, message)
    } else if contains_any(message, &["file does not exist"]) {
        LaunchFailure::user(format!(
            "the packages installed on image {image} are missing ({message}); the image must not declare a \
             volume at /opt"
        ))
    } else {
        LaunchFailure::node(format!(
            "failed to build an environment on image {image}: {message}"
        ))
    }
}

/// Start errors caused by the run or its image: (substrings that must all match, explanation, hint).
const USER_START_ERRORS: [(&[&str], &str, &str); 9] = [
    (
        &["requirement"],
        "the image requires a different driver or GPU than this node has",
        "use an image built for an earlier CUDA version, or a pool with a newer driver",
    ),
    (
        &["unsupported capabilities"],
        "NVIDIA_DRIVER_CAPABILITIES contains an unsupported capability",
        "set it to compute,utility",
    ),
    (
        &["file creation failed", "file exists"],
        "the image contains files that conflict with the node's driver",
        "remove them from the image",
    ),
    (
        &["not a directory"],
        "the image has a file at a mount point",
        "the platform reserves /platform, /opt/platform, /run, /tmp and /var/tmp",
    ),
    (
        &["exec: \"", "permission denied"],
        "the run's user has no permission to execute the command",
        "make the program and its parent folders executable for all users",
    ),
    (
        &["argument list too long"],
        "an argument or environment variable exceeds Linux's limit of 128 KiB",
        "pass the value in a file",
    ),
    (
        &["memory limit too low"],
        "the memory limit is too low to start a container",
        "request more with --memory",
    ),
    (
        &["no command specified"],
        "neither the run nor its image specifies a command",
        "specify a command",
    ),
    (
        &["invalid environment variable"],
        "an environment variable has an empty name",
        "remove the variable",
    ),
];

/// Classifies a failure to create or start a container as the user's or the node's fault.
pub(crate) fn start(message: &str) -> LaunchFailure {
    let message = message.trim();
    let is_match = |&pattern: &&str| contains_any(message, &[pattern]);
    let user_error = USER_START_ERRORS
        .iter()
        .find(|(patterns, ..)| patterns.iter().all(is_match));
    if contains_any(message, &NO_SPACE) {
        LaunchFailure::node(format!(
            "the node's disk is full ({message}); free some space in Docker's data folder"
        ))
    } else if contains_any(
        message,
        &[
            "could not select device driver",
            "unknown or invalid runtime name",
            "cdi device",
            "exec: \"nvidia-container-",
        ],
    ) {
        LaunchFailure::node(format!(
            "Docker cannot attach GPUs to containers ({message}); install the NVIDIA container toolkit on \
             the node"
        ))
    } else if let Some((_, reason, hint)) = user_error {
        LaunchFailure::user(format!("{reason} ({message}); {hint}"))
    } else if contains_any(message, &["libnvidia", "libcuda", "nvidia_drv", "nvidia-"])
        && contains_any(message, &["no such file"])
    {
        LaunchFailure::node(format!(
            "the CDI specification does not match this node's driver version ({message}); regenerate it with \
             nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml"
        ))
    } else if contains_any(message, &["bind source path does not exist"]) {
        LaunchFailure::node(format!(
            "the source folder of a bind mount is missing ({message}); mount the folder on the node, or \
             remove it from the agent's settings"
        ))
    } else if contains_any(message, &["docker-init"]) {
        LaunchFailure::node(format!(
            "docker-init not found ({message}); install tini on the node"
        ))
    } else if contains_any(message, &["no such image"]) {
        LaunchFailure::user(format!(
            "{message}; the image was removed from the node while the run was starting"
        ))
    } else if contains_any(message, &["executable file not found", "exec format error"]) {
        LaunchFailure::user(format!("the image cannot run the command: {message}"))
    } else {
        LaunchFailure::node(format!("Docker cannot start the container: {message}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_error_states_its_cause_and_whether_node_is_at_fault() {
        let table = [
            (
                "manifest for a:1 not found: manifest unknown: manifest unknown",
                "no such image",
                false,
            ),
            (
                "pull access denied for a, repository does not exist or may require 'docker login': denied",
                "denied access",
                false,
            ),
            (
                "Head \"https://r.example/v2/a/manifests/1\": no basic auth credentials",
                "denied access",
                false,
            ),
            (
                "write /var/lib/docker/tmp/x: no space left on device",
                "disk is full",
                true,
            ),
            (
                "Get \"https://r.example/v2/\": dial tcp: lookup r.example: no such host",
                "cannot be reached",
                false,
            ),
            (
                "Get \"https://r.example/v2/\": net/http: TLS handshake timeout",
                "cannot be reached",
                false,
            ),
            (
                "received unexpected HTTP status: 503 Service Unavailable",
                "temporarily unavailable",
                false,
            ),
            (
                "received unexpected HTTP status: 403 Forbidden",
                "denied access",
                false,
            ),
            ("invalid reference format", "invalid image name", false),
            ("something new", "something new", false),
        ];
        for (message, expected, node_fault) in table {
            let failure = pull("a:1", message);
            assert!(failure.message.contains(expected), "{message} -> {failure}");
            assert!(failure.message.contains("a:1"), "{failure}");
            assert_eq!(failure.node_fault, node_fault, "{message}");
        }
    }

    #[test]
    fn install_failure_is_user_fault_unless_disk_is_full() {
        let failed = Exit::Exited { code: 1 };
        let no_space = "OSError: [Errno 28] No space left on device";
        let disk_full = install("a:1", &failed, no_space, true);
        assert!(
            disk_full.node_fault && disk_full.message.contains("disk is full"),
            "{disk_full}"
        );
        let table = [
            (
                &failed,
                "ERROR: No matching distribution found for nmupy",
                "No matching distribution found for nmupy",
            ),
            (
                &failed,
                "Failed to establish a new connection: [Errno 111] Connection refused",
                "index cannot be reached",
            ),
            (&failed, no_space, "No space left"),
            (&Exit::Exited { code: 247 }, "", "--memory"),
            (&Exit::Signaled { signal: 9 }, "", "--memory"),
        ];
        for (exit, output, expected) in table {
            let failure = install("a:1", exit, output, false);
            assert!(failure.message.contains(expected), "{output} -> {failure}");
            assert!(failure.message.contains("a:1"), "{failure}");
            assert!(!failure.node_fault, "{output}");
        }
    }

    #[test]
    fn unsuitable_base_image_is_not_node_fault() {
        let table = [
            (
                installer(
                    "a:1",
                    "exec: \"python3\": executable file not found in $PATH: unknown",
                ),
                "--no-requirements",
                false,
            ),
            (
                installer("a:1", "Cannot mkdir: /opt/platform is not a directory"),
                "a file at a mount point",
                false,
            ),
            (
                installer("a:1", "failed to start shim"),
                "cannot start the container",
                true,
            ),
            (
                build(
                    "a:1",
                    "COPY failed: stat opt/platform/environment: file does not exist",
                ),
                "must not declare a volume",
                false,
            ),
            (
                build("a:1", "failed to register layer"),
                "failed to build",
                true,
            ),
        ];
        for (failure, expected, node_fault) in table {
            assert!(failure.message.contains(expected), "{failure}");
            assert!(failure.message.contains("a:1"), "{failure}");
            assert_eq!(failure.node_fault, node_fault, "{failure}");
        }
    }

    #[test]
    fn start_failure_is_node_fault_unless_caused_by_run() {
        let node_faults = [
            (
                "could not select device driver \"\" with capabilities: [[gpu]]",
                "container toolkit",
            ),
            (
                "exec: \"nvidia-container-runtime\": executable file not found in $PATH: unknown",
                "container toolkit",
            ),
            (
                "exec: \"/sbin/docker-init\": stat /sbin/docker-init: no such file or directory",
                "install tini",
            ),
            (
                "failed to start shim: fork/exec: resource temporarily unavailable",
                "cannot start the container",
            ),
            (
                "open /sys/fs/cgroup/docker/cpu.max: permission denied",
                "cannot start the container",
            ),
            (
                "mkdir /run/containerd/io.containerd.runtime.v2.task/moby/0f: file exists",
                "cannot start the container",
            ),
        ];
        let user_faults = [
            (
                "exec: \"python\": executable file not found in $PATH: unknown",
                "cannot run the command",
            ),
            ("No such image: a:1", "removed from the node"),
            (
                "error running prestart hook #0: exit status 1, stdout: , stderr: nvidia-container-cli: requirement \
                 error: unsatisfied condition: cuda>=12.8, please update your driver to a newer version",
                "an earlier CUDA",
            ),
            (
                "unsupported capabilities found in 'compute,utilty' (allowed 'compute')",
                "set it to compute,utility",
            ),
            (
                "nvidia-container-cli: mount error: file creation failed: /merged/usr/bin/nvidia-smi: file exists",
                "conflict with the node's driver",
            ),
            (
                "error mounting \"/data/tmp\" to rootfs at \"/tmp\": create mountpoint for /tmp mount: not a directory",
                "reserves /platform",
            ),
            (
                "Cannot mkdir: /platform/work is not a directory",
                "reserves /platform",
            ),
            (
                "exec: \"/sbin/docker-init\": permission denied: unknown",
                "executable for all",
            ),
            (
                "exec /sbin/docker-init: argument list too long: unknown",
                "128 KiB",
            ),
            (
                "container init was OOM-killed (memory limit too low?): unknown",
                "--memory",
            ),
            ("no command specified", "specify a command"),
        ];
        let node_faults = node_faults.map(|(message, expected)| (message, expected, true));
        let user_faults = user_faults.map(|(message, expected)| (message, expected, false));
        for (message, expected, node_fault) in node_faults.into_iter().chain(user_faults) {
            let failure = start(message);
            assert!(failure.message.contains(expected), "{message} -> {failure}");
            assert_eq!(failure.node_fault, node_fault, "{message}");
        }
    }
}
