"""Runs the FOCUS validator on files, and checks that each Parquet file matches the CSV file of the same name.

validate.py FILE...

Needs the Python of scripts/install-focus-validator. Prints a line of JSON for each Parquet file, and one for the rows of
all CSV files together: the validator takes five seconds, however short a file is.
"""

import contextlib
import csv
import datetime
import decimal
import io
import json
import os
import pathlib
import re
import sys
import tempfile

import focus_validator.main
import pyarrow.parquet

# Switches on the rules for the optional columns that the files have.
CRITERIA = [
    "ACCOUNT_NAMING_SUPPORTED",
    "BILLING_BASED_ON_PROVISIONED_RESOURCES_SUPPORTED",
    "MULTIPLE_PRICING_CATEGORIES_SUPPORTED",
    "NEGOTIATED_PRICING_SUPPORTED",
    "PUBLIC_PRICE_LIST_SUPPORTED",
    "RESOURCE_TYPE_ASSIGNMENT_SUPPORTED",
    "SUB_ACCOUNT_SUPPORTED",
    "TAGGING_SUPPORTED",
    "UNIT_PRICING_SUPPORTED",
    "USAGE_MEASUREMENT_SUPPORTED",
]


def validate(path: pathlib.Path) -> dict[str, object]:
    """Runs the validator and parses its report, because its exit code is 0 even if rules fail."""
    sys.argv = ["focus-validator", "--data-file", str(path), "--validate-version", "1.2", "--block-download"]
    sys.argv += ["--applicability-criteria", ",".join(CRITERIA)]
    with contextlib.redirect_stdout(io.StringIO()) as output:
        focus_validator.main.main()
    report = output.getvalue()
    total = re.search(r"Pass: (\d+) \| Fail: (\d+)", report)
    assert total, report
    failed = sorted(re.findall(r"^- (\S+): violations=", report, re.M))
    assert len(failed) == int(total[2]), report
    return {"file": path.name, "passed": int(total[1]), "failed": failed}


def is_same(value: object, text: str) -> bool:
    if isinstance(value, decimal.Decimal):
        return value == decimal.Decimal(text)
    if isinstance(value, datetime.datetime):
        return value == datetime.datetime.fromisoformat(text)
    return (value or "") == text


def compare_with_csv(path: pathlib.Path) -> None:
    with path.with_suffix(".csv").open(encoding="utf-8", newline="") as file:
        for row, written in zip(pyarrow.parquet.read_table(path).to_pylist(), csv.DictReader(file), strict=True):
            assert list(row) == list(written)
            assert all(is_same(row[name], written[name]) for name in row), (row, written)


def main(paths: list[pathlib.Path]) -> None:
    # Change directory, because the validator opens its list of currencies by a relative path.
    os.chdir(pathlib.Path(focus_validator.main.__file__).parents[1])
    files = [path.read_bytes().split(b"\r\n", 1) for path in paths if path.suffix == ".csv"]
    (header,) = {header for header, _ in files}
    with tempfile.TemporaryDirectory() as folder:
        joined = pathlib.Path(folder, "all.csv")
        joined.write_bytes(header + b"\r\n" + b"".join(rows for _, rows in files))
        print(json.dumps(validate(joined)))
    for path in paths:
        if path.suffix == ".parquet":
            compare_with_csv(path)
            print(json.dumps(validate(path)))


if __name__ == "__main__":
    main([pathlib.Path(name).resolve() for name in sys.argv[1:]])
