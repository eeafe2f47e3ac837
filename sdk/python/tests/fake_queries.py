"""The query API of the fake store, following docs/reference/http.md.

Filters support only what the tests need: comparisons joined by `and`.
"""

from __future__ import annotations

import operator
import re

COMPARISONS = {
    "=": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
KNOWN = {"where", "sort", "limit", "after", "details"}


class Rejected(Exception):
    """A query that the real store also rejects."""


def run(store, identity):
    """Builds the view of a run from its records. Returns None for an unknown run."""
    records = store.records(identity)
    if not records:
        return None
    view = {"run": identity, "name": identity, "status": "unknown", "user": store.users.get(identity, store.user)}
    view.update(tags={}, params={}, metrics={}, artifacts=[], models=[])
    for record in records:
        kind = record["k"]
        if kind == "open":
            view.update(name=record["name"], status="running", started_us=record["started_us"])
            view.update({"parent": record["parent"]} if record["parent"] else {})
        if kind in ("open", "tags"):
            view["tags"].update(record["tags"])
        elif kind == "params":
            view["params"].update(record["params"])
        elif kind == "points":
            for index, step, _, value in record["points"]:
                latest = view["metrics"].setdefault(record["keys"][index], {"count": 0})
                latest.update(step=step, value=value, count=latest["count"] + 1)
        elif kind == "artifact":
            view["artifacts"] = [item for item in view["artifacts"] if item["path"] != record["path"]]
            view["artifacts"].append({name: record[name] for name in ("path", "sha256", "size_bytes")})
        elif kind == "close":
            view.update(status=record["status"], ended_us=record["ended_us"])
            view.update({"error": record["error"]} if record["error"] else {})
    view["models"] = [item for versions in store.models.values() for item in versions if item["run"] == identity]
    view["artifacts"].sort(key=lambda item: item["path"])
    return view


def series(store, identity, requested):
    """Returns the downsampled points of a metric."""
    points = []
    for record in store.records(identity, "points"):
        for index, step, time_us, value in record["points"]:
            if record["keys"][index] == requested["key"]:
                points.append({"step": step, "time_us": time_us, "value": value})
    limit = int(requested.get("max_points", 1000))
    if not 2 <= limit <= 100_000:
        raise Rejected(f"max_points={limit}")
    every = -(-len(points) // limit)
    return {"key": requested["key"], "count": len(points), "points": points[:: every or 1]}


def page(store, requested):
    """A page of runs."""
    if requested.keys() - KNOWN:
        raise Rejected(f"unknown parameters {sorted(requested.keys() - KNOWN)}")
    limit = int(requested.get("limit", 50))
    if not 1 <= limit <= 1000:
        raise Rejected(f"limit={limit}")
    found = [run(store, identity) for identity in store.runs()]
    found.sort(key=lambda view: view["started_us"], reverse=True)
    for condition in re.split(r"\s+and\s+", requested["where"]) if "where" in requested else ():
        parts = re.fullmatch(r"([\w./]+)\s*(=|!=|<=|>=|<|>)\s*('[^']*'|[-\d.e]+)", condition)
        if not parts:
            raise Rejected(f"where={condition!r} is not understood")
        name, sign, value = parts.groups()
        value = value[1:-1] if value.startswith("'") else float(value)
        found = [view for view in found if _field(view, name) is not None]
        found = [view for view in found if COMPARISONS[sign](_field(view, name), value)]
    for order in reversed(requested["sort"].split(",")) if "sort" in requested else ():
        name, _, direction = order.strip().partition(" ")
        known = [view for view in found if _field(view, name) is not None]
        known.sort(key=lambda view: _field(view, name), reverse=direction == "desc")
        found = known + [view for view in found if _field(view, name) is None]
    first = int(requested["after"].removeprefix("page-")) if "after" in requested else 0
    shown = [{**view, "artifacts": [], "models": []} for view in found[first : first + limit]]
    if requested.get("details") != "true":
        shown = [{**view, "params": {}, "metrics": {}} for view in shown]
    following = {"next": f"page-{first + limit}"} if first + limit < len(found) else {}
    return {"runs": shown, **following}


def _field(view, name):
    part, _, key = name.partition(".")
    if part == "metrics":
        return view["metrics"].get(key, {}).get("value")
    return view[part].get(key) if key else view.get(name)
