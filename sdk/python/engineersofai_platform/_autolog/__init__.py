"""`platform.autolog()`: logs the training calls of supported libraries."""

from . import libraries, patching


def autolog(*, disable: bool = False) -> None:
    """Logs parameters, metrics and the class of every model that is trained from now on, without further calls.

    Supports scikit-learn, XGBoost, LightGBM, PyTorch Lightning and the Transformers Trainer. Logs to the open run, or
    opens one for each training. Further models in the same run get nested runs. `disable=True` turns it off.

    Inside `platform run` it also reports the checkpoints of Lightning and the Trainer, and has them save before a stop.
    Call it on every rank.
    """
    if disable:
        patching.uninstall()
    else:
        patching.install(libraries.PATCHES)
