"""Measures a trained classifier on rows that it has not seen."""

from __future__ import annotations

import pandas as pd
from sklearn.inspection import permutation_importance
from sklearn.metrics import (
    accuracy_score,
    balanced_accuracy_score,
    classification_report,
    confusion_matrix,
    log_loss,
    recall_score,
    roc_auc_score,
)
from sklearn.pipeline import Pipeline

MAX_ROWS_FOR_IMPORTANCE = 2000


def compute_metrics(model: Pipeline, rows: pd.DataFrame, labels: pd.Series) -> dict[str, float]:
    """Metrics by name; `largest_class_share` is the accuracy of always
    predicting the most frequent class."""
    predicted = model.predict(rows)
    probabilities = model.predict_proba(rows)
    scores = probabilities[:, 1] if len(model.classes_) == 2 else probabilities
    return {
        "test_accuracy": accuracy_score(labels, predicted),
        "test_balanced_accuracy": balanced_accuracy_score(labels, predicted),
        "test_roc_auc": roc_auc_score(labels, scores, multi_class="ovr", labels=model.classes_),
        "test_log_loss": log_loss(labels, probabilities, labels=model.classes_),
        "test_min_class_recall": recall_score(labels, predicted, average=None).min(),
        "largest_class_share": labels.value_counts(normalize=True).max(),
    }


def write_report(model: Pipeline, rows: pd.DataFrame, labels: pd.Series, seed: int) -> str:
    """Text with precision and recall of each class, the confusion matrix and the best columns."""
    predicted = model.predict(rows)
    names = [str(name) for name in model.classes_]
    confusion = pd.DataFrame(
        confusion_matrix(labels, predicted, labels=model.classes_),
        index=pd.Index(names, name="actual \\ predicted"),
        columns=names,
    )
    sample = rows.sample(min(len(rows), MAX_ROWS_FOR_IMPORTANCE), random_state=seed)
    importance = permutation_importance(
        model, sample, labels[sample.index], scoring="neg_log_loss", n_repeats=3, random_state=seed
    )
    columns = pd.Series(importance.importances_mean, index=rows.columns).sort_values(
        ascending=False
    )
    return "\n\n".join(
        [
            classification_report(labels, predicted, zero_division=0).rstrip(),
            confusion.to_string(),
            "Increase in log loss when the values of a column are shuffled:",
            columns.head(20).round(4).to_string(),
        ]
    )
