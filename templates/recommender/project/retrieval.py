"""First stage: finds some candidates for each user among all items, cheaply."""

from __future__ import annotations

import numpy as np
from scipy import sparse
from sklearn.decomposition import TruncatedSVD
from sklearn.preprocessing import normalize

FEATURES = (
    "neighbour score",
    "neighbour score of the newest item",
    "embedding score",
    "recent popularity",
    "all-time popularity",
    "days since the item's first interaction",
    "length of the user's history",
    "had before",
)
BLOCK = 1000
DAY = np.timedelta64(1, "D")


class Retriever:
    """Scores items by their co-occurrence with a user's items.

    Args:
        candidates: Items that each method of retrieval contributes for a user.
        recommend_again: Whether items of the user's own history may be candidates.
        neighbours: Similar items that are kept for each item.
        dimensions: Length of the embeddings.
        recent_days: Interactions of this many last days count as recent.
    """

    def __init__(
        self,
        candidates: int = 100,
        recommend_again: bool = False,
        neighbours: int = 100,
        dimensions: int = 32,
        recent_days: int = 30,
        seed: int = 0,
    ) -> None:
        self.candidates = candidates
        self.recommend_again = recommend_again
        self.neighbours = neighbours
        self.dimensions = dimensions
        self.recent_days = recent_days
        self.seed = seed

    def fit(self, users: np.ndarray, items: np.ndarray, times: np.ndarray) -> Retriever:
        """Trains on interactions, which must be sorted by time."""
        user_ids, user_at = np.unique(users, return_inverse=True)
        self.items, item_at = np.unique(items, return_inverse=True)
        self.user_at = {user: place for place, user in enumerate(user_ids.tolist())}
        shape = (len(user_ids), len(self.items))
        self.history = sparse.csr_matrix((np.ones(len(users)), (user_at, item_at)), shape=shape)
        self.history.data[:] = 1.0
        newest = np.zeros(shape[0], dtype=int)
        newest[user_at] = item_at  # the last assignment wins
        self.newest = sparse.csr_matrix((np.ones(shape[0]), (range(shape[0]), newest)), shape=shape)

        self.similarity = self._similar_items(normalize(self.history, axis=0))
        dimensions = min(self.dimensions, min(shape) - 1)
        svd = TruncatedSVD(dimensions, random_state=self.seed).fit(normalize(self.history))
        self.embeddings = svd.components_.T

        is_recent = times >= times[-1] - self.recent_days * DAY
        first = np.full(shape[1], times[-1])
        np.minimum.at(first, item_at, times)
        counts = np.bincount(item_at, minlength=shape[1])
        recent = np.bincount(item_at[is_recent], minlength=shape[1])
        self.recent = recent / max(1, recent.sum())
        self.popularity = counts / counts.sum()
        self.age = (times[-1] - first) / DAY
        return self

    def _similar_items(self, columns: sparse.csr_matrix) -> sparse.csr_matrix:
        """Cosine similarity of each item to its nearest neighbours, computed block by block."""
        blocks = []
        for start in range(0, columns.shape[1], BLOCK):
            block = (columns[:, start : start + BLOCK].T @ columns).toarray()
            places = np.arange(len(block))
            block[places, start + places] = 0
            if block.shape[1] > self.neighbours:
                smallest = np.partition(block, -self.neighbours, axis=1)[:, -self.neighbours]
                block[block < smallest[:, None]] = 0
            blocks.append(sparse.csr_matrix(block))
        return sparse.vstack(blocks, format="csr")

    def histories(self, users: list[object]) -> tuple[sparse.csr_matrix, sparse.csr_matrix]:
        """All items and the newest item of each user; none for users that are not known."""
        known = [
            (row, self.user_at[user]) for row, user in enumerate(users) if user in self.user_at
        ]
        rows, places = zip(*known) if known else ((), ())
        shape = (len(users), len(self.user_at))
        chosen = sparse.csr_matrix((np.ones(len(rows)), (rows, places)), shape=shape)
        return chosen @ self.history, chosen @ self.newest

    def retrieve(self, users: list[object]) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """Returns candidates as indexes into `users`, indexes into `items`, and their features."""
        history, newest = self.histories(users)
        had = history.toarray() > 0
        neighbour = (history @ self.similarity).toarray()
        embedding = (history @ self.embeddings) @ self.embeddings.T
        recent = np.broadcast_to(self.recent, had.shape)

        is_candidate = np.zeros(had.shape, dtype=bool)
        count = min(self.candidates, had.shape[1])
        for scores in (neighbour, embedding, recent):
            allowed = scores if self.recommend_again else np.where(had, -np.inf, scores)
            best = np.argpartition(-allowed, count - 1, axis=1)[:, :count]
            np.put_along_axis(is_candidate, best, True, axis=1)
        if not self.recommend_again:
            is_candidate &= ~had
        rows, items = np.nonzero(is_candidate)
        features = [
            neighbour[rows, items],
            (newest @ self.similarity).toarray()[rows, items],
            embedding[rows, items],
            self.recent[items],
            self.popularity[items],
            self.age[items],
            had.sum(axis=1)[rows],
            had[rows, items],
        ]
        return rows, items, np.column_stack(features).astype(float)
