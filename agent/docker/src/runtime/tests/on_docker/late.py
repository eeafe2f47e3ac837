"""A run that installs a package with pip, and uses it at once."""

import subprocess
import sys
import tempfile
import zipfile

wheel = tempfile.mkdtemp() + "/late-1.0-py3-none-any.whl"
with zipfile.ZipFile(wheel, "w") as archive:
    archive.writestr("late.py", "")
    archive.writestr("late-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: late\nVersion: 1.0\n")
    archive.writestr("late-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
    archive.writestr("late-1.0.dist-info/RECORD", "")
subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--no-index", wheel], check=True)
import late  # noqa: E402, F401
