"""Figures, images, tables and text are logged as artifacts, and invalid ones never raise."""

from __future__ import annotations

import io
import json

from PIL import Image


def artifacts(store):
    return {record["path"]: store.blobs[record["sha256"]] for record in store.records(kind="artifact")}


def test_text_tables_and_dictionaries_are_logged_as_artifacts(script, store, online):
    _, err = script(
        """
        import sys
        sys.modules["yaml"] = None
        with platform.training_run() as run:
            run.log_text("grün", "report")
            run.log_dict({"layers": [1, 2], "rate": float("inf")}, "config.json")
            run.log_dict({"layers": 1}, "config.yaml")
            run.log_table([{"word": "a", "count": 1}, {"word": "b", "more": None}], "words.json")
            run.log_table({"word": ["a", "b"], "count": [1, 2]}, "words.csv")
            run.log_table({"word": ["a"], "count": []}, "uneven.json")
            run.log_text("up", "../up.txt")
            run.log_figure(3, "number.png")
            run.log_image("gone.png", "gone.png")
        run.log_text("late", "late.txt")
        """,
        **online,
    )
    files = artifacts(store)
    assert files.pop("report.txt").decode() == "grün"
    assert json.loads(files.pop("config.json")) == {"layers": [1, 2], "rate": "inf"}
    assert json.loads(files.pop("words.json")) == {
        "columns": ["word", "count", "more"],
        "data": [["a", 1, None], ["b", None, None]],
    }
    assert files == {"words.csv": b"word,count\na,1\nb,2\n"}
    message = [
        "log_dict skipped 'config.yaml': YAML needs PyYAML: pip install pyyaml, or give a name that ends with .json",
        "log_table skipped 'uneven.json': the columns must be lists of equal length",
        "log_text skipped '../up.txt': artifact name '../up.txt' is outside the run's folder",
        "log_figure skipped 'number.png': int is not a figure",
        "log_image skipped 'gone.png': no file 'gone.png' in ",
    ]
    assert all(err.count(line) == 1 for line in message), err


def test_arrays_are_logged_as_png_without_pillow(script, store, online):
    script(
        """
        import sys
        import numpy
        sys.modules["PIL"] = None
        with platform.training_run() as run:
            run.log_image(numpy.array([[0, 255, 300]]), "grey.png")
            run.log_image(numpy.array([[[1.0, 0.5, 0.0]]]), "colour", step=7)
            run.log_image(numpy.zeros((3, 5, 9), "uint8"), "channels-first.png")
            run.log_image(numpy.zeros(4), "line.png")
            run.log_image(numpy.zeros((2, 2)), "no-library.jpg")
        """,
        **online,
    )
    images = {path: Image.open(io.BytesIO(content)) for path, content in artifacts(store).items()}
    assert sorted(images) == ["channels-first.png", "colour/000007.png", "grey.png"]
    assert images["grey.png"].tobytes() == bytes([0, 255, 255])
    assert images["colour/000007.png"].tobytes() == bytes([255, 128, 0])
    assert images["channels-first.png"].size == (9, 5)


def test_pil_images_figures_and_dataframes_are_logged(script, store, online):
    script(
        """
        import pandas
        from PIL import Image

        class Figure:
            "Stands for one of matplotlib."
            def savefig(self, file, format, bbox_inches):
                file.write(format.encode())

        class Axes:
            figure = Figure()

        class Plotly:
            def to_plotly_json(self):
                pass
            def to_json(self):
                return "{}"
            def to_image(self, format):
                raise ValueError("kaleido is required")

        with platform.training_run() as run:
            run.log_image(Image.new("RGB", (2, 3)), "made.jpg")
            run.log_figure(Figure(), "loss.svg")
            run.log_figure(Axes(), "loss")
            run.log_figure(Plotly(), "plot.json")
            run.log_figure(Plotly(), "plot.png")
            run.log_table(pandas.DataFrame({"day": pandas.to_datetime(["2026-01-02"]), "n": [None]}), "days")
        """,
        **online,
    )
    files = artifacts(store)
    assert files.pop("made.jpg").startswith(b"\xff\xd8")
    assert json.loads(files.pop("days.json")) == {"columns": ["day", "n"], "data": [["2026-01-02 00:00:00", None]]}
    assert files == {"loss.svg": b"svg", "loss.png": b"png", "plot.json": b"{}"}


def test_notes_are_timestamped_and_a_resumed_run_appends_to_them(script, store, online):
    out, _ = script(
        """
        with platform.training_run() as run:
            run.log_note("warm start")
            run.log_note("loss spikes at step 90")
        print(run.id)
        """,
        **online,
    )
    script(f"with platform.training_run(resume={out.strip()!r}) as run:\n    run.log_note('again')", **online)
    notes = store.records(kind="tags")[-1]["tags"]["note"].splitlines()
    assert [line.partition(" UTC: ")[2] for line in notes] == ["warm start", "loss spikes at step 90", "again"]
