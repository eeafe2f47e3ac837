//! Detects a file's format from its content, because extensions are unreliable.
//!
//! Most formats need only the header. [`super::pickle`] and [`super::archive`] bound any further reads.

use super::archive::{self, ZipEntry};
use super::pickle::{self, PickleInfo};
use flate2::bufread::{GzDecoder, ZlibDecoder};
use serde::Deserialize;
use std::io::{self, BufReader, Read, Seek, SeekFrom};

/// Number of bytes read from the start of a file, enough for the header of every supported format.
const HEAD_BYTES: u64 = 64 << 10;
/// Size limit for model configurations and Python sources, which are normally far smaller.
const MAX_TEXT_BYTES: u64 = 1 << 20;
/// Maximum bytes to decompress when inspecting a file, as a guard against decompression bombs.
const MAX_DECOMPRESSED_BYTES: u64 = 16 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// `torch.jit.save`: code with its weights.
    TorchScript,
    /// A file written by `torch.save`.
    Torch(PickleInfo),
    /// A file written by `pickle.dump` or `joblib.dump`.
    Pickle {
        pickled: PickleInfo,
        /// Whether the pickle is compressed, in which case only joblib can load it directly.
        is_compressed: bool,
    },
    /// Data compressed with the named joblib codec, and not inspected.
    Compressed(&'static str),
    /// A scikit-learn model written by `skops.io.dump`.
    Skops,
    /// A `.keras` archive.
    Keras,
    /// HDF5, used by legacy Keras among others.
    Hdf5 {
        /// Whether the file contains a Keras model configuration.
        has_model: bool,
    },
    /// The `saved_model.pb` of a TensorFlow SavedModel folder.
    SavedModel,
    Onnx,
    /// XGBoost's native format.
    Xgboost {
        /// Whether the encoding is JSON rather than UBJSON.
        is_json: bool,
        /// Estimator class that saved the model, such as `XGBClassifier`.
        class: Option<&'static str>,
    },
    /// LightGBM's native format.
    Lightgbm,
    /// A safetensors file, which has weights but no model definition.
    Safetensors,
    /// Weights for llama.cpp and similar runtimes.
    Gguf,
    /// `config.json` of a Transformers model.
    Transformers(TransformersConfig),
    /// Python code, and the classes that it defines.
    Python(Vec<String>),
    Other,
}

/// The fields of `config.json` that detection uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct TransformersConfig {
    /// Transformers classes that can load the model, starting with the class that saved it.
    #[serde(default)]
    pub architectures: Vec<String>,
    /// Model family, such as `bert`.
    pub model_type: Option<String>,
    pub transformers_version: Option<String>,
}

