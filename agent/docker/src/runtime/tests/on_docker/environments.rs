//! Environment images with a real engine. What is installed comes from the package itself, so that no test waits for
//! an index: tests/e2e serves real models.

use super::*;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// Says where it runs, and of what it knows the version.
const LOOK: &str = "import os, sys\n\
    print(sys.prefix, os.environ['MINE'], os.getcwd())\n\
    print(sorted(name for name in os.environ if name.startswith('PIP_')))\n\
    bill = open(sys.prefix + '/bill-of-materials.cdx.json').read()\n\
    print('CycloneDX' in bill)\n";

impl Node {
    /// An attempt that has its package already, with requirements of its own.
    fn requiring(&self, run: u64, requirements: &str) -> Attempt {
        let mut attempt = self.attempt(run, PYTHON, &["python", "-c", LOOK]);
        attempt.assignment.workload.requirements_path = "requirements.txt".to_owned();
        let list = serde_json::json!({"files": [{
            "path": "requirements.txt",
            "sha256": store(self, requirements.as_bytes()),
            "size_bytes": requirements.len(),
        }]});
        attempt.assignment.workload.files_sha256 = store(self, list.to_string().as_bytes());
        attempt
    }

    /// Prepares it, and says what was told on the way.
    async fn told(&self, attempt: &Arc<Attempt>) -> Result<Vec<String>, LaunchFailure> {
        let (sender, mut progress) = mpsc::unbounded_channel();
        let progressing = Progress::new(attempt.key(), sender);
        let preparing = Arc::clone(&self.runtime).prepare(Arc::clone(attempt), progressing);
        preparing.await?;
        let mut told = Vec::new();
        while let Some(event) = progress.recv().await {
            if let Observation::Progress { detail } = event.observation {
                told.push(detail);
            }
        }
        Ok(told)
    }

    fn image_of(&self, attempt: &Attempt) -> String {
        self.runtime.shared.prepared()[&attempt.key()].image.clone()
    }

    /// With the containers that were made of them.
    async fn remove_images(&self, images: &[String]) {
        for name in self.containers().await {
            self.runtime.shared.engine.remove(&name).await.unwrap();
        }
        for image in images {
            self.runtime
                .shared
                .engine
                .remove_image(image)
                .await
                .unwrap();
        }
    }

    /// Comments alone, which no other test has: an image is built for them, and nothing is fetched.
    fn nothing(&self) -> String {
        format!("# {}\n", self.folder.path().display())
    }
}

fn builds(told: &[String]) -> usize {
    let builds = |line: &&String| line.starts_with("installing requirements");
    told.iter().filter(builds).count()
}

/// Into the node's cache, as if it had been fetched.
fn store(node: &Node, content: &[u8]) -> String {
    use sha2::{Digest, Sha256};
    let sha256 = hex::encode(Sha256::digest(content));
    fs::write(node.folder.path().join("blobs").join(&sha256), content).unwrap();
    sha256
}

