//! What each file may be the model of, and how that would be loaded: one rule for each format.

use super::candidate::{Candidate, Framework, Plan, Seen, Unusable};
use super::content::{Content, TransformersConfig};
use super::packages;
use super::pickle::{Name, Pickled};
use std::collections::BTreeSet;

/// Modules of Python itself that pickles name.
const OF_PYTHON: &[&str] = &[
    "__builtin__",
    "_codecs",
    "_io",
    "abc",
    "array",
    "builtins",
    "collections",
    "copy_reg",
    "copyreg",
    "datetime",
    "decimal",
    "enum",
    "fractions",
    "functools",
    "itertools",
    "logging",
    "math",
    "operator",
    "pathlib",
    "random",
    "re",
    "string",
    "types",
    "typing",
    "uuid",
    "zoneinfo",
];
/// Ends of the names of scikit-learn's classes that change inputs and predict nothing.
const PREPARES_INPUTS: &[&str] = &[
    "Scaler",
    "Encoder",
    "Vectorizer",
    "Imputer",
    "Transformer",
    "Binarizer",
    "Discretizer",
    "Selector",
];
/// What PyTorch's weights are made of; a module is named before any of these.
const OF_WEIGHTS: &[&str] = &["collections", "torch", "torch._utils"];

/// Every candidate, in the order of the files.
pub fn candidates(seen: &[Seen]) -> Vec<Candidate> {
    seen.iter().flat_map(|file| of_file(file, seen)).collect()
}

fn one(
    file: &Seen,
    framework: Framework,
    score: u32,
    what: &str,
    plan: Result<Plan, Unusable>,
) -> Vec<Candidate> {
    vec![Candidate {
        framework,
        score,
        reason: format!("{:?} is {what}", file.path),
        plan,
    }]
}

/// The plan of a model that is this one file.
fn simple(file: &Seen, format: &'static str, packages: &[&'static str]) -> Result<Plan, Unusable> {
    Ok(Plan {
        format,
        path: file.path.clone(),
        packages: packages.iter().copied().collect(),
        ..Plan::default()
    })
}

