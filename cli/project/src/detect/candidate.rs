//! What a folder of files may be: frameworks, and how a model of one is loaded.

use super::content::Content;
use std::collections::{BTreeMap, BTreeSet};

/// A framework, by the name that it has in the registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Framework {
    /// Hugging Face.
    Transformers,
    /// And Keras.
    Tensorflow,
    /// LightGBM.
    Lightgbm,
    /// XGBoost.
    Xgboost,
    /// scikit-learn, and what is made like it.
    Sklearn,
    /// ONNX.
    Onnx,
    /// PyTorch.
    Pytorch,
    /// Any object with a method `predict`.
    Pickle,
}

impl Framework {
    /// All of them, with the names that people have for them; the first is the registry's.
    pub const ALL: [(Framework, &'static [&'static str]); 8] = [
        (Framework::Transformers, &["transformers", "huggingface"]),
        (Framework::Tensorflow, &["tensorflow", "keras"]),
        (Framework::Lightgbm, &["lightgbm"]),
        (Framework::Xgboost, &["xgboost"]),
        (Framework::Sklearn, &["sklearn", "scikit-learn"]),
        (Framework::Onnx, &["onnx"]),
        (Framework::Pytorch, &["pytorch", "torch"]),
        (Framework::Pickle, &["pickle", "custom"]),
    ];

    /// The registry's name.
    pub fn name(self) -> &'static str {
        let is_self = |(framework, _): &&(Framework, _)| *framework == self;
        Self::ALL
            .iter()
            .find(is_self)
            .map_or("", |(_, names)| names[0])
    }

    /// The registry's names of all of them.
    pub fn names() -> String {
        Self::ALL.map(|(_, names)| names[0]).join(", ")
    }

    /// Reads any of the names.
    pub fn parse(text: &str) -> Option<Self> {
        let has_name = |(_, names): &&(_, &[&str])| names.contains(&text);
        Self::ALL
            .iter()
            .find(has_name)
            .map(|(framework, _)| *framework)
    }
}

/// A file of the folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileInfo {
    /// Relative path, `/` between parts.
    pub path: String,
    /// Its size.
    pub size_bytes: u64,
    /// What it holds.
    pub content: Content,
}

/// What the folder may be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// Of which framework.
    pub framework: Framework,
    /// How sure that is, of 100.
    pub score: u32,
    /// Why: `model.pkl is a pickle of sklearn.pipeline.Pipeline`.
    pub reason: String,
    /// How it is loaded, or why it cannot be.
    pub plan: Result<LoadPlan, LoadProblem>,
}

/// How a model is loaded: fields of its manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoadPlan {
    /// As `platform-server` names formats.
    pub format: &'static str,
    /// What is loaded, within the folder.
    pub path: String,
    /// Class with its module, where the files say it.
    pub class: Option<String>,
    /// Loading it runs code that it brings.
    pub loads_code: bool,
    /// PyTorch: the file with the whole module.
    pub module: Option<String>,
    /// Transformers: the task of its pipeline.
    pub pipeline: Option<&'static str>,
    /// Python files that define classes, by their modules.
    pub sources: Vec<(String, String)>,
    /// Packages that it needs.
    pub packages: BTreeSet<&'static str>,
    /// Releases of packages that wrote it.
    pub versions: BTreeMap<&'static str, String>,
    /// Modules that it needs, and that neither the folder nor a known package brings.
    pub unknown_modules: BTreeSet<String>,
}

/// Why a model cannot be loaded from these files, and what would help.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadProblem {
    /// Why.
    pub reason: String,
    /// What to do.
    pub hint: String,
}

impl Candidate {
    /// The file or folder that is loaded.
    pub fn path(&self) -> &str {
        self.plan.as_ref().map_or("", |plan| &plan.path)
    }

    /// Whether its file is called model, as most people call the one that matters.
    pub fn is_named_model(&self) -> bool {
        let name = self.path().rsplit('/').next().unwrap_or_default();
        name.split('.').next() == Some("model")
    }
}

impl FileInfo {
    /// Its path, and what it holds where that is known.
    pub fn describe(&self) -> String {
        let kind = match &self.content {
            Content::Safetensors => "weights only",
            Content::Gguf => "weights for llama.cpp",
            Content::Python(_) => "code",
            Content::Compressed(_) => "compressed",
            Content::Pickle { .. } => "a pickle",
            _ if self.size_bytes == 0 => "empty",
            _ => return format!("{:?}", self.path),
        };
        format!("{:?} ({kind})", self.path)
    }
}