#[tokio::test(flavor = "multi_thread")]
async fn two_runs_that_require_the_same_share_one_image_that_is_built_once() {
    let Some(mut node) = Node::open().await else {
        return;
    };
    let text = node.nothing();
    let [one, other] = [1, 2].map(|run| Arc::new(node.requiring(run, &text)));
    let (told, told_too) = tokio::join!(node.told(&one), node.told(&other));
    let told = [told.unwrap(), told_too.unwrap()].concat();
    assert_eq!(builds(&told), 1, "{told:?}");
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

    let client = node.runtime.shared.engine.client();
    let about = client.inspect_image(&image).await.unwrap().config.unwrap();
    let labels = about.labels.unwrap();
    assert_eq!(labels["org.opencontainers.image.base.name"], PYTHON);
    assert!(image.ends_with(&labels["org.opencontainers.image.version"]));
    assert_eq!(about.user.as_deref(), Some("65534:65534"));
    // The images in which pip ran know what it was told.
    let installers = format!("platform.installer={}", node.runtime.shared.place.agent);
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
async fn what_a_run_installs_itself_it_can_use_at_once() {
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
async fn what_is_installed_has_no_more_memory_than_its_run() {
    let Some(node) = Node::open().await else {
        return;
    };
    let mut small = node.requiring(1, &node.nothing());
    small.assignment.memory_mib = 32;
    let failure = node.told(&Arc::new(small)).await.unwrap_err();
    assert!(
        !failure.node_fault && failure.message.contains("--memory"),
        "{failure}"
    );
    node.close().await;
}

/// An image made of that with Python by these instructions.
fn made(name: &str, instructions: &str) -> String {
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
async fn whatever_an_image_has_run_while_packages_are_installed_can_make_nobody_root() {
    let Some(node) = Node::open().await else {
        return;
    };
    // Python itself runs this before all else.
    let tell =
        "mkdir /own && echo \"print(open('/proc/self/status').read())\" > /own/sitecustomize.py";
    let image = made("telling", &format!("ENV PYTHONPATH=/own\nRUN {tell}\n"));
    let mut attempt = node.requiring(1, &node.nothing());
    attempt.assignment.workload.image.clone_from(&image);
    let attempt = Arc::new(attempt);
    node.told(&attempt).await.unwrap();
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
async fn on_an_image_that_has_commands_for_every_build_nothing_is_installed() {
    let Some(node) = Node::open().await else {
        return;
    };
    let image = made("commanding", "ONBUILD RUN id\n");
    let mut attempt = node.requiring(1, &node.nothing());
    attempt.assignment.workload.image.clone_from(&image);
    let failure = node.told(&Arc::new(attempt)).await.unwrap_err();
    node.remove_images(&[image]).await;
    assert!(
        !failure.node_fault && failure.message.contains("ONBUILD"),
        "{failure}"
    );
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_installed_is_told_in_the_installers_words_and_blames_the_spec() {
    let Some(node) = Node::open().await else {
        return;
    };
    let absent = Arc::new(node.requiring(1, "--no-index\nnothing-of-the-kind==1\n"));
    let failure = node.told(&absent).await.unwrap_err();
    let says = "No matching distribution found for nothing-of-the-kind==1";
    assert!(
        !failure.node_fault && failure.message.contains(says),
        "{failure}"
    );
    assert!(log_of(&absent).contains(says));

    let mut bare = node.requiring(2, "numpy\n");
    bare.assignment.workload.image = BUSYBOX.to_owned();
    let failure = node.told(&Arc::new(bare)).await.unwrap_err();
    assert!(
        !failure.node_fault && failure.message.contains("--no-requirements"),
        "{failure}"
    );
    node.close().await;
}

/// `tests/images/registry`, which ends with the pipe to it.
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
async fn what_one_node_has_built_another_pulls_and_without_a_registry_builds() {
    let (mut serving, address) = registry(None);
    let shared = images(Some(format!("{address}/team")));
    let Some(one) = Node::open_with(shared.clone()).await else {
        return;
    };
    let other = Node::open_with(shared).await.unwrap();
    let text = one.nothing();
    let built = Arc::new(one.requiring(1, &text));
    assert_eq!(builds(&one.told(&built).await.unwrap()), 1);
    let image = one.image_of(&built);
    assert!(
        image.starts_with(&format!("{address}/team/environments:")),
        "{image}"
    );
    // Both nodes have the same engine here: now the other has nothing but the registry.
    one.remove_images(std::slice::from_ref(&image)).await;

    let pulled = Arc::new(other.requiring(1, &text));
    let told = other.told(&pulled).await.unwrap();
    assert_eq!(builds(&told), 0, "{told:?}");
    assert_eq!(other.image_of(&pulled), image);
    other.remove_images(&[image]).await;

    drop(serving.stdin.take());
    serving.wait().unwrap();
    let alone = Arc::new(other.requiring(2, &text));
    assert_eq!(builds(&other.told(&alone).await.unwrap()), 1);
    other.remove_images(&[other.image_of(&alone)]).await;
    other.close().await;
    one.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_image_is_pulled_by_who_logged_in_also_from_a_registry_that_is_busy_at_first() {
    let (_serving, address) = registry(Some("ana:secret"));
    let logins = tempfile::tempdir().unwrap();
    let file = logins.path().join("config.json");
    let login = serde_json::json!({"username": "ana", "password": "secret"});
    fs::write(
        &file,
        serde_json::json!({"auths": {&address: login}}).to_string(),
    )
    .unwrap();
    let known = ImageSettings {
        logins: Some(file),
        ..images(None)
    };
    let Some(node) = Node::open_with(known).await else {
        return;
    };
    let stranger = Node::open().await.unwrap();
    let repository = format!("{address}/team/busy");
    let image = format!("{repository}:1");
    let engine = &node.runtime.shared.engine;
    let name = bollard::query_parameters::TagImageOptionsBuilder::default()
        .repo(&repository)
        .tag("1")
        .build();
    let tagged = engine.client().tag_image(BUSYBOX, Some(name)).await;
    tagged.unwrap();
    engine.push(&repository, "1").await.unwrap();
    engine.remove_image(&image).await.unwrap();

    let attempt = |node: &Node| Arc::new(node.attempt(1, &image, &["true"]));
    let refused = stranger.told(&attempt(&stranger)).await.unwrap_err();
    assert!(refused.message.contains("refuses access"), "{refused}");
    let told = node.told(&attempt(&node)).await.unwrap();
    let again = told.iter().filter(|said| said.contains("is asked again"));
    assert_eq!(again.count(), 1, "{told:?}");
    node.remove_images(&[image]).await;
    stranger.close().await;
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_moves_means_what_its_registry_has_now_and_while_it_is_away_what_is_here() {
    let Some(node) = Node::open().await else {
        return;
    };
    let (mut serving, address) = registry(None);
    let repository = format!("{address}/team/train");
    let engine = &node.runtime.shared.engine;
    let name_it = async |image: &str| {
        let name = bollard::query_parameters::TagImageOptionsBuilder::default();
        let name = name.repo(&repository).tag("latest").build();
        engine.client().tag_image(image, Some(name)).await.unwrap();
    };
    let id = async |name: &str| engine.image(name).await.unwrap().unwrap().id;
    let (old, new) = (id(BUSYBOX).await, id(PYTHON).await);
    // Somebody pushes another one, and this node still has the first.
    for image in [BUSYBOX, PYTHON] {
        name_it(image).await;
        engine.push(&repository, "latest").await.unwrap();
    }
    name_it(BUSYBOX).await;
    assert_eq!(id(&repository).await, old);
    let attempt = |run| Arc::new(node.attempt(run, &repository, &["true"]));
    node.told(&attempt(1)).await.unwrap();
    assert_eq!(id(&repository).await, new);

    name_it(BUSYBOX).await;
    drop(serving.stdin.take());
    serving.wait().unwrap();
    node.told(&attempt(2)).await.unwrap();
    assert_eq!(id(&repository).await, old);
    node.remove_images(&[format!("{repository}:latest")]).await;
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_are_recorded_and_constraints_select_them_again() {
    let Some(node) = Node::open().await else {
        return;
    };
    let folder = node.folder.path();
    platform_e2e::two_indexes(folder);
    let text = format!(
        "{}--no-index\n--find-links wheels\nacme-core\n",
        node.nothing()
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
        assert_eq!(builds(&node.told(&attempt).await.unwrap()), expected_builds);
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
