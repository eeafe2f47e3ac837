//! A fake daemon for other Docker versions, based on <https://docs.docker.com/reference/api/engine/>.

use crate::daemon::client::Daemon;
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

pub(crate) struct FakeDaemon {
    folder: TempDir,
    /// Requested paths, without the API version prefix.
    requests: Arc<Mutex<Vec<String>>>,
    _serving: AbortOnDropHandle<()>,
}

impl FakeDaemon {
    /// Starts a fake with the given API version and responses by path. Other paths return 404.
    pub(crate) fn start(version: &str, responses: &[(&str, Value)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(folder.path().join("docker.sock")).unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let mut routes = vec![(
            "/version".to_owned(),
            json!({"ApiVersion": version, "MinAPIVersion": "1.44"}),
        )];
        let responses = responses.iter();
        routes.extend(responses.map(|(path, body)| ((*path).to_owned(), body.clone())));
        let serving = tokio::spawn(serve(listener, Arc::new(routes), Arc::clone(&requests)));
        Self {
            folder,
            requests,
            _serving: AbortOnDropHandle::new(serving),
        }
    }

    pub(crate) async fn connect(&self, logins: Option<PathBuf>) -> Daemon {
        let address = format!("unix://{}/docker.sock", self.folder.path().display());
        Daemon::connect_to(&address, logins).await.unwrap()
    }

    pub(crate) fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

async fn serve(
    listener: UnixListener,
    routes: Arc<Vec<(String, Value)>>,
    requests: Arc<Mutex<Vec<String>>>,
) {
    while let Ok((stream, _)) = listener.accept().await {
        let (routes, requests) = (Arc::clone(&routes), Arc::clone(&requests));
        let service = service_fn(move |request: Request<Incoming>| {
            let path = request.uri().path();
            let bare = path
                .strip_prefix("/v1.")
                .and_then(|rest| rest.find('/').map(|at| &rest[at..]));
            let path = bare.unwrap_or(path).to_owned();
            let found = routes.iter().find(|(routes, _)| *routes == path);
            let (status, service) = match found {
                Some((_, service)) => (200, service.clone()),
                None => (404, json!({"message": format!("no {path}")})),
            };
            requests.lock().unwrap().push(path);
            let response = Response::builder()
                .status(status)
                .header("content-type", "application/json")
                .body(Full::new(Bytes::from(service.to_string())));
            async move { Ok::<_, Infallible>(response.unwrap()) }
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

/// Returns the `GET /info` response of a new installation of Docker 29.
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
async fn locally_built_image_skips_registry_lookup() {
    const NAME: &str = "team/train:latest";
    let digest = |digit: &str| format!("sha256:{}", digit.repeat(64));
    let image = |pull: Option<Value>| {
        // With containerd, a local build has a repository digest equal to its id.
        json!({
            "Id": digest("a"),
            "RepoTags": [NAME],
            "RepoDigests": [format!("team/train@{}", digest("a"))],
            "Identity": pull,
        })
    };
    let remote_image = json!({"Descriptor": {"digest": digest("b")}, "Platforms": []});
    let lookup_path = "/distribution/team/train:latest/json";
    let pulled = json!({"Pull": [{"Repository": "docker.io/team/train"}]});
    let built = json!({"Build": [{"Ref": "x", "CreatedAt": "2026-01-01T00:00:00Z"}]});
    for (version, identity, is_pulled, is_outdated) in [
        ("1.53", Some(built), false, false),
        ("1.53", Some(pulled), false, true),
        // Docker before 29.2 does not report an image's origin, so the agent's own pull record decides.
        ("1.52", None, false, false),
        ("1.52", None, true, true),
    ] {
        let responses = [
            ("/info", with_containerd()),
            ("/images/team/train:latest/json", image(identity.clone())),
            (lookup_path, remote_image.clone()),
        ];
        let fake = FakeDaemon::start(version, &responses);
        let daemon = fake.connect(None).await;
        let local = daemon.image(NAME).await.unwrap().unwrap();
        let found = daemon.is_outdated(NAME, &local, is_pulled).await;
        let was_queried = fake.requests().iter().any(|path| path == lookup_path);
        assert_eq!(
            (found, was_queried),
            (is_outdated, is_outdated),
            "{version} {identity:?}"
        );
    }
}
