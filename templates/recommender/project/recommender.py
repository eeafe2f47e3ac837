"""The registered model: takes user ids and returns the best items for each."""

from __future__ import annotations

import numpy as np
from sklearn.base import BaseEstimator
from sklearn.ensemble import HistGradientBoostingClassifier

from retrieval import Retriever

BATCH = 256


class Recommender(BaseEstimator):
    """Retrieves candidates and ranks them by the probability that the user takes them next.

    Args:
        recommendations: Items in each response.
        candidates: Items that each method of retrieval passes on to the ranking.
        recommend_again: Whether to recommend what the user has had already.
        ranking_share: Newest interactions from which the ranking learns.
        max_ranking_users: Users from whom the ranking learns; more take more memory.
    """

    def __init__(
        self,
        recommendations: int = 10,
        candidates: int = 100,
        recommend_again: bool = False,
        ranking_share: float = 0.2,
        max_ranking_users: int = 20_000,
        seed: int = 0,
    ) -> None:
        self.recommendations = recommendations
        self.candidates = candidates
        self.recommend_again = recommend_again
        self.ranking_share = ranking_share
        self.max_ranking_users = max_ranking_users
        self.seed = seed

    def fit(self, users: np.ndarray, items: np.ndarray, times: np.ndarray) -> Recommender:
        """Trains on interactions, which must be sorted by time.

        The ranking learns which candidates, retrieved from the older interactions, were taken in
        the newer ones. Then the retrieval is repeated with all interactions.
        """
        split = int(len(users) * (1 - self.ranking_share))
        retriever = self._new_retriever().fit(users[:split], items[:split], times[:split])
        taken = set(zip(users[split:].tolist(), items[split:].tolist()))
        learners = np.unique(users[split:])
        if len(learners) > self.max_ranking_users:
            random = np.random.default_rng(self.seed)
            learners = random.choice(learners, self.max_ranking_users, replace=False)
        features, labels = [], []
        for batch in batches(learners.tolist()):
            rows, places, columns = retriever.retrieve(batch)
            pairs = zip(rows.tolist(), retriever.items[places].tolist())
            features.append(columns)
            labels += [(batch[row], item) in taken for row, item in pairs]
        if len(set(labels)) < 2:
            raise ValueError(
                "no candidate item retrieved from the older interactions appears in the newest "
                "ones; add more interactions, or set recommend_again to true in config.yaml"
            )
        self.ranker_ = HistGradientBoostingClassifier(
            max_iter=100, learning_rate=0.05, max_leaf_nodes=15, random_state=self.seed
        ).fit(np.concatenate(features), labels)
        self.retriever_ = self._new_retriever().fit(users, items, times)
        return self

    def _new_retriever(self) -> Retriever:
        return Retriever(self.candidates, self.recommend_again, seed=self.seed)

    def predict(self, users: list[object]) -> np.ndarray:
        """Returns a row of items for each user, the best first; new users get popular items."""
        return np.concatenate([self._recommend(batch) for batch in batches(list(users))])

    def _recommend(self, users: list[object]) -> np.ndarray:
        retriever = self.retriever_
        rows, items, features = retriever.retrieve(users)
        # Give all items a low score by popularity, to fill the result if candidates run out.
        scores = np.tile(retriever.popularity - 2, (len(users), 1))
        if not self.recommend_again:
            scores[retriever.histories(users)[0].nonzero()] = -3
        if len(rows):
            scores[rows, items] = self.ranker_.predict_proba(features)[:, 1]
        best = np.argsort(-scores, axis=1, kind="stable")[:, : self.recommendations]
        return retriever.items[best]


def batches(users: list[object]) -> list[list[object]]:
    """Splits users into batches, which bounds the memory for item scores."""
    return [users[start : start + BATCH] for start in range(0, len(users), BATCH)]
