"""Searching and reading recorded runs, with pagination, with and without pandas."""

from __future__ import annotations

import pytest

TRAIN = """
    for number in range(5):
        with platform.training_run(f"trial {number}", params={"lr": number / 10}, tags={"team": "nlp"}) as run:
            for step in range(3):
                run.log_metrics({"val_loss": (5 - number) / (step + 1), "odd": float("nan")})
            run.log_metrics({"accuracy": 0.5}, step=2)
            run.log_text("as it was", "notes/first.txt")
    """


@pytest.fixture
def trained(script, store, online):
    script(TRAIN, **online)
    return {store.records(run, "open")[0]["name"]: run for run in store.runs()}


def test_search_filters_sorts_and_paginates_lazily(script, store, online, trained):
    out, _ = script(
        """
        from engineersofai_platform import _reading
        _reading.PAGE_RUNS = 2
        found = platform.runs(where="metrics.val_loss < 1.5 and tags.team = 'nlp'", order="metrics.val_loss")
        print(found[0].name, found[0].params["lr"], found[0].metrics["accuracy"])
        print([run.name for run in found[1:3]])
        print(len(found), found[-1].name, bool(found), bool(platform.runs("metrics.val_loss < 0")))
        print([run.name for run in platform.runs(order="params.lr desc", limit=3)])
        print(platform.runs(order="params.lr desc", limit=3))
        """,
        **online,
    )
    lines = out.splitlines()
    assert lines[:4] == [
        "trial 4 0.4 0.5",
        "['trial 3', 'trial 2']",
        "4 trial 1 True False",
        "['trial 4', 'trial 3', 'trial 2']",
    ]
    assert lines[4].split() == ["run", "name", "status", "metrics"]
    assert lines[5].split() == [
        trained["trial 4"],
        "trial",
        "4",
        "finished",
        "accuracy=0.5",
        "odd=nan",
        "val_loss=0.3333",
    ]
    queries = [queries for path, queries in store.queries if path == "/v1/tracking"]
    assert [item.get("after") for item in queries[:2]] == [None, "page-2"] and len(queries) == 7
    assert [item["limit"] for item in queries[3:5]] == ["2", "1"]


def test_fetched_run_gives_access_to_its_metrics_artifacts_and_log(script, store, online, trained):
    store.logs["run-7"] = b"epoch 1\n"
    out, _ = script(
        f"""
        import sys
        sys.modules["pandas"] = None
        run = platform.run({trained["trial 4"]!r})
        print(run.name, run.status, run.user, run.tags, run.parent, run.error, run.ended > run.started)
        print([(row["step"], row["val_loss"]) for row in run.history("val_loss")])
        print([sorted(row) for row in run.history()])
        print(len(run.history("val_loss", max_points=2)))
        (file,) = run.artifacts()
        print(file, file.read_text(), file.download("here"), open("here/notes/first.txt").read())
        for ask in (run.log, lambda: platform.run("run-99"), lambda: platform.runs(limit=0), lambda: platform.runs("?")):
            try:
                print(ask())
            except platform.PlatformError as error:
                print(error)
        with platform.training_run(resume="run-7"):
            pass
        print(platform.run("run-7").log())
        """,
        **online,
    )
    assert out.splitlines() == [
        "trial 4 finished ada {'team': 'nlp'} None None True",
        "[(0, 1.0), (1, 0.5), (2, 0.3333333333333333)]",
        "[['odd', 'step', 'time', 'val_loss'], ['odd', 'step', 'time', 'val_loss'], "
        "['accuracy', 'odd', 'step', 'time', 'val_loss']]",
        "2",
        "Artifact('notes/first.txt', 9 bytes) as it was here/notes/first.txt as it was",
        f"{trained['trial 4']} has no log: logs are stored only for runs started with `platform run`",
        "/v1/tracking/run-99 does not exist",
        "limit=0 must be a positive integer",
        "where='?' is not understood; allowed: what is known",
        "epoch 1",
        "",
    ]


def test_metric_history_keeps_all_values_logged_with_the_same_step_number(script, online):
    out, _ = script(
        """
        import sys
        sys.modules["pandas"] = None
        with platform.training_run("repeats") as run:
            run.log_metrics({"loss": 1}, step=1)
            for loss in (4, 2, 2):
                run.log_metrics({"loss": loss}, step=0)
            run.log_metrics({"accuracy": 0.5}, step=0)
        print([(row["step"], row["loss"], row.get("accuracy")) for row in platform.run(run.id).history()])
        """,
        **online,
    )
    assert out.strip() == "[(0, 4.0, 0.5), (0, 2.0, None), (0, 2.0, None), (1, 1.0, None)]"


def test_runs_and_history_convert_to_dataframes(script, online, trained):
    out, _ = script(
        """
        found = platform.runs(order="params.lr")
        table = found.to_dataframe()
        print(list(table.columns))
        print(table["params.lr"].tolist(), table["tags.team"].unique().tolist())
        series = found[0].history("val_loss", "accuracy")
        print(list(series.columns), series["accuracy"].isna().tolist())
        """,
        **online,
    )
    assert out.splitlines() == [
        "['run', 'name', 'status', 'user', 'started', 'ended', 'parent', 'params.lr', 'metrics.accuracy', "
        "'metrics.odd', 'metrics.val_loss', 'tags.team']",
        "[0.0, 0.1, 0.2, 0.3, 0.4] ['nlp']",
        "['step', 'time', 'val_loss', 'accuracy'] [True, True, False]",
    ]


def test_corrupt_download_is_discarded(script, store, online, trained):
    (address,) = {record["sha256"] for record in store.records(kind="artifact")}
    store.blobs[address] = b"something else"
    out, _ = script(
        f"""
        import os
        (file,) = platform.run({trained["trial 0"]!r}).artifacts()
        for read in (file.read_bytes, file.download):
            try:
                read()
            except platform.PlatformError as error:
                print(error)
        print(os.listdir("notes"))
        """,
        **online,
    )
    assert out.splitlines() == [
        "notes/first.txt failed its checksum; try again",
        "notes/first.txt failed its checksum 3 times; the download was discarded",
        "[]",
    ]


def test_reading_without_a_server_suggests_login(script):
    _, err = script("platform.runs()", fails=True)
    assert "platform login" in err.splitlines()[-1]
