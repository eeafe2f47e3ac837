//! Sign-on against a real provider process, `oidc-provider` of npm: in the console and on the command line.

mod browser;

use browser::{Browser, Page, parameter, with_parameter};
use platform_e2e::{Finished, Platform, eventually, finish, preconditions, skip};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Once;

/// As in `tests/sso/provider.js`.
const CLIENT_SECRET: &str = "a secret: 100%+";

/// A platform and its provider. The groups `nlp` and `vision` are members of these tenants, and `leads` administer nlp.
struct Company {
    platform: Platform,
    provider: Child,
    people: Value,
}

impl Drop for Company {
    fn drop(&mut self) {
        let _ = self.provider.kill();
        let _ = self.provider.wait();
    }
}

/// The folder of the provider, with its packages installed.
fn provider_folder() -> PathBuf {
    static INSTALL: Once = Once::new();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sso");
    INSTALL.call_once(|| {
        // npm would write its cache and logs into the home folder.
        let cache = tempfile::tempdir().unwrap();
        let npm = |arguments: &[&str]| {
            let mut npm = Command::new("npm");
            npm.env("npm_config_cache", cache.path());
            finish(npm.args(arguments).current_dir(&folder))
        };
        if npm(&["ls", "--all"]).code != 0 {
            npm(&["ci", "--ignore-scripts", "--no-audit", "--no-fund"]).expect(0);
        }
    });
    folder
}

