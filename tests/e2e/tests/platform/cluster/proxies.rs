//! The command line and the SDK behind a forward proxy and a reverse proxy. Only the proxy knows the host names.

use super::recovery::User;
use platform_e2e::Cluster;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

#[test]
fn clients_use_proxies_and_company_certificates_but_keep_a_pinned_ca() {
    let cluster = Cluster::start(1);
    let mut proxies = Command::new("python3")
        .args([
            "-c",
            include_str!("proxies.py"),
            cluster.url(1).rsplit(':').next().unwrap(),
        ])
        .arg(cluster.data(1).join("member/authority.pem"))
        .current_dir(cluster.folder())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let port = BufReader::new(proxies.stdout.take().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap();
    let mut ana = User::new();
    ana.environment = vec![
        ("https_proxy", format!("http://ana:p%40ss@127.0.0.1:{port}")),
        ("no_proxy", String::new()),
        ("PLATFORM_TOKEN", cluster.token().to_owned()),
        ("PLATFORM_URL", "https://ml.invalid".to_owned()),
    ];
    ana.expect_error("SSL_CERT_FILE");
    let company = cluster.folder().join("company.pem");
    ana.environment
        .push(("SSL_CERT_FILE", company.display().to_string()));
    ana.cli("login").expect(0);
    ana.expect_access();
    assert!(!ana.cli("invite").expect(0).contains("authority="));
    ana.environment
        .push(("PLATFORM_URL", "https://other-name.invalid".to_owned()));
    ana.expect_error("does not trust");

    ana.environment
        .push(("PLATFORM_URL", "https://coordinator.invalid".to_owned()));
    let status = cluster.status().unwrap();
    ana.cli(&format!(
        "login --ca-fingerprint {}",
        status["authority"].as_str().unwrap()
    ))
    .expect(0);
    ana.expect_access();
    ana.environment
        .push(("PLATFORM_URL", "https://ml.invalid".to_owned()));
    ana.expect_error("saved at your login");

    // The proxy would present the company's certificate, so success shows that loopback bypasses it.
    ana.environment.push(("PLATFORM_URL", cluster.url(1)));
    ana.expect_access();
    assert!(proxies.wait().unwrap().success());
}
