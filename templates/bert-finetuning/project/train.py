"""Fine-tunes a BERT-like text classifier; config.yaml has the settings."""

from __future__ import annotations

import shutil
import sys
import time
from pathlib import Path
from typing import Any

import numpy as np
import torch
from transformers import (
    AutoModelForSequenceClassification,
    AutoTokenizer,
    DataCollatorWithPadding,
    EvalPrediction,
    Trainer,
    TrainerCallback,
    TrainerControl,
    TrainerState,
    TrainingArguments,
    set_seed,
)

import engineersofai_platform as platform
from dataset import Row, read_rows, split
from engineersofai_platform import config as setting

FOLDER = Path(__file__).resolve().parent
# What config.yaml must contain. Declare your own settings here too.
SETTINGS = {
    "project_name": setting.MODEL_NAME,
    "model_name": setting.TEXT,
    "dataset_path": setting.TEXT,
    "text_column": setting.TEXT,
    "label_column": setting.TEXT,
    "num_labels": setting.integer(2),
    "epochs": setting.integer(1),
    "batch_size": setting.integer(1),
    "learning_rate": setting.number(0, 1),
    "max_tokens": setting.integer(3),
    "seed": setting.SEED,
}
CHECKPOINT_SECONDS = 600
LOGGED = {
    "loss",
    "learning_rate",
    "eval_loss",
    "eval_accuracy",
    "eval_f1_macro",
    "eval_min_class_recall",
    "eval_largest_class_share",
}


class Reporter(TrainerCallback):
    """Reports metrics and progress, and saves the work regularly and before a stop."""

    def __init__(self, run: platform.Run) -> None:
        self.run = run
        self.saved_at = time.monotonic()

    def on_log(
        self,
        args: TrainingArguments,
        state: TrainerState,
        control: TrainerControl,
        logs: dict[str, float],
        **kwargs: Any,
    ) -> None:
        metrics = {name: value for name, value in logs.items() if name in LOGGED}
        self.run.log_metrics(metrics, step=state.global_step)

    def on_step_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **kwargs: Any
    ) -> None:
        self.run.log_progress(state.global_step, state.max_steps)
        is_due = time.monotonic() - self.saved_at > CHECKPOINT_SECONDS
        control.should_save = self.run.should_checkpoint() or is_due

    def on_save(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **kwargs: Any
    ) -> None:
        self.saved_at = time.monotonic()
        folder = f"{args.output_dir}/checkpoint-{state.global_step}"
        self.run.log_checkpoint(folder, step=state.global_step, artifact=False)


def measure(prediction: EvalPrediction) -> dict[str, float]:
    """Returns the accuracy, and the F1 score averaged over labels, so rare labels count too."""
    answers, labels = prediction.predictions.argmax(axis=1), prediction.label_ids
    scores = []
    for label in np.union1d(answers, labels):
        hits = np.sum((answers == label) & (labels == label))
        scores.append(2 * hits / (np.sum(answers == label) + np.sum(labels == label)))
    return {
        "accuracy": float(np.mean(answers == labels)),
        "f1_macro": float(np.mean(scores)),
        # The quality gate of a deployment reads the next two metrics.
        "min_class_recall": min(
            float(np.mean(answers[labels == one] == one)) for one in set(labels)
        ),
        "largest_class_share": float(np.bincount(labels).max() / len(labels)),
    }


def encode(rows: list[Row], tokenizer: Any, label_ids: dict[str, int]) -> list[dict[str, Any]]:
    """Returns what the model is trained on: token ids and the number of the label."""
    tokens = tokenizer([row.text for row in rows], truncation=True)["input_ids"]
    return [{"input_ids": ids, "labels": label_ids[row.label]} for ids, row in zip(tokens, rows)]


def main() -> None:
    config = setting.read(FOLDER / "config.yaml", SETTINGS)
    config.update(platform.sweep_parameters())
    path = FOLDER / Path(config["dataset_path"]).expanduser()
    rows = read_rows(path, config["text_column"], config["label_column"])
    labels = sorted({row.label for row in rows})
    if len(labels) != config["num_labels"] or len(labels) < 2:
        some = ", ".join(labels[:10]) + (", ..." if len(labels) > 10 else "")
        raise platform.PlatformError(
            f"num_labels is {config['num_labels']}, but {path} has {len(labels)} labels ({some}); "
            "correct config.yaml or the data"
        )
    train, test = split(rows, config["seed"])

    set_seed(config["seed"])
    tokenizer = AutoTokenizer.from_pretrained(
        config["model_name"], model_max_length=config["max_tokens"]
    )
    label_ids = {label: number for number, label in enumerate(labels)}
    model = AutoModelForSequenceClassification.from_pretrained(
        config["model_name"], id2label=dict(enumerate(labels)), label2id=label_ids
    )

    with platform.training_run(name=config["project_name"], params=config) as run:
        checkpoints = FOLDER / "checkpoints" / run.id
        steps = len(train) * config["epochs"] // config["batch_size"]
        trainer = Trainer(
            model=model,
            args=TrainingArguments(
                output_dir=str(checkpoints),
                num_train_epochs=config["epochs"],
                per_device_train_batch_size=config["batch_size"],
                per_device_eval_batch_size=2 * config["batch_size"],
                learning_rate=config["learning_rate"],
                warmup_steps=steps // 10,
                weight_decay=0.01,
                bf16=torch.cuda.is_available() and torch.cuda.get_device_capability()[0] >= 8,
                eval_strategy="epoch",
                logging_steps=10,
                save_strategy="no",  # Reporter decides when
                save_total_limit=1,
                seed=config["seed"],
                disable_tqdm=True,
                report_to="none",
            ),
            train_dataset=encode(train, tokenizer, label_ids),
            eval_dataset=encode(test, tokenizer, label_ids),
            data_collator=DataCollatorWithPadding(tokenizer),
            compute_metrics=measure,
            callbacks=[Reporter(run)],
        )
        restored = run.latest_checkpoint()
        trainer.train(resume_from_checkpoint=restored.path if restored else None)

        logits = torch.from_numpy(trainer.predict(trainer.eval_dataset).predictions)
        scores, answers = logits.softmax(dim=1).max(dim=1)
        # Reference data for drift detection, which needs at least 100 rows.
        drift = {
            "reference": [row.text for row in test],
            "reference_answers": [
                {"label": labels[answer], "score": score}
                for answer, score in zip(answers.tolist(), scores.tolist())
            ],
        }
        run.register_model(
            trainer.model,
            config["project_name"],
            tokenizer=tokenizer,
            example=[row.text for row in test[:3]],
            **(drift if len(test) >= 100 else {}),
        )
        shutil.rmtree(checkpoints, ignore_errors=True)


if __name__ == "__main__":
    try:
        main()
    except platform.PlatformError as error:
        sys.exit(f"error: {error}")
