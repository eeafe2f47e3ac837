//! What Prometheus reads of a node: its devices under the names of DCGM's exporter, with the runs that hold them.
//!
//! Pure but for [`serve`]. A device that several runs share has a line for each, as DCGM's exporter does for pods:
//! whoever adds lines up takes `max by (UUID)` first. The format is Prometheus' own
//! (<https://prometheus.io/docs/instrumenting/exposition_formats/>).

use super::off_platform::OffPlatform;
use super::{DeviceCondition, Quantity, Sample};
use agent_core::{Assignment, Device};
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use platform_transport::Strangers;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpListener;

/// Scrapers at once that have not asked yet: more than one or two are a mistake of theirs.
const MOST_CONNECTIONS: usize = 16;
/// Between two tries to have a port that another program has.
const LISTEN_AGAIN: Duration = Duration::from_secs(5);
/// For a request's head.
const HEAD_WITHIN: Duration = Duration::from_secs(5);

/// A run on a device, as labels tell it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holder {
    run: String,
    tenant: String,
    user: String,
    tags: BTreeMap<String, String>,
}

impl Holder {
    /// The labels of the assigned run.
    pub fn of(assignment: &Assignment) -> Self {
        let workload = &assignment.workload;
        Self {
            run: workload.display_id.clone(),
            tenant: workload.tenant.clone(),
            user: workload.user.clone(),
            tags: workload.tags.clone(),
        }
    }
}

/// All that is told of a node.
#[derive(Debug, Clone, Default)]
pub struct Told {
    /// The node's name.
    pub node: String,
    /// The node's GPUs.
    pub devices: Vec<Device>,
    /// The latest reading.
    pub sample: Sample,
    /// By device id.
    pub holders: BTreeMap<String, Vec<Holder>>,
    /// GPU time of processes that belong to no run.
    pub off_platform: OffPlatform,
}

/// The newest, for whoever asks.
#[derive(Debug, Clone, Default)]
pub struct Board(Arc<Mutex<Option<Arc<Told>>>>);

impl Board {
    /// Replaces what the next scrape returns.
    pub fn put(&self, told: Told) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(told));
    }

    fn text(&self) -> String {
        let told = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        told.map(|told| text(&told)).unwrap_or_default()
    }
}

/// Listens at `address` as soon as it is free, and answers: the node's runs matter more than who has its port.
pub async fn serve_at(address: SocketAddr, board: Board, process: fn() -> String) {
    let mut has_told = false;
    let listener = loop {
        match TcpListener::bind(address).await {
            Ok(listener) => break listener,
            Err(error) => {
                if !std::mem::replace(&mut has_told, true) {
                    tracing::warn!(%address, %error, "nobody can read metrics yet: does another exporter listen there?");
                }
                tokio::time::sleep(LISTEN_AGAIN).await;
            }
        }
    };
    serve(listener, board, process).await;
}

/// Answers `GET /metrics`, with what the process counts of itself behind it, until it is dropped.
async fn serve(listener: TcpListener, board: Board, process: fn() -> String) {
    let strangers = Strangers::new(MOST_CONNECTIONS, HEAD_WITHIN);
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                // No file is free, for instance: the next to leave makes room.
                tracing::debug!(%error, "a scraper was not let in");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let (board, standing) = (board.clone(), strangers.admit());
        tokio::spawn(async move {
            let answer = service_fn(|request: Request<Incoming>| {
                standing.is_known_now();
                let answer = answer(&request, || board.text() + &process());
                async move { Ok::<_, Infallible>(answer) }
            });
            let served = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEAD_WITHIN)
                .serve_connection(TokioIo::new(stream), answer);
            let served = tokio::select! {
                served = served => served,
                () = Arc::clone(&standing).has_to_leave() => return,
            };
            if let Err(error) = served {
                tracing::debug!(%error, "a scraper left early");
            }
        });
    }
}

