"""`autolog` records one run per top-level training, and never breaks the training."""

from __future__ import annotations

import pytest

# A fake library with LightGBM's interface.
LIBRARY = """
def train(params, train_set, num_boost_round=2, callbacks=None):
    class Round:
        evaluation_result_list = [("valid", "l2", 0.5, False)]
    for Round.iteration in range(num_boost_round):
        for callback in callbacks or ():
            callback(Round)
    if params.get("fails"):
        raise ValueError("no data")
    return "a booster"
"""


def test_library_is_patched_on_import_and_restored_on_disable(script, store, online):
    (script.folder / "lightgbm.py").write_text(LIBRARY)
    script(
        """
        platform.autolog()
        platform.autolog()
        import sys
        assert "lightgbm" not in sys.modules
        import lightgbm
        assert lightgbm.train({"rate": 0.1, "weights": [1]}, None) == "a booster"
        assert lightgbm.__loader__.get_source("lightgbm").startswith("\\ndef train")
        with platform.training_run("mine") as run:
            lightgbm.train({"depth": 3}, None, 1)
            assert platform.current_run() is run
        try:
            lightgbm.train({"fails": True}, None)
        except ValueError as error:
            assert str(error) == "no data"
        platform.autolog(disable=True)
        assert not hasattr(lightgbm.train, "__wrapped__")
        lightgbm.train({}, None)
        """,
        **online,
    )
    runs = {store.records(run, "open")[0]["name"]: run for run in store.runs()}
    assert sorted(runs) == ["lightgbm.Booster", "mine"] and len(store.runs()) == 3
    assert store.series(runs["mine"]) == {"valid_l2": [(0, 0.5)]}
    assert store.records(runs["mine"], "params")[0]["params"] == {
        "depth": 3,
        "num_boost_round": 1,
        "model_class": "lightgbm.Booster",
    }
    closed = sorted((record["status"], (record["error"] or "")[-20:]) for record in store.records(kind="close"))
    assert closed == [("failed", "ValueError: no data\n"), ("finished", ""), ("finished", "")]


def test_error_in_autologging_does_not_break_training(script, store, online):
    (script.folder / "lightgbm.py").write_text(LIBRARY)
    _, err = script(
        """
        import lightgbm
        from engineersofai_platform._autolog import libraries
        platform.autolog()
        libraries._simple = lambda values: 1 / 0
        for _ in range(2):
            assert lightgbm.train({}, None) == "a booster"
        """,
        **online,
    )
    assert err.count("autolog skipped some values after an error (ZeroDivisionError: division by zero)") == 1
    assert store.runs() == []


def test_nested_sklearn_fits_share_one_run(script, store, online):
    script(
        """
        platform.autolog()
        from sklearn.ensemble import RandomForestClassifier
        from sklearn.linear_model import LogisticRegression
        from sklearn.model_selection import GridSearchCV
        from sklearn.neural_network import MLPClassifier
        from sklearn.pipeline import make_pipeline
        from sklearn.preprocessing import StandardScaler
        rows, labels = [[float(number % 7), 1.0] for number in range(40)], [number % 2 for number in range(40)]
        StandardScaler().fit(rows)
        RandomForestClassifier(n_estimators=3, n_jobs=2).fit(rows, labels)
        GridSearchCV(LogisticRegression(), {"C": [0.1, 1.0]}, cv=2).fit(rows, labels)
        make_pipeline(StandardScaler(), MLPClassifier(max_iter=2)).fit(rows, y=labels)
        """,
        **online,
    )
    runs = {store.records(run, "open")[0]["name"]: run for run in store.runs()}
    search, network = "GridSearchCV(LogisticRegression)", "Pipeline(StandardScaler, MLPClassifier)"
    assert sorted(runs) == [search, network, "RandomForestClassifier"]
    forest = store.records(runs["RandomForestClassifier"], "params")[0]["params"]
    assert forest["n_estimators"] == 3 and forest["model_class"] == "RandomForestClassifier"
    assert 0 <= store.series(runs["RandomForestClassifier"])["training_score"][0][1] <= 1
    assert len(store.series(runs[search])["mean_test_score"]) == 2
    assert "best_C" in store.records(runs[search], "params")[1]["params"]
    assert [step for step, _ in store.series(runs[network])["loss"]] == [0, 1]


BOOSTED = {
    "xgboost": "xgboost.XGBClassifier(n_estimators=3).fit(rows, labels, eval_set=[(rows, labels)], verbose=False)",
    "lightgbm": "lightgbm.LGBMClassifier(n_estimators=3, min_child_samples=1).fit(rows, labels, eval_set=[(rows, labels)])",
}


@pytest.mark.parametrize("library", sorted(BOOSTED))
def test_gradient_boosting_libraries_log_metrics_for_each_round(script, store, online, library):
    script(
        f"""
        platform.autolog()
        import {library}
        import numpy
        rows, labels = numpy.arange(20.0).reshape(10, 2), numpy.array([0, 1] * 5)
        {BOOSTED[library]}
        """,
        **online,
    )
    (run,) = store.runs()
    series = store.series(run)
    assert series.pop("training_score")
    (rounds,) = series.values()
    assert [step for step, _ in rounds] == [0, 1, 2]
    assert store.records(run, "params")[0]["params"]["n_estimators"] == 3


