//! Parses and validates the node and pod CSV files of openb traces.

use coordinator_admission::{DeviceDescription, DeviceTopology, NodeDescription};
use coordinator_core::nodes::Node;
use coordinator_scheduler::placement::Shape;
use platform_spec::{DeviceId, NodeName, PoolName};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

/// Runtime of every node and pod, because traces do not specify one.
const RUNTIME: &str = "process";
/// Sanity limits, far above any real machine.
const MAX_CPU_MILLI: u64 = 1_000_000_000;
const MAX_MEMORY_MIB: u64 = 1 << 40;
const MAX_GPUS: u64 = 1_024;
const WHOLE_GPU_MILLI: u64 = 1_000;

/// Errors from reading or replaying a placement trace.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TraceError {
    #[error("{file} has no column {column:?}")]
    Column {
        file: &'static str,
        column: &'static str,
        present: Vec<String>,
    },
    #[error("line {line} of {file}: {column} is {given:?}, and must be {allowed}")]
    Field {
        file: &'static str,
        /// 1-based line number.
        line: u64,
        column: &'static str,
        given: String,
        allowed: String,
    },
    #[error("line {line} of {file}: duplicate name {name:?}")]
    DuplicateName {
        file: &'static str,
        /// 1-based line number.
        line: u64,
        name: String,
    },
    #[error("{file} has no rows")]
    Empty { file: &'static str },
    #[error("pod {name:?} not found in the pod list")]
    UnknownPod { name: String },
    #[error("line {line} of the arrivals is {given:?}, and must be <index>,<pod name>")]
    Arrival {
        /// 1-based line number.
        line: u64,
        given: String,
    },
    /// Invalid CSV, or an I/O error.
    #[error("{file}: {reason}")]
    Unreadable { file: &'static str, reason: String },
}

impl TraceError {
    pub(super) fn io(file: &'static str, error: &std::io::Error) -> Self {
        Self::Unreadable {
            file,
            reason: error.to_string(),
        }
    }

    pub(super) fn arrival(line: u64, given: &str) -> Self {
        Self::Arrival {
            line,
            given: given.chars().take(80).collect(),
        }
    }

    /// Returns a hint for errors whose fix is not obvious.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Column { present, .. } => Some(format!("its columns are {}", present.join(", "))),
            Self::UnknownPod { .. } => Some(
                "set --pods to the pod list that was used to generate the arrivals file".to_owned(),
            ),
            _ => None,
        }
    }
}

/// The nodes of a trace. Node names and GPU models are replaced by numbers, because a trace does not follow the
/// platform's rules for names or for matching GPU models.
pub struct Nodes {
    nodes: Vec<Node>,
    names: Vec<String>,
    models: BTreeMap<String, usize>,
}

impl Nodes {
    pub(super) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter()
    }

    pub(super) fn capacity_milli(&self) -> u64 {
        let gpus: usize = self.nodes.iter().map(|node| node.devices.len()).sum();
        gpus as u64 * WHOLE_GPU_MILLI
    }

    pub(super) fn original_name(&self, name: &NodeName) -> &str {
        self.number(name)
            .and_then(|number| self.names.get(number))
            .map_or("", String::as_str)
    }

    pub(super) fn gpu_number(&self, name: &NodeName, device: &DeviceId) -> Option<usize> {
        let node = self.nodes.get(self.number(name)?)?;
        let mut devices = node.description.devices.iter();
        devices.position(|description| description.id == *device)
    }

    fn number(&self, name: &NodeName) -> Option<usize> {
        name.as_str().strip_prefix("node-")?.parse().ok()
    }
}

pub struct Pods {
    shapes: BTreeMap<String, Shape>,
}

impl Pods {
    /// Returns a pod's resource request. Fails if the pod is unknown.
    pub fn shape(&self, name: &str) -> Result<&Shape, TraceError> {
        self.shapes.get(name).ok_or_else(|| TraceError::UnknownPod {
            name: name.chars().take(80).collect(),
        })
    }

