"""Trains a recommender on the interactions that config.yaml names, and registers it."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import engineersofai_platform as platform
from dataset import read_interactions
from engineersofai_platform import config as setting
from evaluate import compute_metrics
from recommender import Recommender

FOLDER = Path(__file__).resolve().parent
# What config.yaml must contain. Declare your own settings here too.
SETTINGS = {
    "project_name": setting.MODEL_NAME,
    "dataset_path": setting.TEXT,
    "user_column": setting.TEXT,
    "item_column": setting.TEXT,
    "time_column": setting.TEXT,
    "column_types": setting.TEXT_MAPPING,
    "missing_values": setting.TEXT_LIST,
    "recommendations": setting.integer(1),
    "candidates": setting.integer(1),
    "recommend_again": setting.BOOLEAN,
    "test_share": setting.number(0, 1),
    "seed": setting.SEED,
}


def main() -> None:
    config = setting.read(FOLDER / "config.yaml", SETTINGS)
    users, items, times = read_interactions(
        FOLDER / Path(config["dataset_path"]).expanduser(),
        config["user_column"],
        config["item_column"],
        config["time_column"],
        config["column_types"],
        config["missing_values"],
    )
    model = Recommender(
        recommendations=config["recommendations"],
        candidates=config["candidates"],
        recommend_again=config["recommend_again"],
        seed=config["seed"],
    )
    with platform.training_run(name=config["project_name"]) as run:
        run.log_params({**config, "interactions": len(users)})

        # Split by time: train on older interactions and evaluate on newer ones.
        split = int(len(users) * (1 - config["test_share"]))
        model.fit(users[:split], items[:split], times[:split])
        metrics = compute_metrics(model, users[split:], items[split:])
        run.log_metrics(metrics)
        run.log_progress(1, 2)
        print("\n".join(f"{name:<24} {value:.4f}" for name, value in metrics.items()))

        model.fit(users, items, times)
        run.log_progress(2, 2)
        known = list(dict.fromkeys(users[::-1].tolist()))
        for user, answer in zip(known[:3], model.predict(known[:3]).tolist()):
            print(f"for {json.dumps(user)}: {', '.join(map(str, answer))}")
        # Drift detection needs at least 100 reference rows.
        version = run.register_model(
            model,
            config["project_name"],
            example=known[:3],
            reference=known if len(known) >= 100 else None,
        )
        print(f"registered {version.name} version {version.version or 'pending'}")


if __name__ == "__main__":
    try:
        main()
    except platform.PlatformError as error:
        sys.exit(f"error: {error}")
