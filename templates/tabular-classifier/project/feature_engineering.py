"""Converts the columns of a table into features for gradient boosting.

The registered model contains this step. Numbers and dates arrive parsed: by the CSV reader in
training, and by the model's signature in a request.
"""

from __future__ import annotations

from itertools import combinations

import pandas as pd
from pandas.api.types import is_numeric_dtype
from sklearn.base import BaseEstimator, TransformerMixin

OTHER = "(other)"


class Features(TransformerMixin, BaseEstimator):
    """Learns from the training rows what each column holds.

    - Numbers stay as they are, also where some are missing.
    - Dates become a number of days, the month and the weekday, and the days between two dates.
    - Text becomes a category. Rare values, and values that are new later, share one.
    - Columns with one value, or with another text in nearly every row, are left out.

    Args:
        dates: Columns with dates in ISO 8601.
        max_categories: Most categories of a column; gradient boosting takes up to 254.
        min_rows: Rows that a text needs in the training data to be a category of its own.
    """

    def __init__(
        self, dates: tuple[str, ...] = (), max_categories: int = 100, min_rows: int = 5
    ) -> None:
        self.dates = dates
        self.max_categories = max_categories
        self.min_rows = min_rows

    def fit(self, table: pd.DataFrame, labels: object = None) -> Features:
        self.numbers_: list[str] = []
        self.dates_: list[str] = []
        self.unused_: dict[str, str] = {}
        self.categories_: dict[str, list[str]] = {}
        for name in table.columns:
            values = table[name].dropna()
            if values.nunique() < 2:
                self.unused_[name] = "the column is constant or empty"
            elif is_numeric_dtype(values):
                self.numbers_.append(name)
            elif name in self.dates:
                self.dates_.append(name)
            else:
                counts = values.astype(str).value_counts()
                frequent = counts[counts >= self.min_rows].head(self.max_categories)
                if frequent.sum() >= len(values) / 10:
                    self.categories_[name] = sorted(frequent.index)
                else:
                    self.unused_[name] = "the column is mostly unique text"
        if not (self.numbers_ or self.dates_ or self.categories_):
            raise ValueError("no usable features: no column has numbers, dates or repeated text")
        return self

    def transform(self, table: pd.DataFrame) -> pd.DataFrame:
        features = {name: table[name].astype(float) for name in self.numbers_}
        days = {}
        for name in self.dates_:
            moments = pd.to_datetime(table[name], format="ISO8601", utc=True)
            days[name] = (moments - pd.Timestamp("1970-01-01", tz="UTC")) / pd.Timedelta(days=1)
            features[name] = days[name]
            features[f"{name} month"] = moments.dt.month.astype(float)
            features[f"{name} weekday"] = moments.dt.day_of_week.astype(float)
        for first, second in combinations(days, 2):
            features[f"days from {first} to {second}"] = days[second] - days[first]
        for name, known in self.categories_.items():
            text = table[name].astype(str).where(table[name].notna())
            text = text.where(text.isin(known) | text.isna(), OTHER)
            features[name] = text.astype(pd.CategoricalDtype([*known, OTHER]))
        return pd.DataFrame(features, index=table.index)