    pub(super) fn shapes(&self) -> impl Iterator<Item = &Shape> {
        self.shapes.values()
    }
}

/// Reads the columns `sn`, `cpu_milli`, `memory_mib`, `gpu` and `model`. Fails on a missing column, an invalid number
/// or a duplicate name.
pub fn read_nodes(input: impl Read) -> Result<Nodes, TraceError> {
    let mut table = CsvTable::open("nodes", input)?;
    let columns = ["sn", "cpu_milli", "memory_mib", "gpu", "model"];
    let [name, cpu, memory, gpu, model] = table.columns(columns)?;
    let mut nodes = Nodes {
        nodes: Vec::new(),
        names: Vec::new(),
        models: BTreeMap::new(),
    };
    let mut seen = BTreeSet::new();
    while let Some(row) = table.next()? {
        let traced = row.name(name, &mut seen)?;
        let gpus = row.number(gpu, MAX_GPUS)?;
        let next = nodes.models.len();
        let model = *nodes
            .models
            .entry(row.text(model).to_owned())
            .or_insert(next);
        let cpu_milli = row.number(cpu, MAX_CPU_MILLI)?;
        let memory_mib = row.number(memory, MAX_MEMORY_MIB)?;
        let number = nodes.nodes.len();
        nodes.names.push(traced);
        let described = describe(number, model, gpus, cpu_milli, memory_mib);
        nodes.nodes.push(Node::new(described));
    }
    if nodes.nodes.is_empty() {
        return Err(TraceError::Empty { file: "nodes" });
    }
    Ok(nodes)
}

fn describe(
    number: usize,
    model: usize,
    gpus: u64,
    cpu_milli: u64,
    memory_mib: u64,
) -> NodeDescription {
    NodeDescription {
        name: NodeName::new(&format!("node-{number}")).expect("generated name is valid"),
        pool: PoolName::default_pool(),
        boot_id: "trace".to_owned(),
        devices: (0..gpus)
            .map(|index| DeviceDescription {
                id: DeviceId(index.to_string().into()),
                index: index as u32,
                model: model_name(model),
                // Use 0: traces do not record GPU memory sizes, and their pods request no GPU memory.
                memory_mib: 0,
                simulated: true,
                wiring: DeviceTopology::default(),
            })
            .collect(),
        cpu_milli,
        memory_mib,
        runtimes: BTreeSet::from([RUNTIME.to_owned()]),
        agent_version: String::new(),
        rack: None,
        gang_address: None,
        address: None,
    }
}

/// Reads the columns `name`, `cpu_milli`, `memory_mib`, `num_gpu`, `gpu_milli` and optionally `gpu_spec` (models
/// separated by `|`; empty means any). Fails like [`read_nodes`].
pub fn read_pods(input: impl Read, nodes: &Nodes) -> Result<Pods, TraceError> {
    let mut table = CsvTable::open("pods", input)?;
    let columns = ["name", "cpu_milli", "memory_mib", "num_gpu", "gpu_milli"];
    let [name, cpu, memory, num_gpu, gpu_milli] = table.columns(columns)?;
    let models = table.column("gpu_spec");
    let mut shapes = BTreeMap::new();
    let mut seen = BTreeSet::new();
    while let Some(row) = table.next()? {
        let name = row.name(name, &mut seen)?;
        let devices = row.number(num_gpu, MAX_GPUS)?;
        let share_milli = if devices > 0 {
            row.number(gpu_milli, WHOLE_GPU_MILLI)?
        } else {
            WHOLE_GPU_MILLI
        };
        if share_milli == 0 {
            return Err(row.invalid_field(gpu_milli, "from 1 to 1000 where num_gpu is not 0"));
        }
        let mut gpu_models: Vec<String> = models
            .filter(|_| devices > 0)
            .map(|column| row.text(column).split('|'))
            .into_iter()
            .flatten()
            .filter(|model| !model.is_empty())
            // Map an unknown GPU model to a number that matches no node.
            .map(|model| model_name(nodes.models.get(model).copied().unwrap_or(usize::MAX)))
            .collect();
        gpu_models.sort();
        gpu_models.dedup();
        let shape = Shape {
            devices: devices as u32,
            share_milli: share_milli as u32,
            gpu_memory_mib: None,
            gpu_memory_ceiling_mib: None,
            gpu_memory_reserve_mib: 0,
            gpu_models,
            only_model: None,
            memory_share: None,
            cpu_milli: row.number(cpu, MAX_CPU_MILLI)?,
            memory_mib: row.number(memory, MAX_MEMORY_MIB)?,
            runtime: RUNTIME,
        };
        shapes.insert(name, shape);
    }
    if shapes.is_empty() {
        return Err(TraceError::Empty { file: "pods" });
    }
    Ok(Pods { shapes })
}