fn answer<B>(request: &Request<B>, text: impl FnOnce() -> String) -> Response<Full<Bytes>> {
    let (status, kind, body) = if request.uri().path() != "/metrics" {
        (
            StatusCode::NOT_FOUND,
            "text/plain",
            "ask for /metrics\n".to_owned(),
        )
    } else if request.method() != Method::GET {
        (
            StatusCode::METHOD_NOT_ALLOWED,
            "text/plain",
            "only GET\n".to_owned(),
        )
    } else {
        (
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            text(),
        )
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
    response
}

type Labels = Vec<(String, String)>;

fn text(told: &Told) -> String {
    let mut lines = Lines::default();
    let labels = labels(told);
    let of_each = |of: &dyn Fn(&super::DeviceSample) -> Option<f64>| -> Vec<(Labels, f64)> {
        let devices = told.sample.devices.iter();
        devices
            .filter_map(|device| Some((labels.get(&device.device)?, of(device)?)))
            .flat_map(|(labels, value)| labels.iter().map(move |labels| (labels.clone(), value)))
            .collect()
    };
    for about in &Quantity::ALL {
        let kind = if about.is_counter { "counter" } else { "gauge" };
        let values = of_each(&|device| device.value(about.quantity));
        // Boards are drawn for either.
        if let Some((name, unit)) = about.quantity.renamed() {
            let help = about
                .help
                .rsplit_once(", ")
                .map_or(about.help, |(what, _)| what);
            let values = values
                .iter()
                .map(|(labels, value)| (labels.clone(), unit(*value)));
            lines.family(name, help, kind, values.collect());
        }
        lines.family(about.name, about.help, kind, values);
    }
    lines.family(
        "platform_device_up",
        "1 while the device answers, 0 once it is lost; absent while the driver hangs",
        "gauge",
        of_each(&|device| match device.condition {
            DeviceCondition::Answers => Some(1.0),
            DeviceCondition::Lost | DeviceCondition::Silent => Some(0.0),
            DeviceCondition::Unknown => None,
        }),
    );
    let node = of_node(&told.node);
    let seconds = told.off_platform.total();
    lines.family(
        "platform_off_platform_gpu_seconds_total",
        "Time in which processes that are no run of the platform held devices, by the user who started them",
        "counter",
        seconds
            .map(|((user, command), seconds)| {
                let who = [("user", user), ("command", command)];
                let who = who.map(|(name, value)| (name.to_owned(), value.clone()));
                (node.iter().cloned().chain(who).collect(), seconds)
            })
            .collect(),
    );
    let host = &told.sample.host;
    let mib = |mib: u64| Some((mib << 20) as f64);
    let of_host = [
        (
            "platform_node_cpu_percent",
            "Use of all cores",
            Some(host.cpu_percent),
        ),
        (
            "platform_node_memory_used_bytes",
            "Memory in use",
            mib(host.memory_used_mib),
        ),
        (
            "platform_node_disk_free_bytes",
            "Free on the disk with the agent's folder",
            host.disk_free_mib.and_then(mib),
        ),
    ];
    for (name, help, value) in of_host {
        let value = value.map(|value| (node.clone(), value));
        lines.family(name, help, "gauge", value.into_iter().collect());
    }
    let network = [
        ("received", host.network_received_bytes),
        ("sent", host.network_sent_bytes),
    ];
    for (way, bytes) in network {
        let name = format!("platform_node_network_{way}_bytes_total");
        let help = format!("Bytes {way} by all interfaces but the loopback");
        lines.family(&name, &help, "counter", vec![(node.clone(), bytes as f64)]);
    }
    lines.0
}

/// As DCGM's exporter says which machine it is: with a small letter since 4.8.3.
fn of_node(node: &str) -> Labels {
    let names = ["Hostname", "hostname"];
    names.map(|name| (name.to_owned(), node.to_owned())).into()
}

/// The labels of each device: one set for each run that holds it, or one without a run.
fn labels(told: &Told) -> BTreeMap<String, Vec<Labels>> {
    let own = |device: &Device| -> Labels {
        let mut samples = told.sample.devices.iter();
        let sample = samples.find(|sample| sample.device == device.id);
        // Of one that is cut into instances each tells what is the whole board's.
        let board = sample.and_then(|sample| sample.board.clone());
        let board = board.unwrap_or_else(|| device.id.clone());
        // As DCGM's exporter has it. The platform counts instances, and what it had before.
        let number = sample.and_then(|sample| sample.board_number);
        let own = [
            ("gpu", number.unwrap_or(device.index).to_string()),
            ("UUID", device.id.clone()),
            ("modelName", device.model.clone()),
            ("board", board),
        ];
        let own = own.map(|(name, value)| (name.to_owned(), value));
        own.into_iter().chain(of_node(&told.node)).collect()
    };
    let with = |device: &Device, holder: &Holder| {
        let mut labels = own(device);
        let run = [
            ("run", &holder.run),
            ("tenant", &holder.tenant),
            ("user", &holder.user),
        ];
        labels.extend(run.map(|(name, value)| (name.to_owned(), value.clone())));
        for (name, value) in &holder.tags {
            // Keys that differ in their dots and dashes alone: a name that stands twice costs the whole answer.
            let mut label = tag_label(name);
            while labels.iter().any(|(known, _)| *known == label) {
                label.push('_');
            }
            labels.push((label, value.clone()));
        }
        labels
    };
    let devices = told.devices.iter();
    devices
        .map(|device| {
            let holders = told.holders.get(&device.id).map_or(&[][..], Vec::as_slice);
            let mut labels: Vec<Labels> = holders.iter().map(|one| with(device, one)).collect();
            if labels.is_empty() {
                labels.push(own(device));
            }
            (device.id.clone(), labels)
        })
        .collect()
}

/// A cost tag's key as a label: Prometheus takes letters, digits and underscores.
fn tag_label(name: &str) -> String {
    let plain = |letter: char| {
        if letter.is_ascii_alphanumeric() {
            letter
        } else {
            '_'
        }
    };
    format!("tag_{}", name.chars().map(plain).collect::<String>())
}

#[derive(Default)]
struct Lines(String);

impl Lines {
    /// All lines of one name; nothing where nothing was read.
    fn family(&mut self, name: &str, help: &str, kind: &str, values: Vec<(Labels, f64)>) {
        if values.is_empty() {
            return;
        }
        let text = &mut self.0;
        // Writing into a text cannot fail.
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in values {
            let labels: Vec<String> = labels
                .iter()
                .map(|(name, value)| format!("{name}=\"{}\"", escaped(value)))
                .collect();
            let _ = writeln!(text, "{name}{{{}}} {value}", labels.join(","));
        }
    }
}

fn escaped(value: &str) -> String {
    value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::super::DeviceSample;
    use super::*;
    use agent_core::Wiring;

    fn told(holders: &[&str]) -> Told {
        let holder = |run: &&str| Holder {
            run: (*run).to_owned(),
            tenant: "nlp".to_owned(),
            user: "ada".to_owned(),
            tags: BTreeMap::from([
                ("cost-centre".to_owned(), "a \"b\"\\\n".to_owned()),
                ("cost.centre".to_owned(), "c".to_owned()),
            ]),
        };
        Told {
            node: "rig".to_owned(),
            devices: vec![Device {
                id: "GPU-1".to_owned(),
                index: 0,
                model: "T4-16G".to_owned(),
                memory_mib: 15_360,
                simulated: false,
                wiring: Wiring::default(),
            }],
            sample: Sample {
                devices: vec![DeviceSample {
                    device: "GPU-1".to_owned(),
                    board_number: Some(3),
                    values: BTreeMap::from([(Quantity::Utilization, 97.5)]),
                    ..DeviceSample::default()
                }],
                ..Sample::default()
            },
            holders: BTreeMap::from([("GPU-1".to_owned(), holders.iter().map(holder).collect())]),
            off_platform: OffPlatform::default(),
        }
    }

    fn lines(told: &Told, name: &str) -> Vec<String> {
        let text = text(told);
        let lines = text.lines().filter(|line| line.starts_with(name));
        lines.map(str::to_owned).collect()
    }

    #[test]
    fn a_device_is_told_once_for_each_run_on_it_and_once_while_it_is_free() {
        let own = r#"DCGM_FI_DEV_GPU_UTIL{gpu="3",UUID="GPU-1",modelName="T4-16G",board="GPU-1",Hostname="rig",hostname="rig""#;
        assert_eq!(
            lines(&told(&[]), "DCGM_FI_DEV_GPU_UTIL{"),
            [format!("{own}}} 97.5")]
        );
        let shared = lines(&told(&["run-1", "run-2"]), "DCGM_FI_DEV_GPU_UTIL{");
        let with = |run: &str| {
            format!(
                r#"{own},run="{run}",tenant="nlp",user="ada",tag_cost_centre="a \"b\"\\\n",tag_cost_centre_="c"}} 97.5"#
            )
        };
        assert_eq!(shared, [with("run-1"), with("run-2")]);
    }

    #[test]
    fn boards_find_each_reading_by_the_names_and_units_of_old_and_new_exporters() {
        let mut told = told(&[]);
        told.sample.devices[0].values = [
            (Quantity::Utilization, 97.5),
            (Quantity::MemoryUsed, 2.0),
            (Quantity::Energy, 1_500.0),
            (Quantity::SmClock, 1_980.0),
            (Quantity::LastXid, 79.0),
            (Quantity::PcieSent, 4_000.0),
            (Quantity::UncorrectedErrors, 1.0),
        ]
        .into();
        let text = text(&told);
        for (name, value) in [
            ("DCGM_FI_DEV_GPU_UTIL", "97.5"),
            ("DCGM_FI_DEV_GPU_UTIL_RATIO", "0.975"),
            ("DCGM_FI_DEV_FB_USED", "2"),
            ("DCGM_FI_DEV_FB_USED_BYTES", "2097152"),
            ("DCGM_FI_DEV_TOTAL_ENERGY_CONSUMPTION", "1500"),
            ("DCGM_FI_DEV_GPU_ENERGY_JOULES_TOTAL", "1.5"),
            ("DCGM_FI_DEV_SM_CLOCK_HERTZ", "1980000000"),
            ("DCGM_FI_DEV_XID_ERRORS", "79"),
            ("DCGM_FI_DEV_XID_ERROR", "79"),
            ("DCGM_FI_PROF_PCIE_TX_BYTES_PER_SECOND", "4000"),
            ("DCGM_FI_DEV_ECC_DBE_VOL_TOTAL", "1"),
        ] {
            let begins = format!("{name}{{");
            let mut lines = text.lines().filter(|line| line.starts_with(&begins));
            let line = lines.next().unwrap_or_else(|| panic!("no {name}"));
            assert!(line.ends_with(&format!("}} {value}")), "{line}");
            assert!(text.contains(&format!("# TYPE {name} ")), "{name}");
        }
        assert!(text.contains("# HELP DCGM_FI_DEV_GPU_UTIL_RATIO GPU utilization\n"));
    }

    #[test]
    fn what_was_not_read_is_not_there_and_a_device_of_which_nothing_is_known_is_neither_up_nor_down()
     {
        let mut told = told(&[]);
        assert!(lines(&told, "DCGM_FI_DEV_POWER_USAGE").is_empty());
        for (condition, up) in [
            (DeviceCondition::Answers, &["1"][..]),
            (DeviceCondition::Lost, &["0"]),
            (DeviceCondition::Unknown, &[]),
        ] {
            told.sample.devices[0].condition = condition;
            let lines = lines(&told, "platform_device_up");
            let values: Vec<_> = lines
                .iter()
                .filter_map(|line| line.rsplit(' ').next())
                .collect();
            assert_eq!(values, up, "{condition:?}");
        }
    }

    #[test]
    fn only_metrics_are_answered_and_only_to_those_who_read() {
        let ask = |method: Method, path: &str| {
            let request = Request::builder()
                .method(method)
                .uri(path)
                .body(())
                .unwrap();
            answer(&request, String::new).status()
        };
        assert_eq!(ask(Method::GET, "/metrics"), StatusCode::OK);
        assert_eq!(
            ask(Method::POST, "/metrics"),
            StatusCode::METHOD_NOT_ALLOWED
        );
        assert_eq!(ask(Method::GET, "/"), StatusCode::NOT_FOUND);
    }
}
