"""In-memory fakes of the platform's MLflow API and of an import source. Any request can be interrupted."""

from __future__ import annotations

import itertools
import json
import os
import threading
from types import SimpleNamespace
from urllib.parse import parse_qs, unquote, urlsplit

from engineersofai_platform._client.transport import Rejected, Unreachable

FILES = "/api/2.0/mlflow-artifacts/artifacts"


class Interrupted(BaseException):
    """Simulates killing the import."""


def tags(fields, name="tags"):
    return {tag["key"]: tag["value"] for tag in fields.get(name, [])}


def listed(of):
    return [{"key": key, "value": value} for key, value in of.items()]


class FakePlatform:
    """Replaces `transport.Client`. Interrupts the import at request number `interrupt_at`."""

    def __init__(self):
        self.experiments, self.runs, self.models, self.registered, self.files = {"Default": ("0", {})}, {}, {}, {}, {}
        self.numbers = itertools.count(1)
        self.lock = threading.Lock()
        self.calls, self.interrupt_at, self.lost_responses = 0, None, set()

    def close(self):
        pass

    def expect(self, method, path, body=None, length=None, kind=None):
        with self.lock:
            return self.answer(method, path, body)

    def answer(self, method, path, body):
        self.calls += 1
        if self.interrupt_at and self.calls >= abs(self.interrupt_at) + (self.interrupt_at < 0):
            raise Interrupted
        parts = urlsplit(path)
        if parts.path.startswith(FILES):
            return self.of_files(method, parts, body)
        fields = json.loads(body) if body else {key: value[0] for key, value in parse_qs(parts.query).items()}
        name = parts.path.split("/mlflow/")[1]
        response = getattr(self, f"{method}_{name.replace('/', '_').replace('-', '_')}".lower(), None)
        if response is None:
            _, id, *rest = name.split("/")
            response = self.change_model
            fields.update(model_id=id)
        response = response(fields)
        if self.calls in self.lost_responses:
            raise Unreachable("timed out")
        # A negative `interrupt_at` interrupts after the request is applied, but before its response.
        if self.interrupt_at == -self.calls:
            raise Interrupted
        return json.loads(json.dumps(response))

    def of_files(self, method, parts, body):
        if method == "PUT":
            self.files[unquote(parts.path[len(FILES) + 1 :])] = body.read()
            return {}
        folder = parse_qs(parts.query)["path"][0] + "/"
        inner = {path[len(folder) :]: len(content) for path, content in self.files.items() if path.startswith(folder)}
        found = {path.split("/")[0]: None if "/" in path else size for path, size in inner.items()}
        return {"files": [{"path": path, "is_dir": size is None, "file_size": size} for path, size in found.items()]}

    def get_experiments_get_by_name(self, fields):
        if fields["experiment_name"] not in self.experiments:
            raise Rejected(404, "unknown", {})
        id, tags = self.experiments[fields["experiment_name"]]
        return {"experiment": {"experiment_id": id, "tags": listed(tags)}}

    def post_experiments_create(self, fields):
        assert fields["name"] not in self.experiments
        self.experiments[fields["name"]] = (str(len(self.experiments)), tags(fields))
        return {"experiment_id": self.experiments[fields["name"]][0]}

    def post_experiments_search(self, fields):
        return {"experiments": [{"experiment_id": id, "name": name} for name, (id, _) in self.experiments.items()]}

    def run(self, run):
        points = {point["key"] for point in run["points"]}
        data = {
            "tags": listed(run["tags"]),
            "params": listed(run["params"]),
            "metrics": [{"key": key} for key in points],
        }
        return {"info": run["info"], "data": data}

    def post_runs_create(self, fields):
        if fields["run_name"] == "refused":
            raise Rejected(400, "run_name is not valid", {})
        id = f"local-{next(self.numbers):026}"
        uri = f"mlflow-artifacts:/{fields['experiment_id']}/{id}/artifacts"
        info = {**fields, "run_id": id, "artifact_uri": uri, "lifecycle_stage": "active", "status": "RUNNING"}
        run = self.runs[id] = {"info": info, "tags": tags(info), "params": {}, "points": [], "inputs": []}
        del info["tags"]
        return {"run": self.run(run)}

    def post_runs_search(self, fields):
        in_experiment = [run for run in self.runs.values() if run["info"]["experiment_id"] in fields["experiment_ids"]]
        return {"runs": [self.run(run) for run in in_experiment if self.fits(run["tags"], fields)]}

    @staticmethod
    def fits(tags, fields):
        return "filter" not in fields or tags.get("platform.import.origin") == fields["filter"].split("'")[1]

    def post_runs_update(self, fields):
        self.runs[fields["run_id"]]["info"].update({key: value for key, value in fields.items() if value is not None})
        return {}

    def post_runs_log_batch(self, fields):
        run = self.runs[fields["run_id"]]
        if any("*" in entry["key"] for kind in ("metrics", "params", "tags") for entry in fields.get(kind, [])):
            raise Rejected(400, "name is not valid", {})
        assert sum(len(fields.get(kind, [])) for kind in ("metrics", "params", "tags")) <= 1000
        for key, value in tags(fields, "params").items():
            assert run["params"].setdefault(key, value) == value
        run["tags"].update(tags(fields))
        for point in fields.get("metrics", []):
            model = self.models.get(point.pop("model_id", None))
            if model and point not in model["metrics"]:
                model["metrics"].append(point)
            # Like the real platform, drop a point that repeats one of the last 4096.
            if point not in run["points"][-4096:]:
                run["points"].append(point)
        return {}

    def post_runs_set_tag(self, fields):
        self.runs[fields["run_id"]]["tags"][fields["key"]] = fields["value"]
        return {}

    def note(self, fields):
        noted = self.runs[fields["run_id"]]["inputs"]
        noted.extend(item for item in fields.get("datasets", []) + fields["models"] if item not in noted)
        return {}

    post_runs_log_inputs = post_runs_outputs = note

    def get_metrics_get_history(self, fields):
        points = self.runs[fields["run_id"]]["points"]
        return {"metrics": [point for point in points if point["key"] == fields["metric_key"]]}

    def model(self, model):
        return {"info": {**model["info"], "tags": listed(model["tags"])}, "data": {"metrics": model["metrics"]}}

    def post_logged_models(self, fields):
        id = f"m-{next(self.numbers):032}"
        uri = f"mlflow-artifacts:/{fields['experiment_id']}/models/{id}/artifacts"
        info = {**fields, "model_id": id, "artifact_uri": uri}
        self.models[id] = {"info": info, "tags": tags(fields), "metrics": []}
        return {"model": self.model(self.models[id])}

    def post_logged_models_search(self, fields):
        models = [item for item in self.models.values() if item["info"]["experiment_id"] in fields["experiment_ids"]]
        return {"models": [self.model(item) for item in models if self.fits(item["tags"], fields)]}

    def change_model(self, fields):
        model = self.models[fields["model_id"]]
        model["tags"].update(tags(fields))
        model["info"].update({"status": fields["status"]} if "status" in fields else {})
        return {"model": self.model(model)}

    def get_registered_models_get(self, fields):
        if fields["name"] not in self.registered:
            raise Rejected(404, "unknown", {})
        model = self.registered[fields["name"]]
        aliases = [{"alias": alias, "version": version} for alias, version in model["aliases"].items()]
        return {"registered_model": {"name": fields["name"], "tags": listed(model["tags"]), "aliases": aliases}}

    def post_registered_models_create(self, fields):
        assert fields["name"] not in self.registered
        self.registered[fields["name"]] = {"tags": tags(fields), "aliases": {}, "versions": {}, "last": 0}
        return self.get_registered_models_get(fields)

    def get_registered_models_search(self, fields):
        return {
            "registered_models": [
                self.get_registered_models_get({"name": name})["registered_model"] for name in self.registered
            ]
        }

    def post_registered_models_set_tag(self, fields):
        self.registered[fields["name"]]["tags"][fields["key"]] = fields["value"]
        return {}

    def post_registered_models_alias(self, fields):
        self.registered[fields["name"]]["aliases"][fields["alias"]] = fields["version"]
        return {}

    def post_model_versions_create(self, fields):
        model = self.registered[fields["name"]]
        model["last"] += 1
        model["versions"][str(model["last"])] = version = {
            **fields,
            "tags": tags(fields),
            "version": str(model["last"]),
        }
        return {"model_version": {**version, "tags": listed(version["tags"])}}

    def get_model_versions_search(self, fields):
        all = [version for model in self.registered.values() for version in model["versions"].values()]
        return {"model_versions": [{**version, "tags": listed(version["tags"])} for version in all]}

    def delete_model_versions_delete(self, fields):
        del self.registered[fields["name"]]["versions"][fields["version"]]
        return {}

    def post_model_versions_transition_stage(self, fields):
        self.registered[fields["name"]]["versions"][fields["version"]]["stage"] = fields["stage"]
        return {}

    def post_model_versions_set_tag(self, fields):
        self.registered[fields["name"]]["versions"][fields["version"]]["tags"][fields["key"]] = fields["value"]
        return {}

    def content(self):
        """Returns the complete state, with source ids in place of the generated ids."""
        origins = {id: run["tags"]["platform.import.origin"] for id, run in self.runs.items()}
        origins.update({id: model["tags"]["platform.import.origin"] for id, model in self.models.items()})
        runs, models = list(self.runs.values()), list(self.models.values())
        for kind in (runs, models):
            kind.sort(key=lambda item: item["tags"]["platform.import.origin"])
        files = {path: content.decode() for path, content in sorted(self.files.items())}
        text = json.dumps([self.experiments, runs, models, self.registered, files], sort_keys=True)
        for id, origin in origins.items():
            text = text.replace(id, origin)
        return json.loads(text)


