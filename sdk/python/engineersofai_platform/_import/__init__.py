"""Imports experiments, runs and models from an MLflow server or folder.

`command` is the entry point. `source` reads from MLflow and `target` writes to the platform. `runs`, `models`,
`registry` and `files` each copy one kind of entity. `ids` maps source ids to platform ids, and `progress` counts.
"""
