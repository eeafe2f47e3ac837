"""The commands of the SDK, such as `python -m engineersofai_platform sync`."""

from __future__ import annotations

import argparse
import sys

from . import _settings
from ._version import __version__

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Optional


def main(arguments: Optional[list[str]] = None) -> int:
    """Runs one command and returns its exit code."""
    parser = argparse.ArgumentParser(prog="python -m engineersofai_platform")
    parser.add_argument("--version", action="version", version=__version__)
    commands = parser.add_subparsers(dest="command", required=True)
    sync_parser = commands.add_parser("sync", help="upload the runs that were recorded offline")
    sync_parser.add_argument(
        "--spool", help="folder of offline runs to upload (default: $PLATFORM_SPOOL, or $PLATFORM_HOME/spool)"
    )
    import_parser = commands.add_parser(
        "import-mlflow",
        help="import experiments, runs and models from an MLflow server or folder",
        description="Import experiments, runs and models from MLflow. An interrupted import can be restarted, "
        "and skips what was already imported. Needs the mlflow package, which reads the source's "
        "credentials from variables such as MLFLOW_TRACKING_USERNAME.",
    )
    import_parser.add_argument("source", metavar="SOURCE", help="http://HOST:5000, ./mlruns or sqlite:///mlflow.db")
    import_parser.add_argument(
        "--dry-run", action="store_true", help="compare MLflow's and the platform's counts without importing"
    )
    import_parser.add_argument(
        "--experiment", metavar="NAME", action="append", default=[], help="import only this experiment; can be repeated"
    )
    import_parser.add_argument("--json", action="store_true", help="print the counts as JSON")
    args = parser.parse_args(arguments)
    if args.command == "import-mlflow":
        from ._import.command import import_mlflow

        return import_mlflow(args.source, args.experiment, args.dry_run, args.json)
    from ._tracking.sync import sync

    return sync(args.spool or _settings.spool_folder())


if __name__ == "__main__":
    sys.exit(main())
