//! Single sign-on from the console and the CLI against a real provider, npm's `oidc-provider`.

mod browser;

use browser::{Browser, Page, parameter, with_parameter};
use platform_e2e::{CommandOutput, Platform, eventually, finish, preconditions, skip};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The platform's OIDC client secret. Must match `tests/sso/provider.js`.
const CLIENT_SECRET: &str = "a secret: 100%+";

/// A platform and its SSO provider. Groups `nlp` and `vision` map to those tenants, and `leads` to nlp's admins.
struct SsoFixture {
    platform: Platform,
    provider: Child,
    users: Value,
}

impl Drop for SsoFixture {
    fn drop(&mut self) {
        let _ = self.provider.kill();
        let _ = self.provider.wait();
    }
}

/// Returns the folder of the test SSO provider, with its npm packages installed.
fn provider_folder() -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sso");

    // Tests run in separate processes, and only one may install.
    let lock = std::fs::File::open(&folder).unwrap();
    lock.lock().unwrap();

    // Use a temporary cache, or npm would write its cache and logs into the home folder.
    let cache = tempfile::tempdir().unwrap();
    let npm = |arguments: &[&str]| {
        let mut npm = Command::new("npm");
        npm.env("npm_config_cache", cache.path());
        finish(npm.args(arguments).current_dir(&folder))
    };
    if npm(&["ls", "--all"]).code != 0 {
        npm(&["ci", "--ignore-scripts", "--no-audit", "--no-fund"]).expect(0);
    }
    folder
}

impl SsoFixture {
    fn start() -> Option<Self> {
        Self::start_below("")
    }

