//! Chooses the files that an engine needs. A repository often has the same weights in many formats and quantisations.

use crate::files::glob;
use coordinator_admission::Rejection;
use platform_spec::datasets::DataFile;
use platform_spec::services::Engine;
use std::collections::{BTreeMap, BTreeSet};

/// The quantisation that llama.cpp also takes by default.
const DEFAULT_QUANTISATION: &str = "Q4_K_M";
/// Marks of a second copy of the weights in another precision.
const VARIANTS: [&str; 3] = [".fp32", ".fp16", ".bf16"];
/// Beginnings and endings of the names of weight files, in order of preference.
const MODEL_FILES: &[(&str, &str)] = &[
    ("model", ".safetensors"),
    ("pytorch_model", ".bin"),
    ("", ".safetensors"),
];
const ADAPTER_FILES: &[(&str, &str)] =
    &[("adapter_model", ".safetensors"), ("adapter_model", ".bin")];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Transformers,
    Peft,
    Gguf,
}

/// One model or adapter among the files of a source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Weights {
    pub format: Format,
    /// The file that describes it. For GGUF, the first part of the weights.
    pub config: DataFile,
    /// The path or glob that selects its files.
    pub pattern: String,
    pub size_bytes: u64,
}

impl Weights {
    /// Returns the requested engine if it reads this format, or by default the format's usual one.
    pub fn engine(&self, requested: Option<Engine>) -> Result<Engine, Rejection> {
        match (self.format, requested) {
            (Format::Gguf, None | Some(Engine::LlamaCpp)) => Ok(Engine::LlamaCpp),
            (Format::Gguf, Some(other)) => Err(Rejection::invalid(format!("the weights are GGUF, and --engine {} needs safetensors", other.name())).hint("use --engine llama.cpp")),
            (_, Some(Engine::LlamaCpp)) => Err(Rejection::invalid("llama.cpp needs GGUF weights, and this model has only safetensors or PyTorch files").hint(
                "use --engine vllm, or a GGUF repository of the model; or convert it with llama.cpp's \
                 convert_hf_to_gguf.py, then run: platform models import FILE.gguf NAME",
            )),
            (_, requested) => Ok(requested.unwrap_or(Engine::Vllm)),
        }
    }

    /// Finds a PEFT adapter or a Transformers model in `folder`, which is empty or ends with a slash.
    pub fn in_folder(files: &[DataFile], folder: &str) -> Option<Self> {
        let named = files
            .iter()
            .filter_map(|file| Some((file.path.strip_prefix(folder)?, file)));
        let named: BTreeMap<_, _> = named.collect();
        let paths: BTreeSet<&str> = named.keys().copied().collect();

        let find = |format, config: &str, patterns: &[(&str, &str)]| {
            let config = *named.get(config)?;
            let mut candidates = patterns
                .iter()
                .map(|(start, end)| shards(&paths, start, end));
            let parts = candidates.find(|parts| !parts.is_empty())?;
            let sizes = parts.iter().map(|name| named[name].size_bytes);
            Some(Self {
                format,
                config: config.clone(),
                pattern: format!("{folder}{}", glob(&paths, &parts)),
                size_bytes: sizes.fold(0, u64::saturating_add),
            })
        };
        find(Format::Peft, "adapter_config.json", ADAPTER_FILES)
            .or_else(|| find(Format::Transformers, "config.json", MODEL_FILES))
    }

    /// Finds the GGUF model that `choice` names, by its path or its quantisation. Returns `None` without GGUF files.
    pub fn gguf(files: &[DataFile], choice: Option<&str>) -> Result<Option<Self>, Rejection> {
        let mut models: BTreeMap<&str, Vec<&DataFile>> = BTreeMap::new();
        for file in files {
            // An mmproj file is the image encoder of a model.
            if Some(file.path.as_str()) == choice
                || (file.path.ends_with(".gguf") && !file.path.contains("mmproj"))
            {
                models
                    .entry(split_name(&file.path).0)
                    .or_default()
                    .push(file);
            }
        }
        let wanted = choice.unwrap_or(DEFAULT_QUANTISATION);
        let matches = |name: &&str| match split_name(wanted).0 {
            exact if models.contains_key(exact) => *name == exact,
            _ => has_quantisation(name, wanted) || (choice.is_none() && models.len() == 1),
        };
        let name = match models.keys().copied().filter(matches).collect::<Vec<_>>()[..] {
            [name] => name,
            [] if models.is_empty() => return Ok(None),
            ref found => {
                return Err(Rejection::invalid(format!(
                    "{} GGUF models match {wanted:?}",
                    found.len()
                ))
                .allowed(models.keys().copied().collect::<Vec<_>>().join(", "))
                .hint("choose one by the end of its name, as in hf://ORG/MODEL:Q8_0"));
            }
        };
        let parts = &models[name];
        // Some repositories have a model both as one file and in parts.
        let whole = parts.iter().find(|file| split_name(&file.path).1.is_none());
        let parts = whole.map_or(&parts[..], std::slice::from_ref);
        let pattern = match split_name(&parts[0].path).1 {
            None => parts[0].path.clone(),
            Some(count) if count == parts.len() => format!("{name}-0*-of-{count:05}.gguf"),
            Some(count) => {
                return Err(Rejection::invalid(format!(
                    "found {} of the {count} parts of {name}",
                    parts.len()
                ))
                .hint(
                    "name the repository or folder that has all parts, as in hf://ORG/MODEL:Q8_0",
                ));
            }
        };
        Ok(Some(Self {
            format: Format::Gguf,
            config: parts[0].clone(),
            pattern,
            size_bytes: parts
                .iter()
                .map(|file| file.size_bytes)
                .fold(0, u64::saturating_add),
        }))
    }
}

/// Returns the files of the top folder with that beginning and ending. Variants count only if there are no others.
fn shards<'a>(paths: &BTreeSet<&'a str>, start: &str, end: &str) -> Vec<&'a str> {
    let (variants, plain): (Vec<&str>, Vec<&str>) = paths
        .iter()
        .filter(|name| !name.contains('/') && name.starts_with(start) && name.ends_with(end))
        .partition(|name| VARIANTS.iter().any(|mark| name.contains(mark)));
    if plain.is_empty() { variants } else { plain }
}

/// Splits `NAME-00001-of-00003.gguf` into the name and the number of parts.
fn split_name(path: &str) -> (&str, Option<usize>) {
    let stem = path.strip_suffix(".gguf").unwrap_or(path);
    match stem.rsplitn(4, '-').collect::<Vec<_>>()[..] {
        [count, "of", index, name] if count.len() == 5 && index.len() == 5 => {
            (name, count.parse().ok())
        }
        _ => (stem, None),
    }
}

fn has_quantisation(name: &str, quantisation: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let rest = name.strip_suffix(&quantisation.to_ascii_lowercase());
    rest.is_some_and(|rest| !rest.ends_with(char::is_alphanumeric))
}
