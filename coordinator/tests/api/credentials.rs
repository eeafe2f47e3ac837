//! Users authenticate with tokens, agents and coordinators with certificates. Each can access only its own APIs.

use coordinator::{Certificate, Coordinator, CoordinatorConfig, DEFAULT_LEASE};
use coordinator_services::credentials::member::Member;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use platform_proto::agent::GetBlobRequest;
use platform_proto::agent::agent_service_client::AgentServiceClient;
use platform_proto::peer::BlobName;
use platform_proto::peer::peer_service_client::PeerServiceClient;
use platform_transport::{
    CertificateAuthority, Connector, Identity, Party, Subject, anonymous_client_config,
    client_config, connector, join,
};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

const MISSING_BLOB: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// The first coordinator of a cluster, in this process.
struct Founder {
    coordinator: Coordinator,
    ca: String,
    folder: tempfile::TempDir,
}

/// A client and its credentials.
struct Caller {
    name: &'static str,
    connector: Connector,
    token: Option<String>,
}

async fn bootstrap() -> Founder {
    bootstrap_with(None).await
}

async fn bootstrap_with(certificate: Option<Certificate>) -> Founder {
    let folder = tempfile::tempdir().unwrap();
    let data_folder = folder.path().join("coordinator");
    // Pick a free port first, because the address is stored in the cluster state before the coordinator listens.
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = free.local_addr().unwrap();
    drop(free);
    let member = Member::bootstrap(&data_folder, &listen.to_string()).unwrap();
    let config = CoordinatorConfig {
        files: coordinator::FilesConfig::default(),
        data_folder,
        database: None,
        listen,
        certificate,
        lease: DEFAULT_LEASE,
        local_user: "ana".to_owned(),
        metrics: None,
    };
    let coordinator = coordinator::start(config, CancellationToken::new())
        .await
        .unwrap();
    Founder {
        coordinator,
        ca: member.ca().certificate_pem().to_owned(),
        folder,
    }
}

impl Founder {
    fn anonymous_connector(&self) -> Connector {
        connector(anonymous_client_config(Some(&self.ca)).unwrap())
    }

    async fn http(
        &self,
        caller: &Caller,
        method: Method,
        path: &str,
        body: &Value,
    ) -> (StatusCode, Value) {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("https://{}{path}", self.coordinator.address))
            .header("content-type", "application/json");
        if let Some(token) = &caller.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let body = Full::new(bytes::Bytes::from(serde_json::to_vec(body).unwrap()));
        let client = Client::builder(TokioExecutor::new()).build(caller.connector.clone());
        let response = client.request(request.body(body).unwrap()).await.unwrap();
        let status = response.status();
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        (
            status,
            serde_json::from_slice(&bytes).unwrap_or(Value::Null),
        )
    }

    fn channel(&self, caller: &Caller) -> Channel {
        Endpoint::from_shared(format!("https://{}", self.coordinator.address))
            .unwrap()
            .connect_with_connector_lazy(caller.connector.clone())
    }

    /// Requests a missing blob from the agent service. Authorized callers get `NotFound`.
    async fn as_agent(&self, caller: &Caller) -> Code {
        let sha256 = MISSING_BLOB.to_owned();
        let mut client = AgentServiceClient::new(self.channel(caller));
        let result = client.get_blob(GetBlobRequest { sha256, offset: 0 }).await;
        result.err().map_or(Code::Ok, |status| status.code())
    }

    async fn as_coordinator(&self, caller: &Caller) -> Code {
        let sha256 = MISSING_BLOB.to_owned();
        let mut client = PeerServiceClient::new(self.channel(caller));
        let result = client.get_blob(BlobName { sha256 }).await;
        result.err().map_or(Code::Ok, |status| status.code())
    }

    fn administrator(&self) -> Caller {
        Caller {
            name: "administrator",
            connector: self.anonymous_connector(),
            token: self.coordinator.admin_token.clone(),
        }
    }

    /// Joins an agent with a join token and returns its credentials.
    async fn agent(&self, node: &str) -> Caller {
        let body = json!({"role": "agent", "node": node});
        let (status, created) = self
            .http(
                &self.administrator(),
                Method::POST,
                "/v1/cluster/tokens",
                &body,
            )
            .await;
        assert_eq!(status, 200, "{created}");
        let token = created["token"].as_str().unwrap().parse().unwrap();
        let address = self.coordinator.address.to_string();
        let (key, response) = join(&address, &token, None, None, 1).await.unwrap();
        let again = join(&address, &token, None, None, 1).await;
        assert!(
            again.is_err(),
            "a join token should be valid for only one key"
        );
        let identity = Identity::new(&response.authority, &response.certificate, &key).unwrap();
        Caller {
            name: "agent",
            connector: connector(client_config(&identity).unwrap()),
            token: None,
        }
    }
}