fn of_file(file: &Seen, all: &[Seen]) -> Vec<Candidate> {
    let path = &file.path;
    let one = |framework, score, what: &str, plan| one(file, framework, score, what, plan);
    let simple = |format, packages: &[&'static str]| simple(file, format, packages);
    match &file.content {
        Content::Transformers(config) => {
            let plan = transformers(file, config, all);
            let has_tokenizer = has_tokenizer(folder(path), all);
            let score = if has_tokenizer { 100 } else { 95 };
            let what = "the configuration of a model for transformers";
            one(Framework::Transformers, score, what, plan)
        }
        Content::TorchScript => {
            let plan = simple("torchscript", &["torch", "numpy"]).map(|plan| Plan {
                loads_code: true,
                ..plan
            });
            one(Framework::Pytorch, 90, "TorchScript", plan)
        }
        Content::Torch(pickled) => {
            let what = match pickled.class() {
                Some(class) if is_module(pickled) => {
                    format!("a module {}, saved by torch.save", class.whole())
                }
                _ => "written by torch.save".to_owned(),
            };
            one(Framework::Pytorch, 88, &what, torch(file, pickled, all))
        }
        Content::SavedModel => {
            let plan = simple("saved_model", &["tensorflow"]).map(|plan| Plan {
                path: folder(path).unwrap_or(".").to_owned(),
                ..plan
            });
            one(Framework::Tensorflow, 85, "a SavedModel", plan)
        }
        Content::Keras => {
            let plan = ends_in(path, &[".keras"]).and_then(|()| simple("keras", &["tensorflow"]));
            one(Framework::Tensorflow, 84, "a model of Keras", plan)
        }
        Content::Hdf5 { has_model: true } => {
            let plan =
                ends_in(path, &[".h5", ".hdf5"]).and_then(|()| simple("keras", &["tensorflow"]));
            one(Framework::Tensorflow, 70, "a model of Keras in HDF5", plan)
        }
        Content::Hdf5 { has_model: false } => {
            let plan = Err(Unusable {
                why: "no model is described in it".to_owned(),
                hint: "save the model itself, and not its weights: model.save(\"model.keras\")"
                    .to_owned(),
            });
            one(Framework::Tensorflow, 70, "HDF5", plan)
        }
        Content::Onnx => one(
            Framework::Onnx,
            80,
            "ONNX",
            simple("onnx", &["onnxruntime", "numpy"]),
        ),
        Content::Xgboost { is_json, class } => {
            let plan = xgboost(file, *is_json, *class);
            one(Framework::Xgboost, 78, "a model of XGBoost", plan)
        }
        Content::Lightgbm => one(
            Framework::Lightgbm,
            77,
            "a model of LightGBM",
            simple("text", &["lightgbm"]),
        ),
        Content::Skops => one(
            Framework::Sklearn,
            76,
            "a model of scikit-learn, saved by skops",
            simple("skops", &["scikit-learn", "skops"]),
        ),
        Content::Pickle { pickled, is_packed } => pickles(file, pickled, *is_packed, all),
        Content::Packed(by) => packed(file, by),
        Content::Safetensors | Content::Gguf | Content::Python(_) | Content::Other => Vec::new(),
    }
}

fn xgboost(file: &Seen, is_json: bool, class: Option<&str>) -> Result<Plan, Unusable> {
    let (format, ending) = match is_json {
        true => ("json", ".json"),
        false => ("ubj", ".ubj"),
    };
    ends_in(&file.path, &[ending])?;
    let mut plan = simple(file, format, &["xgboost"])?;
    plan.class = Some(format!("xgboost.{}", class.unwrap_or("Booster")));
    // Its classes of scikit-learn's kind do not work without it.
    plan.packages.extend(class.map(|_| "scikit-learn"));
    Ok(plan)
}

/// Which framework wrote a packed file cannot be seen: it may be either, and --framework says which.
fn packed(file: &Seen, by: &str) -> Vec<Candidate> {
    let what = format!("packed by {by}, and was not looked into");
    let frameworks = [
        (Framework::Sklearn, &["joblib", "scikit-learn"][..]),
        (Framework::Pickle, &["joblib"]),
    ];
    let candidates = frameworks.into_iter().flat_map(|(framework, packages)| {
        let plan = simple(file, "joblib", packages).map(|plan| Plan {
            loads_code: true,
            ..plan
        });
        one(file, framework, 20, &what, plan)
    });
    candidates.collect()
}

/// The folder of a path, if it is in one.
fn folder(path: &str) -> Option<&str> {
    path.rsplit_once('/').map(|(folder, _)| folder)
}

/// Some libraries go by a file's name alone.
fn ends_in(path: &str, endings: &[&str]) -> Result<(), Unusable> {
    if endings.iter().any(|ending| path.ends_with(ending)) {
        return Ok(());
    }
    Err(Unusable {
        why: format!(
            "it is only read from a file that ends in {}",
            endings.join(" or ")
        ),
        hint: "rename it".to_owned(),
    })
}

/// Names of the files beside a model.
fn beside<'a>(place: Option<&'a str>, all: &'a [Seen]) -> impl Iterator<Item = &'a str> {
    all.iter()
        .filter(move |file| folder(&file.path) == place)
        .map(|file| file.path.rsplit('/').next().unwrap_or_default())
}

fn has_tokenizer(place: Option<&str>, all: &[Seen]) -> bool {
    let of_tokenizers = [
        "tokenizer.json",
        "tokenizer_config.json",
        "vocab.txt",
        "vocab.json",
        "spiece.model",
        "tokenizer.model",
    ];
    beside(place, all).any(|name| of_tokenizers.contains(&name))
}

/// What a class of Transformers is for, by the end of its name.
fn task_of(class: &str, tasks: &[(&str, &'static str)]) -> Option<&'static str> {
    let task = tasks.iter().find(|(end, _)| class.ends_with(end))?;
    Some(task.1)
}

fn transformers(file: &Seen, config: &TransformersConfig, all: &[Seen]) -> Result<Plan, Unusable> {
    let place = folder(&file.path);
    let has = |wanted: &[&str]| beside(place, all).any(|name| wanted.contains(&name));
    let is_weights = |name: &str| {
        (name.starts_with("model") || name.starts_with("pytorch_model"))
            && (name.ends_with(".safetensors") || name.ends_with(".bin"))
    };
    if !beside(place, all).any(is_weights) {
        return Err(Unusable {
            why: "there are no weights for PyTorch beside it".to_owned(),
            hint: "save the model with model.save_pretrained(DIR), and its tokenizer too"
                .to_owned(),
        });
    }
    let class = config.architectures.first();
    let mut plan = Plan {
        format: "save_pretrained",
        path: place.unwrap_or(".").to_owned(),
        class: class.map(|class| format!("transformers.{class}")),
        packages: ["torch", "transformers"].into(),
        ..Plan::default()
    };
    if let Some(version) = &config.transformers_version {
        plan.versions.insert("transformers", version.clone());
    }
    if has(&["modules.json"]) {
        // What the network answers is only where its vectors for texts begin.
        plan.class = Some("sentence_transformers.SentenceTransformer".to_owned());
        plan.packages.insert("sentence-transformers");
        return Ok(plan);
    }
    if has(&["preprocessor_config.json"]) {
        let answers_pictures = [
            ("ForImageClassification", "image-classification"),
            ("ForObjectDetection", "object-detection"),
        ];
        plan.pipeline = class.and_then(|class| task_of(class, &answers_pictures));
        if plan.pipeline.is_some() {
            plan.packages.insert("pillow");
        }
    }
    if has_tokenizer(place, all) {
        // Numbers for each word of the vocabulary are no answer to a text.
        let answers_texts = [
            ("ForCausalLM", "text-generation"),
            ("ForTokenClassification", "token-classification"),
            ("ForMaskedLM", "fill-mask"),
            ("ForQuestionAnswering", "question-answering"),
        ];
        plan.pipeline = class.and_then(|class| task_of(class, &answers_texts));
        if !has(&["tokenizer.json"]) && has(&["spiece.model", "tokenizer.model"]) {
            plan.packages.insert("sentencepiece");
        }
    }
    Ok(plan)
}

/// Whether `torch.save` was given a module, and not weights or a checkpoint with all kinds of things.
fn is_module(pickled: &Pickled) -> bool {
    let is_of_weights = |name: &Name| OF_WEIGHTS.contains(&name.module.as_str());
    pickled.plain.is_none() && pickled.class().is_some_and(|first| !is_of_weights(first))
}

fn torch(file: &Seen, pickled: &Pickled, all: &[Seen]) -> Result<Plan, Unusable> {
    if !is_module(pickled) {
        return Err(Unusable {
            why: "it holds weights without the model that they are of".to_owned(),
            hint: "save the model itself: torch.jit.script(model).save(\"model.pt\"), or \
                   torch.save(model, \"model.pt\")"
                .to_owned(),
        });
    }
    let name = file.path.rsplit('/').next().unwrap_or_default();
    let plan = Plan {
        // The module is read whole, wherever its weights are.
        format: "state_dict",
        path: file.path.clone(),
        module: Some(name.to_owned()),
        packages: ["numpy", "torch"].into(),
        ..Plan::default()
    };
    with_imports(plan, pickled, all)
}

fn pickles(file: &Seen, pickled: &Pickled, is_packed: bool, all: &[Seen]) -> Vec<Candidate> {
    // A class that cloudpickle took along is named nowhere.
    let is_by_value = pickled
        .names
        .first()
        .is_some_and(|first| first.package() == "cloudpickle");
    let class = pickled.class().filter(|_| !is_by_value);
    let framework = match class.map(Name::package) {
        Some("sklearn" | "imblearn") => Framework::Sklearn,
        Some("xgboost") => Framework::Xgboost,
        Some("lightgbm") => Framework::Lightgbm,
        _ => Framework::Pickle,
    };
    let what = match (pickled.plain, class) {
        (Some(plain), _) => format!("a pickle of {plain}"),
        (None, Some(class)) => format!("a pickle of {}", class.whole()),
        (None, None) if is_by_value => "a pickle with its own class".to_owned(),
        (None, None) => "a pickle of plain values".to_owned(),
    };
    let predicts =
        class.is_none_or(|class| !PREPARES_INPUTS.iter().any(|end| class.name.ends_with(end)));
    let score = match framework {
        _ if !predicts => 40,
        Framework::Pickle => 60,
        _ => 74,
    };
    let plan = if pickled.plain.is_some() || (class.is_none() && !is_by_value) {
        Err(Unusable {
            why: "that has no method predict".to_owned(),
            hint: "save the model itself, and not what it is kept in".to_owned(),
        })
    } else if class.is_some_and(|class| class.package() == "torch") {
        Err(Unusable {
            why: "PyTorch reads its modules from its own files".to_owned(),
            hint: "save it with torch.save(model, \"model.pt\")".to_owned(),
        })
    } else {
        let by_joblib = is_packed || pickled.has_arrays || framework == Framework::Sklearn;
        let plan = Plan {
            format: match (by_joblib, is_by_value) {
                (true, _) => "joblib",
                (false, true) => "cloudpickle",
                (false, false) => "pickle",
            },
            path: file.path.clone(),
            packages: by_joblib.then_some("joblib").into_iter().collect(),
            ..Plan::default()
        };
        with_imports(plan, pickled, all)
    };
    let candidate = Candidate {
        framework,
        score,
        reason: format!("{:?} is {what}", file.path),
        plan,
    };
    // Whatever else it is, it is one, and may be asked for as that.
    let as_pickle = (framework != Framework::Pickle).then(|| Candidate {
        framework: Framework::Pickle,
        score: 10,
        ..candidate.clone()
    });
    [candidate].into_iter().chain(as_pickle).collect()
}

/// Adds what the pickle within imports: packages by their modules, and the folder's own code.
fn with_imports(mut plan: Plan, pickled: &Pickled, all: &[Seen]) -> Result<Plan, Unusable> {
    plan.loads_code = true;
    plan.class = pickled.class().map(Name::whole);
    if let Some(version) = &pickled.sklearn_version {
        plan.versions.insert("scikit-learn", version.clone());
    }
    let mut own = BTreeSet::new();
    for name in &pickled.names {
        if let Some(package) = packages::of_module(&name.module) {
            plan.packages.insert(package);
        } else if name.module == "__main__" {
            let Some(script) = script_of(&name.name, all) else {
                return Err(Unusable {
                    why: format!(
                        "its class {:?} was defined in the script that saved it, which is not here",
                        name.name
                    ),
                    hint: "put that script beside it: its classes are taken from it, and nothing is trained"
                        .to_owned(),
                });
            };
            own.insert((name.module.clone(), script.to_owned()));
        } else if let Some(path) = code_of(&name.module, all) {
            own.insert((name.module.clone(), path.to_owned()));
        } else if !OF_PYTHON.contains(&name.package()) {
            plan.unknown_modules.insert(name.package().to_owned());
        }
    }
    plan.sources = own.into_iter().collect();
    Ok(plan)
}

/// The script that defines a class.
fn script_of<'a>(class: &str, all: &'a [Seen]) -> Option<&'a str> {
    let defines = |file: &&Seen| match &file.content {
        Content::Python(classes) => classes.iter().any(|defined| defined == class),
        _ => false,
    };
    all.iter().find(defines).map(|file| file.path.as_str())
}

/// The file of a module.
fn code_of<'a>(module: &str, all: &'a [Seen]) -> Option<&'a str> {
    let path = module.replace('.', "/");
    let (file, package) = (format!("{path}.py"), format!("{path}/__init__.py"));
    let is = |seen: &&Seen| seen.path == file || seen.path == package;
    all.iter().find(is).map(|seen| seen.path.as_str())
}
