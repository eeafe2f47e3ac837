"""Writes runs into the SQLite file of `mlflow server`, because creating them through its API is too slow.

The arguments are the file and the id of an experiment. Standard input has the runs as a JSON list. The rows are those that
`runs/create` and `runs/log-batch` make.
"""

import json
import sqlite3
import sys
import uuid

database, experiment = sqlite3.connect(sys.argv[1], timeout=60), int(sys.argv[2])


def insert(table, **row):
    places = ", ".join("?" * len(row))
    database.execute(f"INSERT INTO {table} ({', '.join(row)}) VALUES ({places})", list(row.values()))


with database:
    for run in json.load(sys.stdin):
        run_uuid = uuid.uuid4().hex
        insert(
            "runs",
            run_uuid=run_uuid,
            name=run["run_name"],
            experiment_id=experiment,
            start_time=run["start_time"],
            status="RUNNING",
            lifecycle_stage="active",
            artifact_uri=f"mlflow-artifacts:/{experiment}/{run_uuid}/artifacts",
            source_type="UNKNOWN",
            source_name="",
            source_version="",
            entry_point_name="",
            user_id="",
        )
        for tag in [*run["tags"], {"key": "mlflow.runName", "value": run["run_name"]}]:
            insert("tags", run_uuid=run_uuid, **tag)
        for param in run["params"]:
            insert("params", run_uuid=run_uuid, **param)
        for metric in run["metrics"]:
            for table in ("metrics", "latest_metrics"):
                insert(table, run_uuid=run_uuid, is_nan=False, **metric)