fn model_name(number: usize) -> String {
    format!("model{number}")
}

#[derive(Clone, Copy)]
struct Column {
    position: usize,
    name: &'static str,
}

struct CsvTable<R> {
    file: &'static str,
    reader: csv::Reader<R>,
    header: Vec<String>,
}

struct Row {
    file: &'static str,
    line: u64,
    record: csv::StringRecord,
}

impl<R: Read> CsvTable<R> {
    fn open(file: &'static str, input: R) -> Result<Self, TraceError> {
        let mut reader = csv::Reader::from_reader(input);
        let header = reader
            .headers()
            .map_err(|error| csv_error(file, &error))?
            .iter()
            .map(|name| name.trim().trim_start_matches('\u{feff}').to_owned())
            .collect();
        Ok(Self {
            file,
            reader,
            header,
        })
    }

    fn column(&self, name: &'static str) -> Option<Column> {
        let position = self.header.iter().position(|present| present == name)?;
        Some(Column { position, name })
    }

    fn columns<const N: usize>(&self, names: [&'static str; N]) -> Result<[Column; N], TraceError> {
        let mut columns = [Column {
            position: 0,
            name: "",
        }; N];
        for (column, name) in columns.iter_mut().zip(names) {
            *column = self.column(name).ok_or_else(|| TraceError::Column {
                file: self.file,
                column: name,
                present: self.header.clone(),
            })?;
        }
        Ok(columns)
    }

    fn next(&mut self) -> Result<Option<Row>, TraceError> {
        let mut record = csv::StringRecord::new();
        let more = self.reader.read_record(&mut record);
        let more = more.map_err(|error| csv_error(self.file, &error))?;
        Ok(more.then(|| Row {
            file: self.file,
            line: record.position().map_or(0, csv::Position::line),
            record,
        }))
    }
}

impl Row {
    fn text(&self, column: Column) -> &str {
        self.record.get(column.position).unwrap_or_default().trim()
    }

    fn invalid_field(&self, column: Column, allowed: &str) -> TraceError {
        TraceError::Field {
            file: self.file,
            line: self.line,
            column: column.name,
            given: self.text(column).chars().take(80).collect(),
            allowed: allowed.to_owned(),
        }
    }

    fn number(&self, column: Column, max: u64) -> Result<u64, TraceError> {
        let number = self.text(column).parse::<u64>().ok();
        number
            .filter(|number| *number <= max)
            .ok_or_else(|| self.invalid_field(column, &format!("a whole number from 0 to {max}")))
    }

    /// Reads a name that must be unique and need no CSV quoting.
    fn name(&self, column: Column, seen: &mut BTreeSet<String>) -> Result<String, TraceError> {
        let name = self.text(column);
        if name.is_empty() || name.contains([',', '"', '\n', '\r']) {
            return Err(self.invalid_field(column, "a name without commas, quotes or line breaks"));
        }
        if !seen.insert(name.to_owned()) {
            return Err(TraceError::DuplicateName {
                file: self.file,
                line: self.line,
                name: name.chars().take(80).collect(),
            });
        }
        Ok(name.to_owned())
    }
}

fn csv_error(file: &'static str, error: &csv::Error) -> TraceError {
    TraceError::Unreadable {
        file,
        reason: error.to_string(),
    }
}
