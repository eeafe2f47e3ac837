"""Evaluates recommendations against the users' later interactions."""

from __future__ import annotations

import numpy as np

from recommender import Recommender, batches


def compute_metrics(model: Recommender, users: np.ndarray, items: np.ndarray) -> dict[str, float]:
    """Compares the model, and the most popular items, with later interactions.

    - `hit_rate`: share of users who took at least one of the recommended items.
    - `ndcg`: 1 if the items that a user took are recommended first, less if they come later.
    - `candidate_recall`: share of the taken items that the retrieval found; the ranking cannot
      recommend others.
    """
    retriever = model.retriever_
    names = retriever.items.tolist()
    taken: dict[object, set[object]] = {}
    for user, item in zip(users.tolist(), items.tolist()):
        taken.setdefault(user, set()).add(item)
    had = {}
    for batch in batches(list(taken)):
        for user, history in zip(batch, retriever.histories(batch)[0]):
            had[user] = set() if model.recommend_again else {names[at] for at in history.indices}
    taken = {user: wanted - had[user] for user, wanted in taken.items() if wanted - had[user]}

    answers = model.predict(list(taken)).tolist()
    popular = [names[at] for at in np.argsort(-retriever.recent, kind="stable")]
    popular_answers = [
        [item for item in popular if item not in had[user]][: model.recommendations]
        for user in taken
    ]
    found = 0
    for batch in batches(list(taken)):
        rows, places, _ = retriever.retrieve(batch)
        found += sum(names[at] in taken[batch[row]] for row, at in zip(rows, places))
    wanted = list(taken.values())
    return {
        "test_hit_rate": hit_rate(answers, wanted),
        "test_ndcg": ndcg(answers, wanted),
        "test_candidate_recall": found / sum(map(len, wanted)),
        "popular_hit_rate": hit_rate(popular_answers, wanted),
        "popular_ndcg": ndcg(popular_answers, wanted),
    }


def hit_rate(answers: list[list[object]], wanted: list[set[object]]) -> float:
    return float(np.mean([not taken.isdisjoint(answer) for answer, taken in zip(answers, wanted)]))


def ndcg(answers: list[list[object]], wanted: list[set[object]]) -> float:
    """Normalized discounted cumulative gain, the mean of all users."""
    values = []
    for answer, taken in zip(answers, wanted):
        weights = 1 / np.log2(np.arange(len(answer)) + 2)
        gain = sum(weight for weight, item in zip(weights, answer) if item in taken)
        values.append(gain / weights[: len(taken)].sum())
    return float(np.mean(values))
