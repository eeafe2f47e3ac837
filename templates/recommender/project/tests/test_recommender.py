"""Tests that users are recommended the items that similar users chose."""

import unittest

import numpy as np

from evaluate import hit_rate, ndcg
from recommender import Recommender


class RecommenderTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        """Users 0 to 39 take items 0 to 29; users 40 to 79 take items 30 to 59."""
        random = np.random.default_rng(1)
        cls.users = random.integers(0, 80, 1200)
        cls.items = random.integers(0, 30, 1200) + np.where(cls.users < 40, 0, 30)
        times = np.datetime64("2025-01-01", "s") + np.arange(1200) * np.timedelta64(3600, "s")
        cls.model = Recommender(recommendations=5).fit(cls.users, cls.items, times)

    def test_recommends_unseen_items_that_similar_users_chose(self) -> None:
        first, second = self.model.predict([3, 77]).tolist()
        self.assertLess(max(first), 30)
        self.assertGreaterEqual(min(second), 30)
        self.assertTrue(set(first).isdisjoint(self.items[self.users == 3].tolist()))

    def test_unknown_users_get_recommendations(self) -> None:
        answer = self.model.predict([12345])
        self.assertEqual(answer.shape, (1, 5))
        self.assertEqual(len(set(answer[0].tolist())), 5)

    def test_user_gets_the_same_recommendations_alone_or_in_a_batch(self) -> None:
        together = self.model.predict(list(range(80)))
        self.assertEqual(together[50].tolist(), self.model.predict([50])[0].tolist())

    def test_hit_rate_counts_users_with_a_hit_and_ndcg_rewards_earlier_hits(self) -> None:
        wanted = [{"a"}, {"b", "c"}]
        self.assertEqual(hit_rate([["a", "x"], ["x", "y"]], wanted), 0.5)
        self.assertEqual(ndcg([["a", "x"], ["c", "b"]], wanted), 1.0)
        self.assertLess(ndcg([["x", "a"], ["c", "b"]], wanted), 1.0)


if __name__ == "__main__":
    unittest.main()
