//! Tests environment images on a real daemon, using only local packages. tests/e2e covers real models.

use super::*;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// Prints the Python prefix, the pip variables and whether there is an SBOM.
const INSPECT_SCRIPT: &str = "import os, sys\n\
    print(sys.prefix, os.environ['MINE'], os.getcwd())\n\
    print(sorted(name for name in os.environ if name.startswith('PIP_')))\n\
    bill = open(sys.prefix + '/bill-of-materials.cdx.json').read()\n\
    print('CycloneDX' in bill)\n";

impl Node {
    /// Creates an attempt with the given requirements and an already cached package.
    fn requiring(&self, run: u64, requirements: &str) -> Attempt {
        let mut attempt = self.attempt(run, PYTHON, &["python", "-c", INSPECT_SCRIPT]);
        attempt.assignment.workload.requirements_path = "requirements.txt".to_owned();
        let list = serde_json::json!({"files": [{
            "path": "requirements.txt",
            "sha256": store(self, requirements.as_bytes()),
            "size_bytes": requirements.len(),
        }]});
        attempt.assignment.workload.files_sha256 = store(self, list.to_string().as_bytes());
        attempt
    }

    /// Prepares an attempt and returns its progress messages.
    async fn prepare_logged(&self, attempt: &Arc<Attempt>) -> Result<Vec<String>, LaunchFailure> {
        let (sender, mut progress) = mpsc::unbounded_channel();
        let progressing = Progress::new(attempt.key(), sender);
        let preparing = Arc::clone(&self.runtime).prepare(Arc::clone(attempt), progressing);
        preparing.await?;
        let mut messages = Vec::new();
        while let Some(event) = progress.recv().await {
            if let Observation::Progress { detail } = event.observation {
                messages.push(detail);
            }
        }
        Ok(messages)
    }

    fn image_of(&self, attempt: &Attempt) -> String {
        self.runtime.shared.prepared()[&attempt.key()].image.clone()
    }

    async fn remove_images(&self, images: &[String]) {
        for name in self.containers().await {
            self.runtime.shared.daemon.remove(&name).await.unwrap();
        }
        for image in images {
            self.runtime
                .shared
                .daemon
                .remove_image(image)
                .await
                .unwrap();
        }
    }

    /// Returns requirements with only a unique comment, which force a build but download nothing.
    fn empty_requirements(&self) -> String {
        format!("# {}\n", self.folder.path().display())
    }
}

fn builds(messages: &[String]) -> usize {
    let builds = |line: &&String| line.starts_with("installing requirements");
    messages.iter().filter(builds).count()
}

fn store(node: &Node, content: &[u8]) -> String {
    use sha2::{Digest, Sha256};
    let sha256 = hex::encode(Sha256::digest(content));
    fs::write(node.folder.path().join("blobs").join(&sha256), content).unwrap();
    sha256
}

#[tokio::test(flavor = "multi_thread")]
async fn identical_requirements_share_one_image_build() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let text = node.empty_requirements();
    let [one, other] = [1, 2].map(|run| Arc::new(node.requiring(run, &text)));
    let (messages, other_messages) =
        tokio::join!(node.prepare_logged(&one), node.prepare_logged(&other));
    let messages = [messages.unwrap(), other_messages.unwrap()].concat();
    assert_eq!(builds(&messages), 1, "{messages:?}");
    let image = node.image_of(&one);
    assert_eq!(image, node.image_of(&other));

    node.runtime.start(Arc::clone(&one));
    node.running().await;
    assert_eq!(
        node.ended().await,
        Exit::Exited { code: 0 },
        "{}",
        log_of(&one)
    );
    let log = log_of(&one);
    assert!(
        log.ends_with("/opt/platform/environment yes /platform/work\n[]\nTrue\n"),
        "{log}"
    );

    let client = node.runtime.shared.daemon.client();
    let config = client.inspect_image(&image).await.unwrap().config.unwrap();
    let labels = config.labels.unwrap();
    assert_eq!(labels["org.opencontainers.image.base.name"], PYTHON);
    assert!(image.ends_with(&labels["org.opencontainers.image.version"]));
    assert_eq!(config.user.as_deref(), Some("65534:65534"));
    // Intermediate images contain pip's settings, so none may remain.
    let installers = format!("platform.installer={}", node.runtime.shared.owner.agent);
    let filters = std::collections::HashMap::from([("label", vec![installers])]);
    let options = bollard::query_parameters::ListImagesOptionsBuilder::default()
        .all(true)
        .filters(&filters)
        .build();
    assert!(client.list_images(Some(options)).await.unwrap().is_empty());
    node.remove_images(&[image]).await;
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn package_installed_at_run_time_is_importable_immediately() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let script = include_str!("late.py");
    let attempt = node.attempt(1, PYTHON, &["python", "-c", script]);
    let attempt = node.start(attempt).await;
    node.running().await;
    let ended = node.ended().await;
    assert_eq!(ended, Exit::Exited { code: 0 }, "{}", log_of(&attempt));
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn installer_has_memory_limit_of_run() {
    let Some(node) = Node::open().await else {
        return;
    };
    let mut small = node.requiring(1, &node.empty_requirements());
    small.assignment.memory_mib = 32;
    let failure = node.prepare_logged(&Arc::new(small)).await.unwrap_err();
    assert!(
        !failure.node_fault && failure.message.contains("--memory"),
        "{failure}"
    );
    node.close().await;
}

