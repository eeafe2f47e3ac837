//! An engine that answers as Docker's API reference says (<https://docs.docker.com/reference/api/engine/>), for what the
//! engine at hand may not do.

use crate::daemon::client::Engine;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio_util::task::AbortOnDropHandle;

pub(crate) struct StandIn {
    folder: TempDir,
    /// Paths that were asked for, without the version of the API in front.
    asked: Arc<Mutex<Vec<String>>>,
    _serving: AbortOnDropHandle<()>,
}

impl StandIn {
    /// One of this version of the API, with answers by path. What has none is not there.
    pub(crate) fn start(version: &str, answers: &[(&str, Value)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(folder.path().join("docker.sock")).unwrap();
        let asked = Arc::new(Mutex::new(Vec::new()));
        let mut known = vec![(
            "/version".to_owned(),
            json!({"ApiVersion": version, "MinAPIVersion": "1.44"}),
        )];
        let answers = answers.iter();
        known.extend(answers.map(|(path, answer)| ((*path).to_owned(), answer.clone())));
        let serving = tokio::spawn(serve(listener, Arc::new(known), Arc::clone(&asked)));
        Self {
            folder,
            asked,
            _serving: AbortOnDropHandle::new(serving),
        }
    }

    pub(crate) async fn connect(&self, logins: Option<PathBuf>) -> Engine {
        let address = format!("unix://{}/docker.sock", self.folder.path().display());
        Engine::connect_to(&address, logins).await.unwrap()
    }

    pub(crate) fn asked(&self) -> Vec<String> {
        self.asked.lock().unwrap().clone()
    }
}

async fn serve(
    listener: UnixListener,
    known: Arc<Vec<(String, Value)>>,
    asked: Arc<Mutex<Vec<String>>>,
) {
    while let Ok((stream, _)) = listener.accept().await {
        let (known, asked) = (Arc::clone(&known), Arc::clone(&asked));
        let answer = service_fn(move |request: Request<Incoming>| {
            let path = request.uri().path();
            let bare = path
                .strip_prefix("/v1.")
                .and_then(|rest| rest.find('/').map(|at| &rest[at..]));
            let path = bare.unwrap_or(path).to_owned();
            let found = known.iter().find(|(known, _)| *known == path);
            let (status, answer) = match found {
                Some((_, answer)) => (200, answer.clone()),
                None => (404, json!({"message": format!("no {path}")})),
            };
            asked.lock().unwrap().push(path);
            let response = Response::builder()
                .status(status)
                .header("content-type", "application/json")
                .body(Full::new(Bytes::from(answer.to_string())));
            async move { Ok::<_, Infallible>(response.unwrap()) }
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), answer));
    }
}

/// What `GET /info` says of an engine of 29 and later that was newly installed.
pub(crate) fn with_containerd() -> Value {
    json!({
        "ServerVersion": "29.2.0",
        "DockerRootDir": "/var/lib/docker",
        "Driver": "overlayfs",
        "DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]],
        "Containerd": {"Address": "/run/containerd/containerd.sock"},
    })
}

#[tokio::test]
async fn an_image_that_was_built_here_is_asked_of_no_registry() {
    const NAME: &str = "team/train:latest";
    let digest = |digit: &str| format!("sha256:{}", digit.repeat(64));
    let image = |pull: Option<Value>| {
        // A build has a digest in its own name, and names itself by that.
        json!({
            "Id": digest("a"),
            "RepoTags": [NAME],
            "RepoDigests": [format!("team/train@{}", digest("a"))],
            "Identity": pull,
        })
    };
    let strangers = json!({"Descriptor": {"digest": digest("b")}, "Platforms": []});
    let asks = "/distribution/team/train:latest/json";
    let pulled = json!({"Pull": [{"Repository": "docker.io/team/train"}]});
    let built = json!({"Build": [{"Ref": "x", "CreatedAt": "2026-01-01T00:00:00Z"}]});
    for (version, identity, is_pulled, has_moved) in [
        ("1.53", Some(built), false, false),
        ("1.53", Some(pulled), false, true),
        // Engines before 29.2 do not say where an image came from, and this agent knows what it has pulled.
        ("1.52", None, false, false),
        ("1.52", None, true, true),
    ] {
        let answers = [
            ("/info", with_containerd()),
            ("/images/team/train:latest/json", image(identity.clone())),
            (asks, strangers.clone()),
        ];
        let stand_in = StandIn::start(version, &answers);
        let engine = stand_in.connect(None).await;
        let known = engine.image(NAME).await.unwrap().unwrap();
        let found = engine.has_moved(NAME, &known, is_pulled).await;
        let is_asked = stand_in.asked().iter().any(|path| path == asks);
        assert_eq!(
            (found, is_asked),
            (has_moved, has_moved),
            "{version} {identity:?}"
        );
    }
}
