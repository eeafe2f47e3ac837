"""Pipelines: plain Python functions whose steps are runs. docs/pipelines.md is the manual.

`declaring` has the decorators. A pipeline hands its steps to a driver: `local` calls them in this process, `remote`
submits runs, in which `step` calls them. Each step is a new process, so the modules that `step` imports stay small.
"""
