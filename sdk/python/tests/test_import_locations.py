"""The import finds the artifacts of a moved MLflow store, and reports those that it cannot find."""

from __future__ import annotations

from pathlib import Path

import pytest

from engineersofai_platform._import.locations import Locations

RUN, WITHOUT_FILES = "a" * 32, "b" * 32


def write(path: Path, text: str = "") -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.mark.parametrize(
    ("store", "recorded", "now"),
    [
        ("mlruns", "file:///gone/my%20work/mlruns", "mlruns"),
        ("backup", "/gone/mlruns", "backup"),
        ("backup", "file:///gone/store", "backup"),
        ("mlruns", "file:///C:/Projects/ana/mlruns", "mlruns"),
        ("mlruns", "C:\\Projects\\ana\\mlruns", "mlruns"),
        ("mlruns", "mlflow-artifacts:", "mlartifacts"),
        ("mlflow.db", "./mlruns", "mlruns"),
        ("mlflow.db", "/gone/files", "files"),
    ],
)
def test_artifacts_are_found_after_the_mlflow_folder_was_moved(
    tmp_path: Path, store: str, recorded: str, now: str
) -> None:
    write(tmp_path / now / "7/meta.yaml", f"artifact_location: {recorded}/7")
    locations = Locations(str(tmp_path / store))
    for folder in (f"7/{RUN}/artifacts", f"7/models/m-{RUN}/artifacts"):
        write(tmp_path / now / folder / "weights")
        assert locations.resolve(f"{recorded}/{folder}") == (tmp_path / now / folder).as_uri()
    assert WITHOUT_FILES in locations.resolve(f"{recorded}/7/{WITHOUT_FILES}/artifacts")


def test_empty_folder_in_mlruns_does_not_hide_artifacts_stored_elsewhere(tmp_path: Path) -> None:
    store, elsewhere = tmp_path / "work/mlruns", tmp_path / f"nfs/7/{RUN}/artifacts"
    (store / f"7/{RUN}/artifacts").mkdir(parents=True)
    write(store / "7/meta.yaml", f"artifact_location: {tmp_path}/nfs/7")
    for source in (str(store), None):
        with pytest.raises(FileNotFoundError, match="nfs, and import again"):
            Locations(source).resolve(str(elsewhere))
    write(elsewhere / "weights")
    assert Locations(str(store)).resolve(str(elsewhere)) == str(elsewhere)


def test_missing_artifact_folder_of_an_mlflow_database_is_named_in_the_error(tmp_path: Path) -> None:
    write(tmp_path / "mlflow.db")
    with pytest.raises(FileNotFoundError, match="/gone/mlruns"):
        Locations(str(tmp_path / "mlflow.db")).resolve(f"/gone/mlruns/7/{RUN}/artifacts")