/// Detects the format of a file, using `path` only if the content is ambiguous.
///
/// # Errors
///
/// Fails if the file cannot be read.
pub fn recognise(file: &mut (impl Read + Seek), path: &str) -> io::Result<Content> {
    let size = file.seek(SeekFrom::End(0))?;
    file.rewind()?;
    let mut head = Vec::new();
    file.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    let name = path.rsplit('/').next().unwrap_or_default();
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    if head.starts_with(archive::MAGIC) {
        return recognise_zip(file);
    }
    if head.starts_with(b"\x89HDF\r\n\x1a\n") {
        let marker = b"model_config";
        let has_model = head.windows(marker.len()).any(|bytes| bytes == marker);
        return Ok(Content::Hdf5 { has_model });
    }
    if head.starts_with(b"GGUF") {
        return Ok(Content::Gguf);
    }
    if head.starts_with(b"tree\nversion=") {
        return Ok(Content::Lightgbm);
    }
    if let Some(is_json) = detect_xgboost(&head) {
        let class = xgboost_class(&head);
        return Ok(Content::Xgboost { is_json, class });
    }
    if is_safetensors(&head, size) {
        return Ok(Content::Safetensors);
    }
    if name == "saved_model.pb" && head.starts_with(&[0x08, 0x01, 0x12]) {
        return Ok(Content::SavedModel);
    }
    if is_onnx(&head, size) {
        return Ok(Content::Onnx);
    }
    if extension == "py" && size <= MAX_TEXT_BYTES {
        return Ok(Content::Python(classes(&read_all(file)?)));
    }
    if name == "config.json" && size <= MAX_TEXT_BYTES {
        let config = serde_json::from_slice::<TransformersConfig>(&read_all(file)?);
        let config = config
            .ok()
            .filter(|config| config.model_type.is_some() || !config.architectures.is_empty());
        return Ok(config.map_or(Content::Other, Content::Transformers));
    }
    if let Some(codec) = compression_codec(&head) {
        return Ok(Content::Compressed(codec));
    }
    file.rewind()?;
    let mut file = BufReader::new(file);
    let mut is_compressed = false;
    let pickled = match head.as_slice() {
        [0x1f, 0x8b, ..] => {
            is_compressed = true;
            scan_compressed(GzDecoder::new(file))?
        }
        [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..] => {
            is_compressed = true;
            scan_compressed(ZlibDecoder::new(file))?
        }
        _ if head.starts_with(TORCH_LEGACY_MAGIC) => {
            // Skip the three leading pickles: magic number, protocol version and system information.
            for _ in 0..3 {
                pickle::scan(&mut file)?;
            }
            return Ok(Content::Torch(pickle::scan(&mut file)?));
        }
        // Pickle protocols 2 to 5 have a magic number. Protocols 0 and 1 are recognised only by file extension.
        [0x80, 2..=5, ..] => pickle::scan(&mut file)?,
        _ if ["pkl", "pickle", "joblib", "sav"].contains(&extension) => pickle::scan(&mut file)?,
        _ => return Ok(Content::Other),
    };
    let is_pickle = pickled.is_complete || !pickled.imports.is_empty();
    Ok(match is_pickle {
        true => Content::Pickle {
            pickled,
            is_compressed,
        },
        false => Content::Other,
    })
}

/// Magic number of the `torch.save` format that predates zip archives.
const TORCH_LEGACY_MAGIC: &[u8] = b"\x80\x02\x8a\x0a\x6c\xfc\x9c\x46\xf9\x20\x6a\xa8\x50\x19.";

fn recognise_zip(file: &mut (impl Read + Seek)) -> io::Result<Content> {
    let entries = archive::entries(file)?;
    let has = |name: &str| entries.iter().any(|entry| entry.name == name);
    if has("schema.json") {
        return Ok(Content::Skops);
    }
    if has("config.json") && has("model.weights.h5") {
        return Ok(Content::Keras);
    }
    // Ignore the first path component: PyTorch puts all entries in one folder named after the file.
    let find_nested = |name: &str| -> Option<&ZipEntry> {
        let is_match = |entry: &&ZipEntry| {
            entry
                .name
                .split_once('/')
                .is_some_and(|(_, rest)| rest == name)
        };
        entries.iter().find(is_match)
    };
    let Some(pickled) = find_nested("data.pkl") else {
        return Ok(Content::Other);
    };
    if find_nested("constants.pkl").is_some() {
        return Ok(Content::TorchScript);
    }
    Ok(match archive::open(file, pickled)? {
        Some(entry) => Content::Torch(pickle::scan(&mut BufReader::new(entry))?),
        None => Content::Other,
    })
}

/// Scans a compressed pickle while decompressing it. A truncated stream gives a partial result.
fn scan_compressed(stream: impl Read) -> io::Result<PickleInfo> {
    use io::ErrorKind::{InvalidData, InvalidInput};
    let mut stream = BufReader::new(stream.take(MAX_DECOMPRESSED_BYTES));
    match pickle::scan(&mut stream) {
        // Return an empty result for these errors, which mean corrupt data rather than an I/O failure.
        Err(error) if matches!(error.kind(), InvalidInput | InvalidData) => {
            Ok(PickleInfo::default())
        }
        scanned => scanned,
    }
}

