//! Trains and serves small models of real frameworks, and checks that served predictions match those made during
//! training. These are the slowest tests in the repository, because they install packages from the index.

use crate::nodes::docker::{IMAGE, allow_package_downloads, start_with_docker};
use crate::runs::distributed::require_torch;
use platform_e2e::{Options, Platform, eventually};
use serde_json::Value;
use std::path::Path;

const REQUIREMENTS: &str =
    "scikit-learn\nskops\nxgboost-cpu\nlightgbm\nonnx\nskl2onnx\nonnxruntime\n";

/// Trains one model per framework and prints its predictions as JSON.
const TRAIN: &str = r#"
import json
import numpy
import lightgbm
import onnxruntime
import xgboost
from skl2onnx import to_onnx
from sklearn.datasets import load_iris
from sklearn.linear_model import LogisticRegression

import engineersofai_platform as platform

rows, kinds = load_iris(return_X_y=True)
rows = rows.astype(numpy.float32)
asked = rows[[0, 70, 140]]
linear = LogisticRegression(max_iter=1000).fit(rows, kinds)
graph = to_onnx(linear, rows[:1])
session = onnxruntime.InferenceSession(graph.SerializeToString())
models = {
    "iris-sklearn": (linear, linear.predict(asked)),
    "iris-onnx": (graph, session.run(None, {session.get_inputs()[0].name: asked})[0]),
}
trees = xgboost.XGBClassifier(n_estimators=5).fit(rows, kinds)
models["iris-xgboost"] = (trees, trees.predict(asked))
leaves = lightgbm.LGBMClassifier(n_estimators=5, verbose=-1).fit(rows, kinds)
models["iris-lightgbm"] = (leaves, leaves.predict(asked))
with platform.training_run(name="iris") as run:
    run.log_metrics({"accuracy": float((linear.predict(rows) == kinds).mean())})
    for name, (model, answers) in models.items():
        run.register_model(model, name, example=asked)
        print("expected", json.dumps({"name": name, "answers": answers.tolist(), "asked": asked.tolist()}))
"#;

/// Registers a custom PyTorch module and a randomly initialised Transformers model with its tokenizer.
const TRAIN_TORCH: &str = r#"
import json
import torch
from transformers import BertConfig, BertForSequenceClassification, BertTokenizerFast

import engineersofai_platform as platform


class Alike(torch.nn.Module):
    """Whether two numbers are alike, which no linear model can tell."""

    def __init__(self):
        super().__init__()
        self.layers = torch.nn.Sequential(torch.nn.Linear(2, 8), torch.nn.Tanh(), torch.nn.Linear(8, 1))

    def forward(self, rows):
        return torch.sigmoid(self.layers(rows)).squeeze(1)


torch.manual_seed(0)
rows = torch.tensor([[0.0, 0.0], [0.0, 1.0], [1.0, 0.0], [1.0, 1.0]])
wanted = torch.tensor([1.0, 0.0, 0.0, 1.0])
alike = Alike()
optimizer = torch.optim.Adam(alike.parameters(), lr=0.1)
for _ in range(200):
    optimizer.zero_grad()
    torch.nn.functional.binary_cross_entropy(alike(rows), wanted).backward()
    optimizer.step()

words = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "a", "good", "bad", "film"]
with open("vocabulary.txt", "w") as file:
    file.write("\n".join(words))
tokenizer = BertTokenizerFast("vocabulary.txt")
sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
labels = {0: "dislikes", 1: "likes"}
# Wide weights, so that random ones already tell one text from another.
config = BertConfig(vocab_size=len(words), id2label=labels, initializer_range=1.0, **sizes)
reviews = BertForSequenceClassification(config).eval()
texts = ["a good film", "bad", "a bad bad film"]

with torch.no_grad():
    answers = alike(rows)
    scores = reviews(**tokenizer(texts, padding=True, return_tensors="pt")).logits.softmax(dim=1)
told = [{"label": labels[int(row.argmax())], "score": float(row.max())} for row in scores]
with platform.training_run(name="torch") as run:
    run.log_metrics({"accuracy": float(((answers > 0.5) == (wanted > 0.5)).float().mean())})
    run.register_model(alike, "alike-pytorch", example=rows)
    run.register_model(reviews, "reviews-transformers", example=texts, tokenizer=tokenizer)
for name, asked, answers in [
    ("alike-pytorch", rows.tolist(), answers.tolist()),
    ("reviews-transformers", texts, told),
]:
    print("expected", json.dumps({"name": name, "answers": answers, "asked": asked}))
"#;

#[test]
fn serves_sklearn_onnx_xgboost_and_lightgbm_models() {
    let files = [("train.py", TRAIN), ("requirements.txt", REQUIREMENTS)];
    assert_served_predictions_match(&start(Vec::new()), &[], &files, 4);
}

#[test]
fn serves_pytorch_and_transformers_models() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/torch");
    let Some(torch) = require_torch() else {
        return;
    };
    let requirements = format!("{torch}transformers>=5,<6\n");
    // Keep any package locations that are already configured. pip separates them with spaces, uv with commas.
    let find_links = |name: &str, separator: &str| {
        let mut locations = vec![folder.display().to_string()];
        locations.extend(std::env::var(name).ok().filter(|named| !named.is_empty()));
        (name.to_owned(), locations.join(separator))
    };
    let platform = start(vec![
        find_links("PIP_FIND_LINKS", " "),
        find_links("UV_FIND_LINKS", ","),
    ]);
    let files = [
        ("train.py", TRAIN_TORCH),
        ("requirements.txt", &requirements),
    ];
    assert_served_predictions_match(&platform, &[], &files, 2);
}