@pytest.mark.system
def test_lightning_metrics_are_logged_per_training_step_and_per_epoch(script, store, online):
    script(
        """
        platform.autolog()
        import lightning
        import torch

        class Line(lightning.LightningModule):
            def __init__(self):
                super().__init__()
                self.layer = torch.nn.Linear(1, 1)

            def training_step(self, batch, place):
                loss = self.layer(batch).pow(2).mean()
                self.log("loss", loss)
                self.log("epoch_loss", loss, on_step=False, on_epoch=True)
                return loss

            def on_train_epoch_end(self):
                self.log("epochs_done", self.current_epoch + 1.0)

            def validation_step(self, batch, place):
                self.log("val_constant", 1.0)

            def configure_optimizers(self):
                return torch.optim.SGD(self.parameters(), 0.1)

        quiet = dict(logger=False, enable_checkpointing=False, enable_progress_bar=False, accelerator="cpu")
        trainer = lightning.Trainer(max_epochs=2, log_every_n_steps=1, **quiet)
        before = len(trainer.callbacks)
        rows = torch.utils.data.DataLoader(torch.ones(4, 1))
        trainer.fit(Line(), rows, rows)
        assert len(trainer.callbacks) == before
        """,
        **online,
    )
    series = store.series()
    assert [step for step, _ in series["loss"]] == list(range(1, 9))
    assert [step for step, _ in series["epoch_loss"]] == [4, 8]
    assert series["epochs_done"] == [(4, 1.0), (8, 2.0)]
    assert series["val_constant"] == [(4, 1.0), (8, 1.0)]
    assert store.records(kind="params")[0]["params"]["model_class"] == "Line"


@pytest.mark.system
def test_transformers_trainer_metrics_are_logged(script, store, online):
    script(
        """
        platform.autolog()
        import torch
        from transformers import BertConfig, BertForSequenceClassification, Trainer, TrainingArguments

        size = dict(hidden_size=8, num_hidden_layers=1, num_attention_heads=2, intermediate_size=8, vocab_size=16)
        rows = [{"input_ids": torch.tensor([1, 2]), "labels": torch.tensor(1)}] * 4
        given = TrainingArguments("out", max_steps=2, logging_steps=1, report_to=[], use_cpu=True, save_strategy="no")
        Trainer(BertForSequenceClassification(BertConfig(**size)), given, train_dataset=rows).train()
        """,
        **online,
    )
    assert [step for step, _ in store.series()["loss"]] == [1, 2]
    params = store.records(kind="params")[0]["params"]
    assert params["model_class"] == "BertForSequenceClassification" and params["max_steps"] == 2


def test_later_fits_get_child_runs_and_values_logged_by_the_script_are_kept(script, store, online):
    _, err = script(
        """
        platform.autolog()
        from sklearn.dummy import DummyClassifier
        from sklearn.model_selection import cross_val_score
        from sklearn.tree import DecisionTreeClassifier
        # Every second row is of the class that the dummy predicts.
        rows, labels = [[0], [1]] * 1000, [0, 1] * 1000
        with platform.training_run("mine", params={"random_state": 7}) as run:
            run.log_metric("training_score", 9, step=0)
            cross_val_score(DecisionTreeClassifier(max_depth=1), rows, labels, cv=2)
            DummyClassifier(random_state=1).fit(rows, labels)
            DecisionTreeClassifier(max_depth=2).fit(rows, labels)
        """,
        **online,
    )
    (mine,) = (run for run in store.runs() if store.records(run, "open")[0]["name"] == "mine")
    params = {name: value for record in store.records(mine, "params") for name, value in record["params"].items()}
    assert params == {
        "random_state": 7,
        "autolog_random_state": 1,
        "strategy": "prior",
        "model_class": "DummyClassifier",
    }
    assert store.series(mine) == {
        "training_score": [(0, 9)],
        "autolog_training_score": [(0, pytest.approx(0.5, abs=0.04))],
    }
    nested = [run for run in store.runs() if store.records(run, "open")[0]["parent"] == mine]
    assert sorted(store.records(run, "params")[0]["params"]["max_depth"] for run in nested) == [1, 1, 2]
    assert "later models get nested runs" in err


def test_concurrent_trainings_log_to_their_own_runs(script, store, online):
    (script.folder / "lightgbm.py").write_text(LIBRARY)
    script(
        """
        import concurrent.futures, threading, lightgbm
        platform.autolog()
        both = threading.Barrier(2)

        def train(depth):
            with platform.training_run(str(depth)):
                both.wait()
                lightgbm.train({"depth": depth}, None, 1, callbacks=[lambda _: both.wait()])

        list(concurrent.futures.ThreadPoolExecutor(2).map(train, [1, 2]))
        """,
        **online,
    )
    assert len(store.runs()) == 2
    for run in store.runs():
        assert str(store.records(run, "params")[0]["params"]["depth"]) == store.records(run, "open")[0]["name"]
        assert store.series(run) == {"valid_l2": [(0, 0.5)]}


def test_a_run_gets_the_metrics_of_the_model_that_it_registers(script, store, online):
    code = """
        platform.autolog()
        from sklearn.dummy import DummyClassifier
        from sklearn.tree import DecisionTreeClassifier

        def train():
            return [kind().fit([[0], [1]], [0, 1]) for kind in (DummyClassifier, DecisionTreeClassifier)]

        for name, chosen in {"first": [0], "second": [1], "both": [0, 1], "own": [1]}.items():
            with platform.training_run(name) as run:
                models = train()
                if name == "own":
                    run.log_metric("training_score", 0.25)
                for index in chosen:
                    run.register_model(models[index], name)
        """
    _, err = script(code, **online)
    scores = {store.records(run, "open")[0]["name"]: store.series(run)["training_score"][-1][1] for run in store.runs()}
    assert [scores[name] for name in ("first", "second", "both", "own")] == [0.5, 1, 0.5, 0.25]
    assert "run 'both' has registered its first model too" in err
