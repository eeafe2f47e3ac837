"""The MLflow import translates references, and resumes after any interruption without losses or duplicates."""

from __future__ import annotations

import io
import json
import os
from types import SimpleNamespace

import pytest
from fake_mlflow import FakePlatform, FakeSource, Interrupted

from engineersofai_platform._errors import PlatformError
from engineersofai_platform._import import batch, runs, target
from engineersofai_platform._import.command import Import
from engineersofai_platform._import.count import compare_counts
from engineersofai_platform._import.progress import Progress
from engineersofai_platform._import.source import Source, check

PARENT, CHILD, GONE = "a" * 32, "b" * 32, "c" * 32
MODEL = "m-" + "d" * 32


@pytest.fixture
def source(tmp_path):
    """A source with a parent run that started after its child, a logged model, and a gap in version numbers."""
    source = FakeSource(tmp_path)
    loss = [(step, float("nan") if step == 3 else step / 7) for step in range(50)]
    child = source.add_run(
        CHILD,
        files=["a.txt", "odd/50% größe#1.txt"],
        params={"lr": "0.1"},
        metrics={"loss": loss, "accuracy": [(1, 0.5)]},
        tags={"mlflow.parentRunId": PARENT, "note": PARENT, "mlflow.runName": "a"},
    )
    child.outputs = SimpleNamespace(model_outputs=[SimpleNamespace(model_id=MODEL, step=0)])
    child.inputs = SimpleNamespace(
        dataset_inputs=[SimpleNamespace(dataset=SimpleNamespace(name="d", digest="1"), tags=[])], model_inputs=[]
    )
    source.add_run(PARENT, experiment="0")
    metric = SimpleNamespace(
        key="accuracy", timestamp=1, step=1, value=0.5, run_id=CHILD, dataset_name=None, dataset_digest=None
    )
    (tmp_path / MODEL).mkdir()
    (tmp_path / MODEL / "MLmodel").write_text("flavors:")
    model = SimpleNamespace(
        model_id=MODEL, name="model", experiment_id="7", source_run_id=CHILD, model_type="", status="READY"
    )
    model.artifact_location, model.metrics, model.tags, model.params = str(tmp_path / MODEL), [metric], {}, {"C": "1"}
    source.all_models[MODEL] = model
    versions = [
        SimpleNamespace(
            version="1", source=f"runs:/{CHILD}/odd", run_id=CHILD, model_id=None, current_stage="Production"
        ),
        SimpleNamespace(version=3, source=f"models:/{MODEL}", run_id=CHILD, model_id=MODEL, current_stage="None"),
        SimpleNamespace(version="4", source="s3://bucket/x", run_id=GONE, model_id=None, current_stage=None),
    ]
    for version in versions:
        version.name, version.creation_timestamp, version.tags = "churn", 5, {"ok": "yes"}
        version.description = version.run_link = None
    (tmp_path / "churn-4").mkdir()
    (tmp_path / "churn-4" / "model.pkl").write_text("model")
    registered = SimpleNamespace(
        name="churn", creation_timestamp=4, tags={}, description="who leaves", aliases={"best": "3"}
    )
    source.all_registered = [(registered, versions)]
    return source


def start(source, platform, monkeypatch):
    monkeypatch.setattr(target, "Client", lambda server, timeout_seconds: platform)
    monkeypatch.setattr(target.time, "sleep", lambda seconds: None)
    # Small batches, so that a few points need several requests.
    monkeypatch.setattr(batch, "MAX_METRICS", 20)
    monkeypatch.setattr(runs, "_RESENT_POINTS", 20)
    progress = Progress(io.StringIO())
    work = Import(source, target.Platform(SimpleNamespace(url="http://platform"), progress), progress)
    work.copy()
    return work


def test_references_to_mlflow_ids_are_translated_to_platform_ids(source, monkeypatch):
    platform = FakePlatform()
    work = start(source, platform, monkeypatch)
    assert work.progress.reasons == []
    assert all(here == there for _, here, there in compare_counts(work.counts, work.platform))
    by_origin = {run["tags"]["platform.import.origin"]: (id, run) for id, run in platform.runs.items()}
    (parent, _), (child, run) = by_origin[PARENT], by_origin[CHILD]
    assert run["tags"]["mlflow.parentRunId"] == parent
    # Ids in user tags are not translated.
    assert run["tags"]["note"] == PARENT
    assert run["info"]["status"] == "FINISHED" and run["info"]["end_time"] == 9
    assert len(run["points"]) == 51 and run["points"][3]["value"] == "NaN"
    assert platform.files[f"1/{child}/artifacts/odd/50% größe#1.txt"].decode() == "odd/50% größe#1.txt"
    model = next(id for id, item in platform.models.items() if item["tags"]["platform.import.origin"] == MODEL)
    assert platform.models[model]["info"]["source_run_id"] == child
    assert [point["key"] for point in platform.models[model]["metrics"]] == ["accuracy"]
    assert {"model_id": model, "step": 0} in run["inputs"]
    versions = platform.registered["churn"]["versions"]
    assert list(versions) == ["1", "3", "4"] and platform.registered["churn"]["aliases"] == {"best": "3"}
    assert versions["1"]["source"] == f"mlflow-artifacts:/1/{child}/artifacts/odd"
    assert versions["1"]["stage"] == "Production"
    assert versions["3"]["source"] == f"models:/{model}"
    # This version's run is deleted, so its files became a separate logged model.
    copied = versions["4"]["source"][len("models:/") :]
    assert platform.files[f"0/models/{copied}/artifacts/model.pkl"] == b"model"