/// Trains a Keras model on the TensorFlow backend.
const TRAIN_KERAS: &str = r#"
import json
import os

os.environ["TF_CPP_MIN_LOG_LEVEL"] = "3"
import keras
import numpy

import engineersofai_platform as platform

keras.utils.set_random_seed(0)
rows = numpy.array([[0, 0], [0, 1], [1, 0], [1, 1]], dtype="float32")
is_any = rows.max(axis=1)
model = keras.Sequential([keras.layers.Input((2,)), keras.layers.Dense(1, "sigmoid")])
model.compile(keras.optimizers.Adam(0.1), "binary_crossentropy", metrics=["accuracy"])
with platform.training_run(name="any") as run:
    run.log_metrics({"accuracy": model.fit(rows, is_any, epochs=100, verbose=0).history["accuracy"][-1]})
    run.register_model(model, "any-tensorflow", example=rows)
answers = model.predict(rows, verbose=0).tolist()
print("expected", json.dumps({"name": "any-tensorflow", "answers": answers, "asked": rows.tolist()}))
"#;

/// Ignored by default. Run it with `cargo test --workspace --test platform -- --ignored tensorflow`.
#[test]
#[ignore = "installs a gigabyte twice, which takes five minutes on two cores"]
fn serves_tensorflow_model() {
    let files = [
        ("train.py", TRAIN_KERAS),
        ("requirements.txt", "tensorflow-cpu\n"),
    ];
    assert_served_predictions_match(&start(Vec::new()), &[], &files, 1);
}

/// Trains models of three frameworks that are small enough to build an image for each.
const TRAIN_IN_CONTAINERS: &str = r#"
import json
import lightgbm
import xgboost
from sklearn.datasets import load_iris
from sklearn.linear_model import LogisticRegression

import engineersofai_platform as platform

rows, kinds = load_iris(return_X_y=True)
asked = rows[[0, 70, 140]]
models = {
    "iris-sklearn": LogisticRegression(max_iter=1000),
    "iris-xgboost": xgboost.XGBClassifier(n_estimators=5),
    "iris-lightgbm": lightgbm.LGBMClassifier(n_estimators=5, verbose=-1),
}
with platform.training_run(name="iris") as run:
    for name, model in models.items():
        model.fit(rows, kinds)
        run.log_metrics({"accuracy": float(model.score(rows, kinds))})
        run.register_model(model, name, example=asked)
        answers = model.predict(asked).tolist()
        print("expected", json.dumps({"name": name, "answers": answers, "asked": asked.tolist()}))
"#;

#[test]
fn serves_models_in_platform_built_containers() {
    let Some(platform) = start_with_docker() else {
        return;
    };
    allow_package_downloads(&platform);
    let image = format!("image.default={IMAGE}");
    platform
        .cli(&["policy", "set", "--serving", &image])
        .expect(0);
    let files = [
        ("train.py", TRAIN_IN_CONTAINERS),
        (
            "requirements.txt",
            "scikit-learn\nskops\nxgboost-cpu\nlightgbm\n",
        ),
    ];
    assert_served_predictions_match(&platform, &["--image", IMAGE], &files, 3);
    let runs = platform.http().get("/v1/runs?limit=100");
    for run in runs["runs"].as_array().unwrap() {
        assert_eq!(run["spec"]["image"], IMAGE, "{run:#}");
    }
}

/// Starts a platform that compiles Python bytecode on import. Compiling every package at install time takes longer than
/// the installation itself.
fn start(mut environment: Vec<(String, String)>) -> Platform {
    for (name, value) in [("PIP_NO_COMPILE", "1"), ("PYTHONDONTWRITEBYTECODE", "")] {
        environment.push((name.to_owned(), value.to_owned()));
    }
    Platform::start_with(Options {
        environment,
        ..Options::default()
    })
}

/// Runs the training script, deploys each registered model, and compares its predictions with the script's.
fn assert_served_predictions_match(
    platform: &Platform,
    run_flags: &[&str],
    files: &[(&str, &str)],
    models: usize,
) {
    let folder = platform.code("project", files);
    let arguments = [
        &["run", "--tag", "team=botany"][..],
        run_flags,
        &["train.py"],
    ]
    .concat();
    let trained = platform.cli_in(&folder, &arguments);
    let expected: Vec<Value> = trained
        .expect(0)
        .lines()
        .filter_map(|line| serde_json::from_str(line.strip_prefix("expected ")?).ok())
        .collect();
    assert_eq!(expected.len(), models, "{trained:?}");
    for model in &expected {
        let name = model["name"].as_str().unwrap();
        eventually("the model is registered", || {
            let path = format!("/v1/models/{name}");
            (platform.http().send("GET", &path, None, b"").ok()?.status == 200).then_some(())
        });
        platform.cli(&["deploy", name, "--production"]).expect(0);
        let response = platform
            .cli(&["predict", name, &model["asked"].to_string(), "--json"])
            .json();
        assert_eq!(response["predictions"], model["answers"], "{name}");
        platform
            .cli(&["deployments", "stop", name, "--yes"])
            .expect(0);
    }
    // Wait for the replicas to stop, or their containers would outlive the platform.
    eventually("all replicas have stopped", || {
        let runs = platform.http().get("/v1/runs?limit=100");
        let mut runs = runs["runs"].as_array()?.iter();
        runs.all(|run| run["ended_us"].is_u64()).then_some(())
    });
}
