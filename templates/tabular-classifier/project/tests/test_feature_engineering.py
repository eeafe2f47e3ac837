"""Tests how each type of column is converted to features."""

import unittest

import pandas as pd

from feature_engineering import OTHER, Features

TABLE = pd.DataFrame(
    {
        "id": [f"C-{number}" for number in range(40)],
        "age": [20.0, None, 40.0, 60.0] * 10,
        "ordered": ["2025-01-01", "2025-02-01"] * 20,
        "delivered": ["2025-01-03", "2025-02-04"] * 20,
        "color": ["red", "blue", None, "red"] * 10,
        "constant": ["same"] * 40,
    }
)


class FeaturesTest(unittest.TestCase):
    def setUp(self) -> None:
        self.features = Features(dates=("ordered", "delivered")).fit(TABLE)

    def test_detects_column_types(self) -> None:
        self.assertEqual(self.features.numbers_, ["age"])
        self.assertEqual(list(self.features.dates_), ["ordered", "delivered"])
        self.assertEqual(self.features.categories_, {"color": ["blue", "red"]})
        self.assertEqual(list(self.features.unused_), ["id", "constant"])

    def test_two_date_columns_yield_a_feature_with_the_days_between_them(self) -> None:
        days = self.features.transform(TABLE)["days from ordered to delivered"]
        self.assertEqual(days.tolist()[:2], [2.0, 3.0])

    def test_unseen_category_becomes_other_and_missing_values_stay_missing(self) -> None:
        row = TABLE.head(1).assign(color="green", ordered=None, age=None)
        made = self.features.transform(row).iloc[0]
        self.assertEqual(made["color"], OTHER)
        self.assertTrue(pd.isna(made["ordered"]))
        self.assertTrue(pd.isna(made["age"]))
        self.assertTrue(self.features.transform(TABLE)["color"].isna()[2])

    def test_rejects_table_without_usable_columns(self) -> None:
        with self.assertRaisesRegex(ValueError, "no usable features"):
            Features().fit(TABLE[["id", "constant"]])


if __name__ == "__main__":
    unittest.main()