fn read_all(file: &mut (impl Read + Seek)) -> io::Result<Vec<u8>> {
    file.rewind()?;
    let mut bytes = Vec::new();
    file.take(MAX_TEXT_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Detects the joblib compression codecs that this module does not decompress.
fn compression_codec(head: &[u8]) -> Option<&'static str> {
    let known: [(&[u8], &str); 4] = [
        (b"\xfd7zXZ\x00", "xz"),
        (b"BZh", "bzip2"),
        (b"\x04\x22\x4d\x18", "lz4"),
        (b"\x5d\x00\x00", "lzma"),
    ];
    known
        .into_iter()
        .find(|(magic, _)| head.starts_with(magic))
        .map(|(_, name)| name)
}

/// Detects XGBoost by its leading `learner` key. Returns `Some(true)` for JSON and `Some(false)` for UBJSON.
fn detect_xgboost(head: &[u8]) -> Option<bool> {
    const UBJSON: &[u8] = b"{L\x00\x00\x00\x00\x00\x00\x00\x07learner{";
    if head.starts_with(UBJSON) {
        return Some(false);
    }
    let text: Vec<u8> = head
        .iter()
        .take(200)
        .copied()
        .filter(|byte| !byte.is_ascii_whitespace())
        .collect();
    text.starts_with(b"{\"learner\":{").then_some(true)
}

/// Infers the class from the `_estimator_type` attribute that XGBoost's scikit-learn wrappers save.
fn xgboost_class(head: &[u8]) -> Option<&'static str> {
    let text = String::from_utf8_lossy(head);
    let (_, tail) = text.split_once("_estimator_type")?;
    let kind = tail.trim_start_matches(|c: char| !c.is_ascii_alphabetic());
    [
        ("classifier", "XGBClassifier"),
        ("regressor", "XGBRegressor"),
        ("ranker", "XGBRanker"),
    ]
    .into_iter()
    .find(|(estimator_type, _)| kind.starts_with(estimator_type))
    .map(|(_, class)| class)
}

/// Returns whether the file starts with the length-prefixed JSON header of the safetensors format.
fn is_safetensors(head: &[u8], size: u64) -> bool {
    let length = head.first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
    length.is_some_and(|length| (2..size).contains(&length)) && head[8..].starts_with(b"{\"")
}

/// Checks that the protobuf fields up to the graph match an ONNX `ModelProto`.
fn is_onnx(head: &[u8], size: u64) -> bool {
    /// Tag of `ir_version`, the first field in the file.
    const IR_VERSION: u64 = 0x08;
    /// Tags of `producer_name`, `producer_version`, `domain` and `doc_string`.
    const STRING_FIELDS: [u64; 4] = [0x12, 0x1a, 0x22, 0x32];
    const MODEL_VERSION: u64 = 0x28;
    const GRAPH: u64 = 0x3a;
    let mut rest = head;
    let version = (varint(&mut rest), varint(&mut rest));
    if !matches!(version, (Some(IR_VERSION), Some(1..=100))) {
        return false;
    }
    while let (Some(field), Some(value)) = (varint(&mut rest), varint(&mut rest)) {
        match field {
            GRAPH => return value > 0 && value < size,
            MODEL_VERSION => {}
            text if STRING_FIELDS.contains(&text) => {
                let length = usize::try_from(value).unwrap_or(usize::MAX);
                rest = rest.get(length..).unwrap_or_default();
            }
            _ => return false,
        }
    }
    false
}

/// Decodes a protobuf varint and advances `rest`.
fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for index in 0..9 {
        let (byte, tail) = rest.split_first()?;
        *rest = tail;
        number |= u64::from(byte & 0x7f) << (7 * index);
        if *byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Returns the names of the top-level classes in Python source.
fn classes(code: &[u8]) -> Vec<String> {
    let code = String::from_utf8_lossy(code);
    let class = |line: &str| {
        let name = line.strip_prefix("class ")?.trim_start();
        let end = name.find(|c: char| !(c.is_alphanumeric() || c == '_'))?;
        Some(name[..end].to_owned()).filter(|name| !name.is_empty())
    };
    code.lines().filter_map(class).collect()
}
