//! Applies the synthetic events to a real state machine and exports them to a real database.

use super::company::{Event, FOUNDERS, HOUR, NoteCategory, user};
use crate::archive::{Limits, encode};
use crate::support::help_requests;
use coordinator_core::commands::{self, Command, Entry, RankReport};
use coordinator_core::people::{AdoptionNote, PersonDetails, Tenure};
use coordinator_core::runs::{EndKind, RankEnd, Run};
use coordinator_core::state::{self, State};
use coordinator_scheduler::plan;
use coordinator_tracking::{Author, Database, Tracking};
use platform_proto::http::HelpView;
use platform_spec::{
    FEATURE_LEVEL, ModelName, NodeName, NoteKind, OffPlatformRow, OutboxRecord, Policy, RankKey,
    RankPhase, Role, RunId, TenantName, UserName, WorkloadSpec, user_actor,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tempfile::TempDir;

const ISSUER: &str = "https://sign-on.example";
const ADMINISTRATOR: u64 = 0;

pub struct Player {
    pub state: State,
    pub tracking: Tracking,
    pub archived: Vec<Run>,
    _folder: TempDir,
    now_us: u64,
    listed: BTreeSet<u64>,
    runs: BTreeMap<usize, RunId>,
    /// Run, person and first record of the journals that are not stored yet.
    journals: Vec<(String, u64, Value)>,
    local_runs: u64,
    /// Person and time of the requests for help that are not stored yet.
    pending_help: Vec<(u64, u64)>,
}

fn name(person: u64) -> UserName {
    UserName::new(&user(person)).unwrap()
}

fn model(person: u64) -> ModelName {
    ModelName::new(&format!("model-{person}")).unwrap()
}

fn node() -> NodeName {
    NodeName::new("node-1").unwrap()
}

fn tags() -> BTreeMap<String, String> {
    [("team".to_owned(), "ml".to_owned())].into()
}

/// Returns the OS user name, which differs from the platform name for half of the imported users.
fn os_user(person: u64) -> String {
    match person <= FOUNDERS && person.is_multiple_of(2) {
        true => format!("u{person}"),
        false => user(person),
    }
}

impl Player {
    pub async fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let database = Database::sqlite(&folder.path().join("tracking"));
        Self {
            state: State::default(),
            tracking: Tracking::open(&database).await.unwrap(),
            _folder: folder,
            archived: Vec::new(),
            now_us: 0,
            listed: (1..=FOUNDERS).collect(),
            runs: BTreeMap::new(),
            journals: Vec::new(),
            local_runs: 0,
            pending_help: Vec::new(),
        }
    }

    /// Archives all but the newest runs. Some stay in both places, as after a leader failed between the two steps.
    pub async fn archive(&mut self) {
        let limits = Limits {
            max_runs: 10,
            ..Limits::DEFAULT
        };
        let (mut rows, mut command) = (Vec::new(), commands::ArchiveRuns::default());
        for id in limits.due(&self.state, self.now_us, |_| true) {
            let run = &self.state.runs()[&id];
            rows.push(encode(&self.state.run_record(run)).unwrap());
            if !id.0.is_multiple_of(7) {
                command.runs.insert(id);
                self.archived.push(run.clone());
            }
        }
        self.tracking.store_archived(rows).await.unwrap();
        self.apply(Command::ArchiveRuns(command));
    }

    /// Writes pending data to the database, as the exporter, relays and API would.
    pub async fn flush(&mut self) {
        let records: Vec<OutboxRecord> = self.state.outbox().iter().cloned().collect();
        let through = self.tracking.export(&records).await.unwrap();
        self.apply(Command::AcknowledgeOutbox(commands::AcknowledgeOutbox {
            through,
        }));
        let tracking = &self.tracking;
        let appends = self
            .journals
            .drain(..)
            .map(|(run, person, record)| async move {
                let author = Author {
                    user: user(person),
                    tenant: "default".to_owned(),
                };
                let line = format!("{record}\n").into();
                tracking
                    .append_journal(&run, &author, "w-1", line)
                    .await
                    .unwrap();
            });
        futures::future::join_all(appends).await;
        for (person, asked_us) in self.pending_help.drain(..) {
            let request = HelpView {
                id: asked_us + person,
                user: user(person),
                tenant: "default".to_owned(),
                asked_us,
                question: "how do I deploy?".to_owned(),
                run: None,
                closed: None,
            };
            help_requests::store(tracking, request, None).await.unwrap();
        }
    }

    fn apply(&mut self, command: Command) -> Vec<state::Event> {
        self.apply_as(ADMINISTRATOR, command)
    }

    fn apply_as(&mut self, person: u64, command: Command) -> Vec<state::Event> {
        let entry = Entry {
            stamp_us: self.now_us,
            actor: user_actor(&name(person), &TenantName::default_tenant()),
            idempotency_key: None,
            command,
        };
        let events = self.state.apply(self.state.index() + 1, &entry);
        let is_rejected = matches!(events.first(), Some(state::Event::Rejected { .. }));
        assert!(!is_rejected, "{events:?} after {entry:?}");
        events
    }

    pub fn play(&mut self, at_us: u64, event: &Event) {
        self.now_us = at_us;
        match *event {
            Event::Bootstrap => self.bootstrap(),
            Event::Upgrade => {
                self.apply(Command::AdoptRules(commands::AdoptRules {
                    level: FEATURE_LEVEL,
                }));
            }
            Event::Hire(person) => {
                self.listed.insert(person);
                self.import();
            }
            Event::Leave(person) => self.leave(person),
            Event::SsoLogin(person) => self.sso_login(person),
            Event::HelpRequest(person) => self.pending_help.push((person, at_us)),
            Event::Login(person) => {
                self.apply_as(
                    person,
                    Command::NoteLogin(commands::NoteLogin { user: name(person) }),
                );
            }
            Event::Run {
                person,
                id,
                gpu_milli,
                logs,
                ..
            } => {
                let run = self.submit(person, gpu_milli);
                self.runs.insert(id, run);
                if logs {
                    self.open(run.to_string(), person, json!({}));
                }
            }
            Event::RunEnds { id } => self.end(self.runs[&id], EndKind::Exited { code: 0 }),
            Event::Track(person) => self.open_local(person, json!({})),
            Event::ImportRun(person) => {
                self.open_local(person, json!({"platform.import.origin": "1"}))
            }
            Event::Deploy { person, version } => self.deploy(person, version),
            Event::Validated {
                person,
                version,
                succeeds,
            } => self.validated(person, version, succeeds),
            Event::Outside { .. } => {}
            Event::OutsideHour {
                person,
                ref command,
                hour_us,
                gpu_us,
            } => {
                let rows = vec![OffPlatformRow {
                    node: node(),
                    counted_since_us: 1,
                    hour_us,
                    user: os_user(person),
                    command: command.clone(),
                    gpu_us,
                }];
                self.apply(Command::KeepOffPlatform(commands::KeepOffPlatform { rows }));
            }
            Event::Note {
                kind,
                count,
                is_mistake,
            } => self.note(kind, count, is_mistake),
        }
    }

    fn bootstrap(&mut self) {
        let device = |index: u32| json!({"id": format!("gpu-{index}"), "index": index, "model": "A100", "memory_mib": 81_920, "simulated": true});
        let description = json!({
            "name": node(), "pool": "default", "boot_id": "1", "devices": (0..32).map(device).collect::<Vec<_>>(),
            "cpu_milli": 512_000, "memory_mib": 4_194_304, "runtimes": ["process"], "agent_version": "0.1.0",
        });
        let description = serde_json::from_value(description).unwrap();
        self.apply(Command::RegisterNode(commands::RegisterNode {
            description,
        }));
        let policy = Box::new(Policy {
            default_gpu_hour_price_micro: HOUR,
            ..self.state.policy().clone()
        });
        self.apply(Command::SetPolicy(commands::SetPolicy { policy }));
        let settings = json!({
            "issuer": ISSUER, "client_id": "platform", "public_url": "https://platform.example", "scopes": [],
            "user_claim": "email", "groups_claim": "groups", "prompt": "", "token_life_ms": 60_000,
            "groups": [{"group": "ml", "tenant": "default", "role": Role::Member}],
        });
        self.apply(Command::SetSignOn(commands::SetSso {
            policy_version: self.state.policy().version,
            settings: serde_json::from_value(settings).unwrap(),
            sealed_secret: None,
            extension: None,
        }));
        self.import();
    }

    fn import(&mut self) {
        let row = |&person: &u64| commands::ListedPerson {
            user: name(person),
            details: PersonDetails {
                os_users: [os_user(person)]
                    .into_iter()
                    .filter(|one| *one != user(person))
                    .collect(),
                ..PersonDetails::default()
            },
            stay: Tenure {
                since_us: 0,
                until_us: None,
            },
        };
        let people = self.listed.iter().map(row).collect();
        self.apply(Command::ImportPeople(commands::ImportPeople {
            people,
            replace: true,
        }));
    }

    /// Removes a user, either explicitly or by importing a list without them.
    fn leave(&mut self, person: u64) {
        self.listed.remove(&person);
        if person.is_multiple_of(2) {
            let (user, forget) = (name(person), false);
            self.apply(Command::RemovePerson(commands::RemovePerson {
                user,
                forget,
            }));
        } else {
            self.import();
        }
    }

    fn sso_login(&mut self, person: u64) {
        let login = json!({
            "issuer": ISSUER, "profile": {"subject": user(person), "groups": ["ml"]},
            "suggested_name": user(person), "token": user(person), "hash": format!("{person:064}"),
        });
        self.apply(Command::SignOn(serde_json::from_value(login).unwrap()));
    }

    fn note(&mut self, kind: NoteCategory, count: u32, is_mistake: bool) {
        let note = AdoptionNote {
            kind: match kind {
                NoteCategory::Deployments => NoteKind::Deployment,
                NoteCategory::Experiments => NoteKind::Experiment,
                NoteCategory::Help => NoteKind::Help,
            },
            count,
            at_us: self.now_us,
            text: String::new(),
            by: name(ADMINISTRATOR),
        };
        self.apply(Command::AddNote(commands::AddNote { note }));
        if is_mistake {
            let number = self.state.roster().last_note;
            self.apply(Command::RemoveNote(commands::RemoveNote { number }));
        }
    }

    fn submit(&mut self, person: u64, gpu_milli: u32) -> RunId {
        let is_share = !gpu_milli.is_multiple_of(1_000);
        let spec = Box::new(WorkloadSpec {
            name: "train".to_owned(),
            command: vec!["train".to_owned()],
            tags: tags(),
            gpus: (!is_share).then_some(gpu_milli / 1_000),
            gpu_share_milli: is_share.then_some(gpu_milli),
            ..WorkloadSpec::plain()
        });
        let submit = commands::Submit {
            spec,
            tenant: TenantName::default_tenant(),
            user: name(person),
            role: None,
        };
        self.apply_as(person, Command::Submit(submit));
        let [run] = self.start_queued()[..] else {
            panic!("run should start immediately");
        };
        run
    }

    fn start_queued(&mut self) -> Vec<RunId> {
        let placements = plan(&self.state, self.now_us).placements;
        let runs: Vec<RunId> = placements.iter().map(|placement| placement.run).collect();
        self.apply(Command::Place(commands::Place { placements }));
        for run in &runs {
            self.report(*run, RankPhase::Running, None);
        }
        runs
    }

    fn end(&mut self, run: RunId, kind: EndKind) {
        let message = String::new();
        self.report(run, RankPhase::Ended, Some(RankEnd { kind, message }));
    }

    fn report(&mut self, run: RunId, phase: RankPhase, end: Option<RankEnd>) {
        let attempt = self.state.runs()[&run].last_attempt().unwrap();
        let members = vec![RankReport {
            key: RankKey {
                run,
                attempt: attempt.number,
                member: 0,
            },
            epoch: attempt.epoch,
            phase,
            detail: None,
            end,
            enforcement: None,
            checkpointed_us: None,
            endpoint: Some(format!("unix:/{run}")),
            held_us: None,
        }];
        self.apply(Command::Report(commands::Report {
            node: node(),
            members,
        }));
    }

    /// Opens a tracked run and a nested run. The adoption report must not count the nested run.
    fn open(&mut self, run: String, person: u64, tags: Value) {
        for (id, parent) in [(format!("{run}.0000000a"), Some(&run)), (run.clone(), None)] {
            let record = json!({
                "s": 1, "k": "open", "name": "train", "tags": tags, "parent": parent, "started_us": self.now_us,
                "context": {},
            });
            self.journals.push((id, person, record));
        }
    }

    fn open_local(&mut self, person: u64, tags: Value) {
        self.local_runs += 1;
        self.open(format!("local-{:026}", self.local_runs), person, tags);
    }

    fn deploy(&mut self, person: u64, version: u64) {
        let request = json!({
            "model": model(person), "version": version, "framework": "sklearn", "files_sha256": "a".repeat(64),
            "score": {"metric": "accuracy", "value": 0.9}, "goal": "staging", "tags": tags(), "is_stateful": false,
            "bypass_pipeline": false, "overrides": {},
        });
        let deploy = commands::Deploy {
            token: None,
            request: serde_json::from_value(request).unwrap(),
            tenant: TenantName::default_tenant(),
            user: name(person),
            role: Role::Member,
        };
        self.apply_as(person, Command::Deploy(deploy));
        self.start_queued();
    }

    /// Ends a validation. A successful release is stopped immediately to free its GPUs.
    fn validated(&mut self, person: u64, version: u64, succeeds: bool) {
        let release = &self.state.deployments()[&model(person)].releases[&version];
        let code = i32::from(!succeeds);
        self.end(release.validation.unwrap(), EndKind::Exited { code });
        if succeeds {
            let replicas = self.start_queued();
            self.apply(Command::StopServing(commands::StopServing {
                model: model(person),
                version: Some(version),
                reason: None,
            }));
            for run in replicas {
                self.end(run, EndKind::Stopped);
            }
        }
    }
}
