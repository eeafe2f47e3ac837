//! Selects the files of a Transformers repository that a node fetches: all except those known to be redundant.
//!
//! A missing file can change a model's output without an error. For example, an embedding model without
//! `1_Pooling/config.json` pools differently. An unneeded file only costs a download.

use std::collections::BTreeSet;

/// Exports for other runtimes, and training logs and checkpoints. A number may follow the name.
const REDUNDANT_FOLDERS: &str =
    "onnx openvino coreml metal mlx original runs checkpoint- last-checkpoint global_step";
/// Weights for other runtimes, and the media of the model card.
const REDUNDANT_EXTENSIONS: &str =
    "onnx onnx_data gguf h5 msgpack ot tflite mlmodel nemo png jpg jpeg gif svg mp4 pdf";
/// Beginnings of the names of other files that no engine reads.
const REDUNDANT_NAMES: &str =
    ".git README openvino_ optimizer.pt optimizer.bin scheduler.pt rng_state training_args.bin";
/// Beginnings of the names of a model's main weights, in any format.
const WEIGHT_NAMES: &str = "model pytorch_model consolidated adapter_model";
const PICKLE_EXTENSIONS: &str = "bin pt pth ckpt";
/// A data source has at most 2,048 bytes, including the repository and the commit.
const MAX_GLOB_BYTES: usize = 1700;

/// Returns a glob for the needed files among `paths`. `weights` are the chosen weights in the top folder.
pub(crate) fn glob(paths: &BTreeSet<&str>, weights: &[&str]) -> String {
    let (needed, redundant): (Vec<&str>, Vec<&str>) = paths.iter().partition(|path| {
        weights.contains(path) || !(is_unused(path) || is_duplicate(path, paths, weights))
    });

    // Globs have no negation, so this lists what remains.
    let mut patterns = BTreeSet::new();
    let mut length = 0;
    for path in needed {
        let pattern = widest_pattern(path, &redundant);
        let added = pattern.len() + 1;
        if patterns.insert(pattern) {
            length += added;
        }
        if length > MAX_GLOB_BYTES {
            return "**".to_owned();
        }
    }
    // Only a path with a star is a glob.
    patterns.insert("*.json".to_owned());
    format!("{{{}}}", Vec::from_iter(patterns).join(","))
}

/// Splits a path into its folder with the last slash, its name and its extension.
fn split(path: &str) -> (&str, &str, &str) {
    let (folder, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    (folder, name, extension)
}

fn is_among(word: &str, words: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}

fn starts_with_any(name: &str, beginnings: &str) -> bool {
    beginnings.split(' ').any(|start| name.starts_with(start))
}

fn is_unused(path: &str) -> bool {
    let (folder, name, extension) = split(path);
    let mut folders = folder.split('/');
    let is_in_unused_folder =
        folders.any(|name| is_among(name.trim_end_matches(char::is_numeric), REDUNDANT_FOLDERS));

    // Custom code may import a module of any name.
    extension != "py"
        && (is_in_unused_folder
            || is_among(extension, REDUNDANT_EXTENSIONS)
            || starts_with_any(name, REDUNDANT_NAMES))
}

/// Whether a file has weights that are also fetched in another format.
fn is_duplicate(path: &str, paths: &BTreeSet<&str>, weights: &[&str]) -> bool {
    let (folder, name, extension) = split(path);
    let is_main = starts_with_any(name, WEIGHT_NAMES);
    if extension == "safetensors" {
        // Engines ignore PyTorch weights as soon as the folder has any safetensors file.
        let hides_weights = weights.iter().any(|chosen| chosen.ends_with(".bin"));
        return folder.is_empty() && (is_main || hides_weights);
    }
    if !is_main || !is_among(extension, PICKLE_EXTENSIONS) {
        return false;
    }

    let stem = name
        .trim_start_matches("pytorch_")
        .trim_end_matches(extension);
    folder.is_empty() || paths.contains(format!("{folder}{stem}safetensors").as_str())
}

/// Returns the most general pattern that matches `path` and no redundant file.
fn widest_pattern(path: &str, redundant: &[&str]) -> String {
    // `redundant` is sorted.
    let starting_with = |start: &str| {
        let rest = &redundant[redundant.partition_point(|other| *other < start)..];
        &rest[..rest.partition_point(|other| other.starts_with(start))]
    };
    for (slash, _) in path.match_indices('/') {
        let folder = &path[..=slash];
        if starting_with(folder).is_empty() {
            return format!("{}**", literal(folder));
        }
    }

    let (folder, name, extension) = split(path);
    let Some((stem, _)) = name.rsplit_once('.') else {
        return literal(path);
    };
    let is_similar = |other: &&str| {
        let (other_folder, _, other_extension) = split(other);
        other_folder == folder && other_extension == extension
    };
    let before_shard_number = stem.split(char::is_numeric).next().unwrap_or_default();
    for start in [folder, &format!("{folder}{before_shard_number}")] {
        if !starting_with(start).iter().any(is_similar) {
            return format!("{}*.{}", literal(start), literal(extension));
        }
    }
    literal(path)
}

/// Replaces the characters that have a meaning in a glob with the wildcard for one character.
fn literal(text: &str) -> String {
    text.replace(['*', '[', ']', '{', '}', ',', '\\'], "?")
}