fn caller_with_certificate(
    ca: &CertificateAuthority,
    name: &'static str,
    party: Party,
    credential: &str,
) -> Caller {
    let request = platform_transport::SigningRequest::new().unwrap();
    let subject = Subject {
        party,
        credential: credential.to_owned(),
    };
    let certificate = ca
        .issue(&request.request_pem, &subject, &[], SystemTime::now())
        .unwrap();
    let identity = Identity::new(ca.certificate_pem(), &certificate, &request.key_pem);
    Caller {
        name,
        connector: connector(client_config(&identity.unwrap()).unwrap()),
        token: None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_credential_grants_only_its_own_apis() {
    let founder = bootstrap().await;
    let member = Member::load(&founder.folder.path().join("coordinator"))
        .unwrap()
        .unwrap();
    let anonymous = Caller {
        name: "anonymous",
        connector: founder.anonymous_connector(),
        token: None,
    };
    let coordinator = Caller {
        name: "coordinator",
        connector: member.connector().unwrap(),
        token: None,
    };
    // Signed by the cluster CA, but for an unknown or revoked credential.
    let unknown_agent = caller_with_certificate(
        &member.ca(),
        "stranger",
        Party::Agent("node-8".to_owned()),
        "x",
    );
    let former = caller_with_certificate(
        &member.ca(),
        "former coordinator",
        Party::Coordinator(9),
        "x",
    );
    let announcement = json!({"address": member.info.address, "feature_level": 1});
    let renewal = json!({"certificate_request": "not one"});
    // Columns: caller, list runs, agent blob, peer blob, renew certificate, announce.
    let table = [
        (
            founder.administrator(),
            200,
            Code::Unauthenticated,
            Code::Unauthenticated,
            401,
            401,
        ),
        (
            anonymous,
            401,
            Code::Unauthenticated,
            Code::Unauthenticated,
            401,
            401,
        ),
        (
            founder.agent("node-7").await,
            401,
            Code::NotFound,
            Code::Unauthenticated,
            400,
            403,
        ),
        (
            coordinator,
            401,
            Code::PermissionDenied,
            Code::NotFound,
            400,
            200,
        ),
        (
            unknown_agent,
            401,
            Code::Unauthenticated,
            Code::Unauthenticated,
            401,
            401,
        ),
        (
            former,
            401,
            Code::Unauthenticated,
            Code::PermissionDenied,
            401,
            401,
        ),
    ];
    for (caller, runs, agent, peer, certificate, announced) in table {
        let name = caller.name;
        let (status, _) = founder
            .http(&caller, Method::GET, "/v1/runs", &Value::Null)
            .await;
        assert_eq!(status, runs, "{name} lists runs");
        assert_eq!(founder.as_agent(&caller).await, agent, "{name} as an agent");
        assert_eq!(
            founder.as_coordinator(&caller).await,
            peer,
            "{name} as a coordinator"
        );
        let (status, _) = founder
            .http(&caller, Method::POST, "/v1/certificates", &renewal)
            .await;
        assert_eq!(status, certificate, "{name} renews a certificate");
        let (status, _) = founder
            .http(&caller, Method::PUT, "/v1/cluster/self", &announcement)
            .await;
        assert_eq!(status, announced, "{name} announces itself");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_custom_certificate_to_browsers_and_cluster_certificate_to_nodes() {
    let company = CertificateAuthority::new(SystemTime::now()).unwrap();
    let request = platform_transport::SigningRequest::new().unwrap();
    let subject = Subject {
        credential: "web".to_owned(),
        party: Party::Coordinator(1),
    };
    let hosts = ["platform.example".to_owned()];
    let chain = company.issue(&request.request_pem, &subject, &hosts, SystemTime::now());
    let founder = bootstrap_with(Some(Certificate {
        chain: chain.unwrap(),
        key: request.key_pem,
    }))
    .await;
    let trust = anonymous_client_config(Some(company.certificate_pem())).unwrap();
    let socket = TcpStream::connect(founder.coordinator.address).await;
    let browser = TlsConnector::from(Arc::new(trust))
        .connect("platform.example".try_into().unwrap(), socket.unwrap())
        .await;
    assert!(browser.is_ok(), "{browser:?}");
    let machine = founder.administrator();
    let (status, nodes) = founder
        .http(&machine, Method::GET, "/v1/nodes", &Value::Null)
        .await;
    assert_eq!(status, 200, "{nodes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_revoked_agent_despite_valid_certificate() {
    let founder = bootstrap().await;
    let agent = founder.agent("node-7").await;
    assert_eq!(founder.as_agent(&agent).await, Code::NotFound);
    let path = "/v1/cluster/agents/node-7";
    let (status, _) = founder
        .http(&founder.administrator(), Method::DELETE, path, &Value::Null)
        .await;
    assert_eq!(status, 200);
    assert_eq!(founder.as_agent(&agent).await, Code::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_skips_unresponsive_coordinator() {
    let founder = bootstrap().await;
    // This listener accepts connections but never responds.
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = [
        unresponsive.local_addr().unwrap(),
        founder.coordinator.address,
    ]
    .map(|address| format!("https://{address}").parse().unwrap());
    // With this connect timeout, a client that waited for the unresponsive coordinator would never try the next.
    let connector = founder
        .anonymous_connector()
        .with_timeout(Duration::from_secs(3_600));
    let caller = Caller {
        connector: connector.with_addresses(addresses.to_vec()),
        ..founder.administrator()
    };
    let result = founder.http(&caller, Method::GET, "/v1/whoami", &Value::Null);
    let (status, _) = tokio::time::timeout(Duration::from_secs(60), result)
        .await
        .expect("the second coordinator should respond");
    assert_eq!(status, 200);
}
