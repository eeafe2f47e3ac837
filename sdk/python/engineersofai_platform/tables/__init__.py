"""Reads CSV files the same way for training and for prediction, and reports how each column was read.

`files` splits a file into columns of text, `inference` decides the format of each column, and `formats` converts its
cells. A model's signature stores the formats, so that its server reads requests as the training data was read.
"""

from .files import TableError
from .table import Table, read_csv

__all__ = ["Table", "TableError", "read_csv"]
