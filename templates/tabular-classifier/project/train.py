"""Trains a classifier on the table that config.yaml names, and registers it."""

from __future__ import annotations

import sys
from pathlib import Path

from sklearn.ensemble import HistGradientBoostingClassifier
from sklearn.model_selection import ParameterSampler, cross_val_score, train_test_split
from sklearn.pipeline import Pipeline

import engineersofai_platform as platform
from dataset import read_dataset
from engineersofai_platform import config as setting
from evaluate import compute_metrics, write_report
from feature_engineering import Features

FOLDER = Path(__file__).resolve().parent
# What config.yaml must contain. Declare your own settings here too.
SETTINGS = {
    "project_name": setting.MODEL_NAME,
    "dataset_path": setting.TEXT,
    "target_column": setting.TEXT,
    "ignored_columns": setting.TEXT_LIST,
    "column_types": setting.TEXT_MAPPING,
    "missing_values": setting.TEXT_LIST,
    "balance_classes": setting.BOOLEAN,
    "test_share": setting.number(0, 1),
    "trials": setting.integer(1),
    "seed": setting.SEED,
}
FOLDS = 3
SEARCH_SPACE = {
    "classifier__learning_rate": [0.02, 0.05, 0.1],
    "classifier__max_iter": [50, 100, 200],
    "classifier__max_leaf_nodes": [4, 8, 16, 31],
    "classifier__min_samples_leaf": [10, 20, 50],
    "classifier__l2_regularization": [0.0, 1.0, 10.0],
}


def main() -> None:
    config = setting.read(FOLDER / "config.yaml", SETTINGS)
    seed = config["seed"]
    table, labels = read_dataset(
        FOLDER / Path(config["dataset_path"]).expanduser(),
        config["target_column"],
        config["ignored_columns"],
        config["column_types"],
        config["missing_values"],
    )
    rows = table.to_pandas()
    rarest, share = labels.value_counts().min(), config["test_share"]
    if rarest * share < 1 or rarest * (1 - share) < FOLDS:
        raise platform.PlatformError(
            f"test_share is {share}, which leaves too few of the {rarest} rows of the rarest class "
            "for testing or for training; use a value such as 0.2"
        )
    train_x, test_x, train_y, test_y = train_test_split(
        rows, labels, test_size=share, stratify=labels, random_state=seed
    )
    features = Features(dates=tuple(name for name in rows if table.formats[name].kind == "date"))
    for name, reason in features.fit(train_x).unused_.items():
        print(f"the model does not use {name}: {reason}")
    model = Pipeline(
        [
            ("features", features),
            (
                "classifier",
                HistGradientBoostingClassifier(
                    categorical_features="from_dtype",
                    class_weight="balanced" if config["balance_classes"] else None,
                    random_state=seed,
                ),
            ),
        ]
    )
    with platform.training_run(name=config["project_name"]) as run:
        run.log_params({**config, "rows": len(rows), "columns": rows.shape[1]})
        results = []
        trials = list(ParameterSampler(SEARCH_SPACE, config["trials"], random_state=seed))
        for number, settings in enumerate(trials, 1):
            model.set_params(**settings)
            scores = cross_val_score(model, train_x, train_y, cv=FOLDS, scoring="neg_log_loss")
            results.append(-scores.mean())
            print(f"trial {number}/{len(trials)}  log loss {results[-1]:.4f}", flush=True)
            run.log_metrics({"validation_log_loss": results[-1]}, step=number)
            run.log_progress(number, len(trials))
        best = trials[results.index(min(results))]
        run.log_params(best)
        model.set_params(**best).fit(train_x, train_y)

        metrics = compute_metrics(model, test_x, test_y)
        run.log_metrics(metrics)
        report = write_report(model, test_x, test_y, seed)
        print("\n".join(f"{name:<24} {value:.4f}" for name, value in metrics.items()))
        print(f"\n{report}\n")
        beats_baseline = metrics["test_accuracy"] > metrics["largest_class_share"]
        if not beats_baseline or metrics["test_min_class_recall"] == 0:
            print(
                "warning: the accuracy does not qualify this model for production: it must exceed "
                "largest_class_share, and no class may have recall 0; see README.md, Rare classes"
            )
        most_complete = test_x.isna().sum(axis=1).sort_values(kind="stable").index[:3]
        example = test_x.loc[most_complete]
        (FOLDER / "report.txt").write_text(report, encoding="utf-8")
        example.to_json(FOLDER / "example.json", orient="records", indent=2)
        run.log_artifact(FOLDER / "report.txt")
        run.log_artifact(FOLDER / "example.json")

        # Drift detection needs at least 100 reference rows.
        reference = train_x if len(train_x) >= 100 else None
        example = table.example(example, unused=list(features.unused_))
        version = run.register_model(
            model, config["project_name"], example=example, reference=reference
        )
        print(f"registered {version.name} version {version.version or 'pending'}")


if __name__ == "__main__":
    try:
        main()
    except platform.PlatformError as error:
        sys.exit(f"error: {error}")