    /// Registers the platform with the provider under the sub-path `prefix`.
    fn start_below(prefix: &str) -> Option<Self> {
        if !preconditions::has_program("node") || !preconditions::has_program("npm") {
            skip("no Node.js");
            return None;
        }
        let platform = Platform::start();
        let mut provider = Command::new("node")
            .arg(provider_folder().join("provider.js"))
            .arg(format!("{}{prefix}/v1/sign-on/callback", platform.url()))
            .arg(platform.folder().join("people.json"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(provider.stdout.as_mut().unwrap()).lines();
        let issuer = lines.find_map(|line| line.ok().filter(|line| line.starts_with("http://")));
        let mut sso = Self {
            platform,
            provider,
            users: json!({}),
        };
        sso.set_user("1", "Ana", &["nlp"]);
        sso.admin("tenants create nlp").expect(0);
        sso.admin("tenants create vision").expect(0);
        let secret = sso.platform.folder().join("secret.txt");
        fs::write(&secret, format!("\u{feff}{CLIENT_SECRET}\r\n")).unwrap();
        let set = format!(
            "sign-on set --issuer {} --client-id platform --client-secret-file {} \
             --group nlp=nlp --group vision=vision --group leads=nlp:tenant-admin",
            issuer.expect("the provider should print its issuer URL"),
            secret.display()
        );
        sso.admin(&set).expect(0);
        Some(sso)
    }

    fn admin(&self, line: &str) -> CommandOutput {
        self.platform.cli(&Vec::from_iter(line.split_whitespace()))
    }

    fn set_user(&mut self, subject: &str, name: &str, groups: &[&str]) {
        let email = format!("{name}@corp.example");
        self.set_claims(
            subject,
            json!({"preferred_username": name, "email": email, "groups": groups}),
        );
    }

    fn set_claims(&mut self, subject: &str, claims: Value) {
        self.users[subject] = claims;
        let folder = self.platform.folder();
        fs::write(folder.join("people.new"), self.users.to_string()).unwrap();
        fs::rename(folder.join("people.new"), folder.join("people.json")).unwrap();
    }

    fn url(&self, path: &str) -> String {
        self.platform.url() + path
    }

    /// Starts a console login. Returns the browser and the provider's authorization URL.
    fn start_login(&self) -> (Browser, String) {
        let mut browser = Browser::default();
        let url = browser.redirect_target(&self.url("/v1/sign-on/start?page=/models"));
        (browser, url)
    }

    /// Completes a console login. Returns the browser and the callback's response.
    fn console_login(&self, subject: &str) -> (Browser, Page) {
        let (mut browser, url) = self.start_login();
        let callback = browser.authorize(&url, subject);
        let page = browser.get(&callback);
        (browser, page)
    }

    /// Returns the session's user, tenant and role, such as `ana nlp member`, or `nobody`.
    fn session(&self, browser: &mut Browser) -> String {
        let page = browser.get(&self.url("/v1/whoami"));
        match page.status {
            401 => "nobody".to_owned(),
            _ => identity(&serde_json::from_str(&page.body).unwrap()),
        }
    }

    /// Builds a `platform` command with a separate home folder, as on a user's machine.
    fn on_laptop(&self, arguments: &[&str]) -> Command {
        let mut command = self.platform.command(arguments);
        command.env("PLATFORM_HOME", self.platform.folder().join("laptop"));
        command.env_remove("DISPLAY").env_remove("WAYLAND_DISPLAY");
        command
    }

    /// Runs `platform login` and calls `open_url` with the URL that it prints.
    fn login(&self, flag: &str, open_url: impl FnOnce(&str)) -> CommandOutput {
        let login = self.on_laptop(&["login", "--json", "--url", &self.platform.url(), flag]);
        Self::interact(login, open_url)
    }

    fn interact(mut login: Command, open_url: impl FnOnce(&str)) -> CommandOutput {
        let mut login = login
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut reader, mut stderr) =
            (BufReader::new(login.stderr.take().unwrap()), String::new());
        while !stderr.contains("\n  http") {
            assert_ne!(reader.read_line(&mut stderr).unwrap(), 0, "{stderr}");
        }
        open_url(stderr.lines().last().unwrap().trim());
        reader.read_to_string(&mut stderr).unwrap();
        let output = login.wait_with_output().unwrap();
        CommandOutput {
            code: output.status.code().unwrap(),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr,
        }
    }

    fn post(&self, path: &str, body: &Value) -> (u16, Value) {
        let anonymous = self.platform.http().with_token(None);
        let reply = anonymous
            .send("POST", path, None, body.to_string().as_bytes())
            .unwrap();
        (reply.status, reply.json())
    }
}

fn identity(whoami: &Value) -> String {
    ["user", "tenant", "role"]
        .map(|field| whoami[field].as_str().unwrap())
        .join(" ")
}

#[track_caller]
fn assert_rejected(page: &Page, reason: &str) {
    assert!(page.status >= 400 && page.body.contains(reason), "{page:?}");
    assert!(!page.head.contains("platform-session"), "{page:?}");
}

#[test]
fn console_login_stays_below_the_public_path() {
    let Some(sso) = SsoFixture::start_below("/ml") else {
        return;
    };
    sso.admin(&format!("sso set --public-url {}", sso.url("/ml/")))
        .expect(0);
    let mut browser = Browser::default();
    let start = browser.get(&sso.url("/v1/sign-on/start?page=/models"));
    assert!(
        start.head.contains("Path=/ml/v1/sign-on/callback;"),
        "{start:?}"
    );
    let callback = browser.authorize(&start.location.unwrap(), "1");
    // A reverse proxy strips the prefix.
    let page = browser.get(&sso.url(callback.strip_prefix(&sso.url("/ml")).unwrap()));
    assert_eq!(page.location, Some(sso.url("/ml/#/models")), "{page:?}");
    assert!(page.head.contains("Path=/ml/;"), "{page:?}");
    assert_eq!(sso.session(&mut browser), "ana nlp member");
}

#[test]
fn all_login_flows_work_and_reject_taken_user_names() {
    let Some(mut sso) = SsoFixture::start() else {
        return;
    };
    let policy = sso.admin("policy show");
    assert!(policy.expect(0).contains("leads is tenant-admin in nlp"));

    let (mut console, page) = sso.console_login("1");
    assert_eq!(page.location, Some(sso.url("/#/models")), "{page:?}");
    assert_eq!(sso.session(&mut console), "ana nlp member");
    let mut copy = console.clone();
    console.send("DELETE", &sso.url("/v1/session"), "");
    assert_eq!(
        sso.session(&mut copy),
        "nobody",
        "logout should revoke the session"
    );

    let by_browser = sso.login("--browser", |url| {
        let mut browser = Browser::default();
        let callback = browser.authorize(url, "1");
        let laptop = browser.redirect_target(&callback);
        let foreign = browser.get(&with_parameter(&laptop, "state", "other"));
        assert_rejected(&foreign, "does not match the login");
        assert_eq!(browser.get(&laptop).status, 200);
    });
    assert_eq!(identity(&by_browser.json()), "ana nlp member");
    finish(&mut sso.on_laptop(&["logout"])).expect(0);
    let tokens = sso.admin("tokens list --json").json();
    let newest = &tokens["tokens"][0];
    assert_eq!(newest["id"], by_browser.json()["token"]);
    assert!(newest["revoked"] == true && newest["last_used_us"].is_u64());

    // The provider's `bob` is distinct from the platform's `bob` until an administrator links them.
    sso.admin("tokens create --user bob --tenant vision")
        .expect(0);
    sso.set_user("2", "bob", &["nlp", "leads"]);
    let confirm = |url: &str| drop(Browser::default().submit_provider_forms(url, "2"));
    let taken = sso.login("--device", confirm).error(1);
    assert_eq!(taken["message"], "user bob already exists");
    sso.admin("sign-on link bob 2").expect(0);
    let by_device = sso.login("--device", confirm);
    assert_eq!(identity(&by_device.json()), "bob nlp tenant-admin");
    sso.admin("sign-on revoke bob").expect(0);
    finish(&mut sso.on_laptop(&["whoami"])).expect(3);

    sso.set_user("3", "ana", &["nlp"]);
    assert_rejected(&sso.console_login("3").1, "user ana already exists");
    sso.set_user("4", "eve", &["<b>sales"]);
    assert_rejected(&sso.console_login("4").1, "&lt;b>sales");

    let (mut console, _) = sso.console_login("1");
    let dry_run = sso
        .admin("sign-on set --no-group nlp --dry-run --json")
        .json();
    assert_eq!(dry_run["affected"][0]["active"], false);
    sso.admin("sign-on off").expect(2);
    assert_eq!(sso.session(&mut console), "ana nlp member");
    sso.admin("sign-on off --yes").expect(0);
    assert_eq!(sso.session(&mut console), "nobody");

    let audit = eventually("all audit entries are stored", || {
        let audit = sso.platform.http().get("/v1/audit");
        (audit["waiting"] == 0).then(|| audit.to_string())
    });
    assert!(audit.contains("sign-on.login") && !audit.contains(CLIENT_SECRET));
}

#[test]
fn rejects_stolen_state_nonce_code_or_redirect() {
    let Some(mut sso) = SsoFixture::start() else {
        return;
    };
    sso.set_user("2", "eve", &["vision"]);
    let (mut ana, url) = sso.start_login();
    let callback = ana.authorize(&url, "1");
    let (mut eve, eves_url) = sso.start_login();

    // State: only the browser that began a login can complete it.
    assert_rejected(
        &Browser::default().get(&callback),
        "was not started on this cluster",
    );
    assert_rejected(&eve.get(&callback), "belongs to another login");

    // Code: a code injected into another console or CLI login fails PKCE verification.
    let injected = with_parameter(&callback, "state", parameter(&eves_url, "state"));
    assert_rejected(&eve.get(&injected), "invalid_grant");
    let (_, begun) = sso.post("/v1/sign-on/logins", &json!({"port": 50_000}));
    let query = format!(
        "state={}&code={}",
        begun["state"].as_str().unwrap(),
        parameter(&callback, "code")
    );
    let (status, rejection) = sso.post(
        "/v1/sign-on/tokens",
        &json!({"ticket": begun["ticket"], "query": query}),
    );
    assert_eq!(status, 422, "{rejection}");

    // The original browser can still use the code, but only once.
    let mut copy = ana.clone();
    assert_eq!(ana.get(&callback).status, 303);
    assert_rejected(&copy.get(&callback), "already completed");
    assert_eq!(sso.session(&mut ana), "ana nlp member");

    // Nonce: the provider signs an ID token for another login's nonce, with the right state and verifier.
    let callback = eve.authorize(
        &with_parameter(&eves_url, "nonce", parameter(&url, "nonce")),
        "2",
    );
    assert_rejected(&eve.get(&callback), "nonce");

    // Redirect: the platform always sends the same redirect URI, and the provider accepts no other.
    let elsewhere = "http://127.0.0.1:1/elsewhere";
    let (mut browser, url) = sso.start_login();
    let diverted = browser.get(&with_parameter(&url, "redirect_uri", elsewhere));
    assert_rejected(&diverted, "redirect_uri");
    let response = browser.get(&sso.url(&format!("/v1/sign-on/start?redirect_uri={elsewhere}")));
    assert_rejected(&response, "unknown field");
    for (page, shown) in [(elsewhere, "/#/runs"), ("//127.0.0.1:1", "/#//127.0.0.1:1")] {
        let url = browser.redirect_target(&sso.url(&format!("/v1/sign-on/start?page={page}")));
        let callback = browser.authorize(&url, "1");
        assert_eq!(browser.redirect_target(&callback), sso.url(shown));
    }
    for state in ["22.x", "5000@127.0.0.2.x"] {
        let forwarded = eve.get(&sso.url(&format!("/v1/sign-on/callback?code=c&state={state}")));
        assert_rejected(&forwarded, "belongs to another login");
    }
    assert_eq!(sso.session(&mut eve), "nobody");
}

#[test]
fn access_tracks_group_changes_provider_outage_and_user_removal() {
    let Some(mut sso) = SsoFixture::start() else {
        return;
    };
    let (mut console, _) = sso.console_login("1");
    let confirm = |url: &str| drop(Browser::default().submit_provider_forms(url, "1"));
    sso.login("--device", confirm).expect(0);
    let schedule = "schedule --name nightly --cron @yearly --gpus 0 --tag team=nlp -- true";
    finish(&mut sso.on_laptop(&Vec::from_iter(schedule.split(' ')))).expect(0);
    sso.admin("tokens create --user ana --tenant nlp").expect(0);
    sso.admin("tokens create --user ci --tenant nlp").expect(0);
    // The refresh token has to survive a restart.
    sso.platform.crash_and_restart();
    sso.admin("sign-on set --token-ttl 4s").expect(0);
    let login_token = console.cookies["platform-session"].clone();
    let blames_provider = |sso: &SsoFixture| {
        let output = sso.platform.cli(&["whoami", "--token", &login_token]);
        output.stderr.contains("identity provider")
    };
    let mut wait_for = |sso: &SsoFixture, expected: &str| {
        eventually(&format!("console and command line are {expected}"), || {
            let whoami = finish(&mut sso.on_laptop(&["whoami", "--json"]));
            let on_laptop = match whoami.code {
                3 => "nobody".to_owned(),
                _ => identity(&whoami.json()),
            };
            (on_laptop == expected && sso.session(&mut console) == expected).then_some(())
        });
    };
    sso.set_user("1", "Ana", &["nlp", "leads"]);
    wait_for(&sso, "ana nlp tenant-admin");

    // During a provider outage, tokens expire but schedules keep running. Tokens work again afterwards.
    let down = sso.platform.folder().join("people.json.down");
    fs::write(&down, "").unwrap();
    wait_for(&sso, "nobody");
    eventually("the error names the provider", || {
        blames_provider(&sso).then_some(())
    });
    sso.admin("schedule start nightly --tenant nlp").expect(0);
    let nightly = |sso: &SsoFixture| sso.platform.http().get("/v1/schedules/nightly?tenant=nlp");
    let run = eventually("the schedule starts a run", || {
        nightly(&sso)["history"][0]["run"]
            .as_str()
            .map(str::to_owned)
    });
    fs::remove_file(&down).unwrap();
    wait_for(&sso, "ana nlp tenant-admin");
    assert!(nightly(&sso)["paused"].is_null());

    sso.set_claims("1", Value::Null);
    eventually("the schedule pauses", || {
        nightly(&sso)["paused"].is_string().then_some(())
    });
    wait_for(&sso, "nobody");
    assert!(!blames_provider(&sso));
    let accounts = sso.admin("sign-on accounts --json").json();
    assert_eq!(accounts["accounts"][0]["active"], false);
    for token in sso.admin("tokens list --json").json()["tokens"]
        .as_array()
        .unwrap()
    {
        assert_eq!(token["revoked"], token["user"] == "ana", "{token}");
    }

    // The removed user's run and schedule remain available to the tenant.
    sso.set_user("2", "bob", &["leads"]);
    sso.admin("sign-on set --token-ttl 1h").expect(0);
    let (bob, _) = sso.console_login("2");
    let token = &bob.cookies["platform-session"];
    sso.admin(&format!("schedule take-over nightly --token {token}"))
        .expect(0);
    let shown = sso.admin(&format!("runs show {run} --json --token {token}"));
    assert!(shown.expect(0).contains("\"ana\""));
    assert_eq!(nightly(&sso)["owner"], "bob");
}

#[test]
fn test_login_shows_claims_and_role_and_changes_nothing() {
    let Some(mut sso) = SsoFixture::start() else {
        return;
    };
    sso.set_user("2", "eve", &["sales"]);
    assert!(
        sso.admin("sso set --auth-param state=x")
            .stderr
            .contains("reserved")
    );
    assert!(
        sso.admin("sso set --max-unconfirmed 1m")
            .stderr
            .contains("out of range")
    );
    sso.admin("sso set --auth-param ui_locales=pt").expect(0);
    let test = |subject: &str| {
        let mut command = sso
            .platform
            .command(&["sign-on", "test", "--browser", "--json"]);
        command.env_remove("DISPLAY").env_remove("WAYLAND_DISPLAY");
        SsoFixture::interact(command, |url| {
            assert!(
                url.contains("ui_locales=pt") && !url.contains("offline"),
                "{url}"
            );
            let mut browser = Browser::default();
            let callback = browser.authorize(url, subject);
            let laptop = browser.redirect_target(&callback);
            browser.get(&laptop);
        })
    };
    let ana = test("1").json();
    assert_eq!(identity(&ana), "ana nlp member");
    assert_eq!(ana["claims"]["email"], "Ana@corp.example");
    let eve: Value = serde_json::from_str(test("2").expect(5)).unwrap();
    assert_eq!(
        (&eve["groups"], &eve["role"]),
        (&json!(["sales"]), &Value::Null)
    );
    assert_eq!(
        sso.admin("sso accounts --json").json()["accounts"],
        json!([])
    );
}

#[test]
fn device_client_login_is_suspended_by_ambiguous_errors_and_ended_by_revocation() {
    let Some(sso) = SsoFixture::start() else {
        return;
    };
    sso.admin("sso set --device-client-id terminal").expect(0);
    let confirm = |url: &str| drop(Browser::default().submit_provider_forms(url, "1"));
    sso.login("--device", confirm).expect(0);
    let token = sso.admin("tokens create --user ana --tenant nlp --quiet");
    let works = || {
        sso.admin(&format!("whoami --token {}", token.expect(0)))
            .code
            == 0
    };
    let account = || sso.platform.http().get("/v1/accounts")["accounts"][0].clone();
    let response = sso.platform.folder().join("people.json.token");
    let respond = |status: u16, body: Value| {
        let new = response.with_extension("new");
        fs::write(&new, json!([status, body]).to_string()).unwrap();
        fs::rename(new, &response).unwrap();
    };

    // Auth0, after the client secret was changed.
    respond(401, json!({"error": "access_denied"}));
    sso.admin("sso set --token-ttl 2s").expect(0);
    eventually("the error is shown", || {
        account()["refresh_error"].is_string().then_some(())
    });
    assert!(works());

    // Dex, for a person who is missing from LDAP.
    respond(500, json!({"error": "invalid_request"}));
    eventually("the token is suspended", || (!works()).then_some(()));
    fs::remove_file(&response).unwrap();
    eventually("the device client refreshes", || works().then_some(()));

    // Dex, for a refresh token that is no longer valid.
    respond(
        400,
        json!({"error": "invalid_request", "error_description": "Refresh token expired."}),
    );
    eventually("access ends", || {
        (account()["active"] == false).then_some(())
    });
    assert!(!works());
}