/// Builds an image from the Python test image with extra Dockerfile instructions.
fn build_image(name: &str, instructions: &str) -> String {
    let image = format!("platform-test/{name}:{}", std::process::id());
    let dockerfile = format!("FROM {PYTHON}\n{instructions}");
    let build = r#"printf %s "$1" | docker build --quiet --network none --tag "$0" -"#;
    let mut command = Command::new("sh");
    command.args(["-c", build, &image, &dockerfile]);
    let built = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    assert!(built.unwrap().success());
    image
}

#[tokio::test(flavor = "multi_thread")]
async fn installer_cannot_gain_privileges() {
    let Some(node) = Node::open().await else {
        return;
    };
    // Make the installer print its privileges from `sitecustomize`, which Python imports at start-up.
    let setup =
        "mkdir /own && echo \"print(open('/proc/self/status').read())\" > /own/sitecustomize.py";
    let image = build_image("telling", &format!("ENV PYTHONPATH=/own\nRUN {setup}\n"));
    let mut attempt = node.requiring(1, &node.empty_requirements());
    attempt.assignment.workload.image.clone_from(&image);
    let attempt = Arc::new(attempt);
    node.prepare_logged(&attempt).await.unwrap();
    let log = log_of(&attempt);
    for right in [
        "Uid:\t65534\t",
        "CapBnd:\t0000000000000000\n",
        "NoNewPrivs:\t1\n",
    ] {
        assert!(log.contains(right), "{right}: {log}");
    }
    node.remove_images(&[node.image_of(&attempt), image]).await;
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_installation_on_image_with_onbuild() {
    let Some(node) = Node::open().await else {
        return;
    };
    let image = build_image("commanding", "ONBUILD RUN id\n");
    let mut attempt = node.requiring(1, &node.empty_requirements());
    attempt.assignment.workload.image.clone_from(&image);
    let failure = node.prepare_logged(&Arc::new(attempt)).await.unwrap_err();
    node.remove_images(&[image]).await;
    assert!(
        !failure.node_fault && failure.message.contains("ONBUILD"),
        "{failure}"
    );
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn install_failure_includes_pip_output_and_is_user_fault() {
    let Some(node) = Node::open().await else {
        return;
    };
    let absent = Arc::new(node.requiring(1, "--no-index\nnothing-of-the-kind==1\n"));
    let failure = node.prepare_logged(&absent).await.unwrap_err();
    let expected = "No matching distribution found for nothing-of-the-kind==1";
    assert!(
        !failure.node_fault && failure.message.contains(expected),
        "{failure}"
    );
    assert!(log_of(&absent).contains(expected));

    let mut bare = node.requiring(2, "numpy\n");
    bare.assignment.workload.image = BUSYBOX.to_owned();
    let failure = node.prepare_logged(&Arc::new(bare)).await.unwrap_err();
    assert!(
        !failure.node_fault && failure.message.contains("--no-requirements"),
        "{failure}"
    );
    node.close().await;
}

/// Starts `tests/images/registry`, which exits when its standard input closes.
fn registry(login: Option<&str>) -> (Child, String) {
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/images/registry");
    let mut registry = Command::new(program)
        .args(login)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut address = String::new();
    let mut output = BufReader::new(registry.stdout.take().unwrap());
    output.read_line(&mut address).unwrap();
    (registry, address.trim().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_image_built_by_another_node_or_builds_it_if_registry_is_down() {
    let (mut serving, address) = registry(None);
    let shared = images(Some(format!("{address}/team")));
    let Some(one) = Node::open_with(shared.clone()).await else {
        return;
    };
    let other = Node::open_with(shared).await.unwrap();
    let text = one.empty_requirements();
    let built = Arc::new(one.requiring(1, &text));
    assert_eq!(builds(&one.prepare_logged(&built).await.unwrap()), 1);
    let image = one.image_of(&built);
    assert!(
        image.starts_with(&format!("{address}/team/environments:")),
        "{image}"
    );
    // Both nodes share one daemon, so remove the image to force a pull.
    one.remove_images(std::slice::from_ref(&image)).await;

    let pulled = Arc::new(other.requiring(1, &text));
    let messages = other.prepare_logged(&pulled).await.unwrap();
    assert_eq!(builds(&messages), 0, "{messages:?}");
    assert_eq!(other.image_of(&pulled), image);
    other.remove_images(&[image]).await;

    drop(serving.stdin.take());
    serving.wait().unwrap();
    let offline = Arc::new(other.requiring(2, &text));
    assert_eq!(builds(&other.prepare_logged(&offline).await.unwrap()), 1);
    other.remove_images(&[other.image_of(&offline)]).await;
    other.close().await;
    one.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn private_pull_needs_credentials_and_retries_busy_registry() {
    let (_serving, address) = registry(Some("ana:secret"));
    let logins = tempfile::tempdir().unwrap();
    let file = logins.path().join("config.json");
    let login = serde_json::json!({"username": "ana", "password": "secret"});
    fs::write(
        &file,
        serde_json::json!({"auths": {&address: login}}).to_string(),
    )
    .unwrap();
    let settings = ImageSettings {
        credentials_file: Some(file),
        ..images(None)
    };
    let Some(node) = Node::open_with(settings).await else {
        return;
    };
    let anonymous = Node::open().await.unwrap();
    let repository = format!("{address}/team/busy");
    let image = format!("{repository}:1");
    let daemon = &node.runtime.shared.daemon;
    let name = bollard::query_parameters::TagImageOptionsBuilder::default()
        .repo(&repository)
        .tag("1")
        .build();
    let tagged = daemon.client().tag_image(BUSYBOX, Some(name)).await;
    tagged.unwrap();
    daemon.push(&repository, "1").await.unwrap();
    daemon.remove_image(&image).await.unwrap();

    let attempt = |node: &Node| Arc::new(node.attempt(1, &image, &["true"]));
    let failure = anonymous
        .prepare_logged(&attempt(&anonymous))
        .await
        .unwrap_err();
    assert!(failure.message.contains("denied access"), "{failure}");
    let messages = node.prepare_logged(&attempt(&node)).await.unwrap();
    let again = messages
        .iter()
        .filter(|message| message.contains("retrying the pull"));
    assert_eq!(again.count(), 1, "{messages:?}");
    node.remove_images(&[image]).await;
    anonymous.close().await;
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn latest_tag_is_refreshed_unless_registry_is_down() {
    let Some(node) = Node::open().await else {
        return;
    };
    let (mut serving, address) = registry(None);
    let repository = format!("{address}/team/train");
    let daemon = &node.runtime.shared.daemon;
    let tag_latest = async |image: &str| {
        let name = bollard::query_parameters::TagImageOptionsBuilder::default();
        let name = name.repo(&repository).tag("latest").build();
        daemon.client().tag_image(image, Some(name)).await.unwrap();
    };
    let id = async |name: &str| daemon.image(name).await.unwrap().unwrap().id;
    let (old, new) = (id(BUSYBOX).await, id(PYTHON).await);
    // The registry gets a newer image while this node keeps the old one.
    for image in [BUSYBOX, PYTHON] {
        tag_latest(image).await;
        daemon.push(&repository, "latest").await.unwrap();
    }
    tag_latest(BUSYBOX).await;
    assert_eq!(id(&repository).await, old);
    let attempt = |run| Arc::new(node.attempt(run, &repository, &["true"]));
    node.prepare_logged(&attempt(1)).await.unwrap();
    assert_eq!(id(&repository).await, new);

    tag_latest(BUSYBOX).await;
    drop(serving.stdin.take());
    serving.wait().unwrap();
    node.prepare_logged(&attempt(2)).await.unwrap();
    assert_eq!(id(&repository).await, old);
    node.remove_images(&[format!("{repository}:latest")]).await;
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recorded_package_versions_are_reinstalled_from_constraints() {
    let Some(node) = Node::open().await else {
        return;
    };
    let folder = node.folder.path();
    platform_e2e::two_indexes(folder);
    let text = format!(
        "{}--no-index\n--find-links wheels\nacme-core\n",
        node.empty_requirements()
    );
    let mut files = vec![("requirements.txt".to_owned(), text.into_bytes())];
    for (index, version) in [("inside", 1), ("outside", 99)] {
        let name = format!("acme_core-{version}-py3-none-any.whl");
        let wheel = fs::read(folder.join(index).join("acme-core").join(&name)).unwrap();
        files.push((format!("wheels/{name}"), wheel));
    }
    let files = files.iter().map(|(path, content)| {
        serde_json::json!({"path": path, "sha256": store(&node, content), "size_bytes": content.len()})
    });
    let list = serde_json::json!({"files": files.collect::<Vec<_>>()}).to_string();
    let mut images = Vec::new();
    for (run, pin, expected_builds) in [
        (1, "acme-core==99", 1),
        (2, "acme-core==99", 0),
        (3, "acme-core==1", 1),
    ] {
        let mut attempt = node.requiring(run, "");
        let workload = &mut attempt.assignment.workload;
        workload.files_sha256 = store(&node, list.as_bytes());
        workload
            .launch
            .constraints
            .extend((run > 1).then(|| pin.to_owned()));
        let attempt = Arc::new(attempt);
        assert_eq!(
            builds(&node.prepare_logged(&attempt).await.unwrap()),
            expected_builds
        );
        let recorded = Command::new("grep")
            .args(["-rqF", pin])
            .arg(attempt.spool())
            .status();
        assert!(recorded.unwrap().success(), "run {run}");
        images.push(node.image_of(&attempt));
    }
    images.dedup();
    node.remove_images(&images).await;
    node.close().await;
}