impl Company {
    fn start() -> Option<Self> {
        if !preconditions::has_program("node") || !preconditions::has_program("npm") {
            skip("no Node.js");
            return None;
        }
        let platform = Platform::start();
        let mut provider = Command::new("node")
            .arg(provider_folder().join("provider.js"))
            .arg(format!("{}/v1/sign-on/callback", platform.url()))
            .arg(platform.folder().join("people.json"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(provider.stdout.as_mut().unwrap()).lines();
        let issuer = lines.find_map(|line| line.ok().filter(|line| line.starts_with("http://")));
        let mut company = Self {
            platform,
            provider,
            people: json!({}),
        };
        company.employ("1", "Ana", &["nlp"]);
        company.admin("tenants create nlp").expect(0);
        company.admin("tenants create vision").expect(0);
        let secret = company.platform.folder().join("secret.txt");
        fs::write(&secret, format!("\u{feff}{CLIENT_SECRET}\r\n")).unwrap();
        let set = format!(
            "sign-on set --issuer {} --client-id platform --client-secret-file {} \
             --group nlp=nlp --group vision=vision --group leads=nlp:tenant-admin",
            issuer.expect("the provider starts"),
            secret.display()
        );
        company.admin(&set).expect(0);
        Some(company)
    }

    fn admin(&self, line: &str) -> Finished {
        self.platform.cli(&Vec::from_iter(line.split_whitespace()))
    }

    fn employ(&mut self, subject: &str, name: &str, groups: &[&str]) {
        let email = format!("{name}@corp.example");
        self.change(
            subject,
            json!({"preferred_username": name, "email": email, "groups": groups}),
        );
    }

    fn change(&mut self, subject: &str, claims: Value) {
        self.people[subject] = claims;
        let folder = self.platform.folder();
        fs::write(folder.join("people.new"), self.people.to_string()).unwrap();
        fs::rename(folder.join("people.new"), folder.join("people.json")).unwrap();
    }

    fn url(&self, path: &str) -> String {
        self.platform.url() + path
    }

    /// A browser that has begun a login to the console, and the provider's page to which it was sent.
    fn begin(&self) -> (Browser, String) {
        let mut browser = Browser::default();
        let url = browser.next(&self.url("/v1/sign-on/start?page=/models"));
        (browser, url)
    }

    /// A whole login to the console, and the callback's response.
    fn in_console(&self, subject: &str) -> (Browser, Page) {
        let (mut browser, url) = self.begin();
        let callback = browser.authorize(&url, subject);
        let page = browser.get(&callback);
        (browser, page)
    }

    /// Whom the browser's session speaks for: `ana nlp member`, or `nobody`.
    fn session(&self, browser: &mut Browser) -> String {
        let page = browser.get(&self.url("/v1/whoami"));
        match page.status {
            401 => "nobody".to_owned(),
            _ => rights(&serde_json::from_str(&page.body).unwrap()),
        }
    }

    /// `platform` on the person's own machine.
    fn on_laptop(&self, arguments: &[&str]) -> Command {
        let mut command = self.platform.command(arguments);
        command.env("PLATFORM_HOME", self.platform.folder().join("laptop"));
        command.env_remove("DISPLAY").env_remove("WAYLAND_DISPLAY");
        command
    }

    /// Runs `platform login`, while `person` does something with the address that it prints.
    fn login(&self, flag: &str, person: impl FnOnce(&str)) -> Finished {
        let mut login = self.on_laptop(&["login", "--json", "--url", &self.platform.url(), flag]);
        let mut login = login
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut said, mut stderr) = (BufReader::new(login.stderr.take().unwrap()), String::new());
        while !stderr.contains("\n  http") {
            assert_ne!(said.read_line(&mut stderr).unwrap(), 0, "{stderr}");
        }
        person(stderr.lines().last().unwrap().trim());
        said.read_to_string(&mut stderr).unwrap();
        let ended = login.wait_with_output().unwrap();
        Finished {
            code: ended.status.code().unwrap(),
            stdout: String::from_utf8(ended.stdout).unwrap(),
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

fn rights(whoami: &Value) -> String {
    ["user", "tenant", "role"]
        .map(|field| whoami[field].as_str().unwrap())
        .join(" ")
}

#[track_caller]
fn assert_refused(page: &Page, why: &str) {
    assert!(page.status >= 400 && page.body.contains(why), "{page:?}");
    assert!(!page.head.contains("platform-session"), "{page:?}");
}

#[test]
fn people_log_in_by_console_browser_and_device_code_and_nobody_takes_a_name() {
    let Some(mut company) = Company::start() else {
        return;
    };
    let policy = company.admin("policy show");
    assert!(policy.expect(0).contains("leads is tenant-admin in nlp"));

    let (mut console, page) = company.in_console("1");
    assert_eq!(page.location, Some(company.url("/#/models")), "{page:?}");
    assert_eq!(company.session(&mut console), "ana nlp member");
    let mut copy = console.clone();
    console.send("DELETE", &company.url("/v1/session"), "");
    assert_eq!(company.session(&mut copy), "nobody", "signing out revokes");

    let by_browser = company.login("--browser", |url| {
        let mut browser = Browser::default();
        let callback = browser.authorize(url, "1");
        let laptop = browser.next(&callback);
        let foreign = browser.get(&with_parameter(&laptop, "state", "other"));
        assert_refused(&foreign, "not the login");
        assert_eq!(browser.get(&laptop).status, 200);
    });
    assert_eq!(rights(&by_browser.json()), "ana nlp member");
    finish(&mut company.on_laptop(&["logout"])).expect(0);
    let tokens = company.admin("tokens list --json").json();
    let newest = &tokens["tokens"][0];
    assert_eq!(newest["id"], by_browser.json()["token"]);
    assert!(newest["revoked"] == true && newest["last_used_us"].is_u64());

    // The provider's user `bob` is not the platform's, until an administrator says so.
    company
        .admin("tokens create --user bob --tenant vision")
        .expect(0);
    company.employ("2", "bob", &["nlp", "leads"]);
    let confirm = |url: &str| drop(Browser::default().at_provider(url, "2"));
    let taken = company.login("--device", confirm).error(1);
    assert_eq!(taken["message"], "the platform has a user bob already");
    company.admin("sign-on link bob 2").expect(0);
    let by_device = company.login("--device", confirm);
    assert_eq!(rights(&by_device.json()), "bob nlp tenant-admin");
    company.admin("sign-on revoke bob").expect(0);
    finish(&mut company.on_laptop(&["whoami"])).expect(3);

    company.employ("3", "ana", &["nlp"]);
    assert_refused(&company.in_console("3").1, "has a user ana already");
    company.employ("4", "eve", &["<b>sales"]);
    assert_refused(&company.in_console("4").1, "&lt;b>sales");

    let (mut console, _) = company.in_console("1");
    let tried = company
        .admin("sign-on set --no-group nlp --dry-run --json")
        .json();
    assert_eq!(tried["affected"][0]["active"], false);
    company.admin("sign-on off").expect(2);
    assert_eq!(company.session(&mut console), "ana nlp member");
    company.admin("sign-on off --yes").expect(0);
    assert_eq!(company.session(&mut console), "nobody");

    let audit = eventually("the audit log has it all", || {
        let audit = company.platform.http().get("/v1/audit");
        (audit["waiting"] == 0).then(|| audit.to_string())
    });
    assert!(audit.contains("sign-on.login") && !audit.contains(CLIENT_SECRET));
}

#[test]
fn a_stolen_state_nonce_code_or_redirect_is_refused() {
    let Some(mut company) = Company::start() else {
        return;
    };
    company.employ("2", "eve", &["vision"]);
    let (mut ana, url) = company.begin();
    let callback = ana.authorize(&url, "1");
    let (mut eve, eves_url) = company.begin();

    // State: only the browser that began a login can complete it.
    assert_refused(&Browser::default().get(&callback), "was not begun here");
    assert_refused(&eve.get(&callback), "belongs to another login");

    // Code: in another login it lacks its PKCE verifier, in the console and in a program.
    let injected = with_parameter(&callback, "state", parameter(&eves_url, "state"));
    assert_refused(&eve.get(&injected), "invalid_grant");
    let (_, begun) = company.post("/v1/sign-on/logins", &json!({"port": 50_000}));
    let query = format!(
        "state={}&code={}",
        begun["state"].as_str().unwrap(),
        parameter(&callback, "code")
    );
    let (status, refusal) = company.post(
        "/v1/sign-on/tokens",
        &json!({"ticket": begun["ticket"], "query": query}),
    );
    assert_eq!(status, 422, "{refusal}");

    // Its owner can still use the code, once.
    let mut copy = ana.clone();
    assert_eq!(ana.get(&callback).status, 303);
    assert_refused(&copy.get(&callback), "used already");
    assert_eq!(company.session(&mut ana), "ana nlp member");

    // Nonce: the provider signs an ID token for another login's nonce, with the right state and verifier.
    let callback = eve.authorize(
        &with_parameter(&eves_url, "nonce", parameter(&url, "nonce")),
        "2",
    );
    assert_refused(&eve.get(&callback), "nonce");

    // Redirect: the platform names one address whatever it is asked, and the provider accepts no other.
    let elsewhere = "http://127.0.0.1:1/elsewhere";
    let (mut browser, url) = company.begin();
    let diverted = browser.get(&with_parameter(&url, "redirect_uri", elsewhere));
    assert_refused(&diverted, "redirect_uri");
    let asked = browser.get(&company.url(&format!("/v1/sign-on/start?redirect_uri={elsewhere}")));
    assert_refused(&asked, "unknown field");
    for (page, shown) in [(elsewhere, "/#/runs"), ("//127.0.0.1:1", "/#//127.0.0.1:1")] {
        let url = browser.next(&company.url(&format!("/v1/sign-on/start?page={page}")));
        let callback = browser.authorize(&url, "1");
        assert_eq!(browser.next(&callback), company.url(shown));
    }
    for state in ["22.x", "5000@127.0.0.2.x"] {
        let forwarded =
            eve.get(&company.url(&format!("/v1/sign-on/callback?code=c&state={state}")));
        assert_refused(&forwarded, "belongs to another login");
    }
    assert_eq!(company.session(&mut eve), "nobody");
}

#[test]
fn access_follows_the_provider_through_a_group_change_an_outage_and_a_departure() {
    let Some(mut company) = Company::start() else {
        return;
    };
    let (mut console, _) = company.in_console("1");
    let confirm = |url: &str| drop(Browser::default().at_provider(url, "1"));
    company.login("--device", confirm).expect(0);
    let schedule = "schedule --name nightly --cron @yearly --gpus 0 --tag team=nlp -- true";
    finish(&mut company.on_laptop(&Vec::from_iter(schedule.split(' ')))).expect(0);
    company
        .admin("tokens create --user ana --tenant nlp")
        .expect(0);
    company
        .admin("tokens create --user ci --tenant nlp")
        .expect(0);
    // The refresh token has to survive a restart.
    company.platform.crash_and_restart();
    company.admin("sign-on set --token-ttl 4s").expect(0);
    let mut wait_for = |company: &Company, expected: &str| {
        eventually(&format!("console and command line are {expected}"), || {
            let whoami = finish(&mut company.on_laptop(&["whoami", "--json"]));
            let on_laptop = match whoami.code {
                3 => "nobody".to_owned(),
                _ => rights(&whoami.json()),
            };
            (on_laptop == expected && company.session(&mut console) == expected).then_some(())
        });
    };
    company.employ("1", "Ana", &["nlp", "leads"]);
    wait_for(&company, "ana nlp tenant-admin");

    // Without the provider tokens expire, schedules go on, and the tokens come back with it.
    let down = company.platform.folder().join("people.json.down");
    fs::write(&down, "").unwrap();
    wait_for(&company, "nobody");
    company
        .admin("schedule start nightly --tenant nlp")
        .expect(0);
    let nightly = |company: &Company| {
        company
            .platform
            .http()
            .get("/v1/schedules/nightly?tenant=nlp")
    };
    let run = eventually("the schedule starts a run", || {
        nightly(&company)["history"][0]["run"]
            .as_str()
            .map(str::to_owned)
    });
    fs::remove_file(&down).unwrap();
    wait_for(&company, "ana nlp tenant-admin");
    assert!(nightly(&company)["paused"].is_null());

    company.change("1", Value::Null);
    eventually("the schedule pauses", || {
        nightly(&company)["paused"].is_string().then_some(())
    });
    wait_for(&company, "nobody");
    let accounts = company.admin("sign-on accounts --json").json();
    assert_eq!(accounts["accounts"][0]["active"], false);
    for token in company.admin("tokens list --json").json()["tokens"]
        .as_array()
        .unwrap()
    {
        assert_eq!(token["revoked"], token["user"] == "ana", "{token}");
    }

    // Her run and her schedule stay with the team.
    company.employ("2", "bob", &["leads"]);
    company.admin("sign-on set --token-ttl 1h").expect(0);
    let (bob, _) = company.in_console("2");
    let token = &bob.cookies["platform-session"];
    company
        .admin(&format!("schedule take-over nightly --token {token}"))
        .expect(0);
    let shown = company.admin(&format!("runs show {run} --json --token {token}"));
    assert!(shown.expect(0).contains("\"ana\""));
    assert_eq!(nightly(&company)["owner"], "bob");
}