def test_import_resumes_after_interruption_at_any_request(source, monkeypatch):
    whole = FakePlatform()
    start(source, whole, monkeypatch)
    content, calls = whole.content(), whole.calls
    assert calls > 40
    for interrupt_at in [sign * call for call in range(1, calls + 1) for sign in (1, -1)]:
        platform = FakePlatform()
        platform.interrupt_at = interrupt_at
        try:
            start(source, platform, monkeypatch)
        except Interrupted:
            pass
        platform.interrupt_at = None
        work = start(source, platform, monkeypatch)
        assert platform.content() == content, f"cut at call {interrupt_at}"
        assert work.progress.reasons == []


def test_lost_responses_create_no_duplicates(source, monkeypatch):
    whole = FakePlatform()
    start(source, whole, monkeypatch)
    platform = FakePlatform()
    platform.lost_responses = set(range(2, 4 * whole.calls, 3))
    start(source, platform, monkeypatch)
    assert platform.content() == whole.content()


def test_reimport_skips_complete_runs_and_updates_active_ones(source, monkeypatch):
    platform = FakePlatform()
    run = source.add_run("e" * 32, status="RUNNING", metrics={"x": [(0, 1.0)]}, files=["checkpoint"])
    start(source, platform, monkeypatch)
    assert start(source, platform, monkeypatch).progress.skipped == 2
    run.info.status, run.info.end_time = "FINISHED", 99
    run.data.metrics["x"].append((1, 2.0))
    # Different content of the same size.
    (source.root / run.info.run_id / "checkpoint").write_text("CHECKPOINT")
    assert start(source, platform, monkeypatch).progress.skipped == 2
    there = next(item for item in platform.runs.values() if item["tags"]["platform.import.origin"] == run.info.run_id)
    assert [point["value"] for point in there["points"]] == [1.0, 2.0]
    assert b"CHECKPOINT" in platform.files.values() and b"checkpoint" not in platform.files.values()
    assert start(source, platform, monkeypatch).progress.skipped == 3


def test_rejected_entries_are_reported_and_the_rest_is_imported(source, monkeypatch):
    platform = FakePlatform()
    source.add_run("e" * 32, params={"a": "1", "b*": "2", "c": "3"})
    source.add_run("1" * 32, tags={"mlflow.parentRunId": "2" * 32})
    source.add_run("2" * 32).info.run_name = "refused"
    work = start(source, platform, monkeypatch)
    reasons = " ".join(work.progress.reasons)
    assert "'b*' in its params" in reasons and f"run refused ({'2' * 32}): run_name" in reasons
    there = next(item for item in platform.runs.values() if item["tags"]["platform.import.origin"] == "e" * 32)
    assert there["params"] == {"a": "1", "c": "3"}
    rows = {kind: (here, there) for kind, here, there in compare_counts(work.counts, work.platform)}
    assert rows["runs"][0] == 5 and rows["runs"][1] < 5


def test_missing_mlflow_folder_or_database_is_rejected_and_not_created(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "project" / "mlruns").mkdir(parents=True)
    for given, output in [
        ("./mlruns", "there is no folder"),
        ("sqlite:///mlflow.db", "does not exist"),
        ("project", "did you mean project/mlruns"),
    ]:
        with pytest.raises(PlatformError, match=output):
            check(given)
    assert [path.name for path in tmp_path.iterdir()] == ["project"]


@pytest.mark.system
def test_platform_token_is_not_sent_to_the_source_mlflow_server(tmp_path, monkeypatch):
    import mlflow

    monkeypatch.setenv("MLFLOW_ALLOW_FILE_STORE", "true")
    monkeypatch.setenv("MLFLOW_TRACKING_TOKEN", "of the platform")
    before = mlflow.get_tracking_uri()
    client = mlflow.MlflowClient(str(tmp_path / "mlruns"))
    run = client.create_run("0")
    client.log_metric(run.info.run_id, "x", float("nan"))
    source = Source(str(tmp_path / "mlruns"), "of the platform")
    mlflow.set_tracking_uri(before)
    assert "MLFLOW_TRACKING_TOKEN" not in os.environ
    (found,) = source.runs("0")
    assert json.dumps([point.value for point in source.history(found.info.run_id, "x")]) == "[NaN]"