class FakeSource:
    """An in-memory replacement for `source.Source`."""

    given = "http://127.0.0.1:5000"

    def __init__(self, folder):
        self.root = folder
        self.all_runs, self.all_models, self.all_registered = {}, {}, []

    def add_run(self, id, experiment="7", status="FINISHED", files=(), **data):
        location = self.root / id
        for name in files:
            (location / name).parent.mkdir(parents=True, exist_ok=True)
            (location / name).write_text(name)
        location.mkdir(exist_ok=True)
        info = SimpleNamespace(
            run_id=id, run_name="a", experiment_id=experiment, status=status, start_time=5, end_time=None
        )
        info.user_id, info.artifact_uri, info.lifecycle_stage = "ann", str(location), "active"
        info.end_time = 9 if status == "FINISHED" else None
        data = SimpleNamespace(**{"params": {}, "tags": {}, "metrics": {}, **data})
        self.all_runs[id] = SimpleNamespace(info=info, data=data, inputs=None, outputs=None)
        return self.all_runs[id]

    def experiments(self):
        return [
            SimpleNamespace(name="Default", experiment_id="0", tags={}),
            SimpleNamespace(name="churn", experiment_id="7", tags={"a": "b"}),
        ]

    def runs(self, experiment):
        return [run for run in self.all_runs.values() if run.info.experiment_id == experiment]

    def run(self, id):
        return self.all_runs.get(id)

    def history(self, run, key):
        return [
            SimpleNamespace(key=key, step=step, timestamp=step, value=value)
            for step, value in self.all_runs[run].data.metrics[key]
        ]

    def models(self, experiment):
        return [model for model in self.all_models.values() if model.experiment_id == experiment]

    def model(self, id):
        return self.all_models.get(id)

    def registered(self):
        return [model for model, _ in self.all_registered]

    def versions(self, name):
        return next(versions for model, versions in self.all_registered if model.name == name)

    def address(self, name, version):
        return str(self.root / f"{name}-{version}")

    def is_moved(self, uri):
        return False

    def folder(self, uri):
        def entries(path):
            location = os.path.join(uri, path or "")
            for name in sorted(os.listdir(location)):
                whole = os.path.join(location, name)
                size = None if os.path.isdir(whole) else os.path.getsize(whole)
                yield SimpleNamespace(path=os.path.relpath(whole, uri), is_dir=size is None, file_size=size)

        return SimpleNamespace(artifact_dir=uri, list_artifacts=entries)
