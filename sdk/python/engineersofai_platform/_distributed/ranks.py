"""Collective operations over the ranks of `torch.distributed`. Without a process group there is one rank.

PyTorch is used only if the script has imported it.
"""

from __future__ import annotations

import sys
import weakref

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# A weak reference to the Gloo group, so that `destroy_process_group` frees it.
_group: Optional[weakref.ref[Any]] = None


def _distributed() -> Any:
    module = sys.modules.get("torch.distributed")
    return module if module is not None and module.is_available() and module.is_initialized() else None


def has_group() -> bool:
    """Returns whether the script has initialised a process group."""
    return _distributed() is not None


def count() -> int:
    """Returns the world size."""
    return int(_distributed().get_world_size()) if _distributed() else 1


def rank() -> int:
    """Returns the global rank of this process."""
    return int(_distributed().get_rank()) if _distributed() else 0


def all_reduce(operation: str, *values: int) -> list[int]:
    """Returns the `MAX` or `SUM` of each value over all ranks. Every rank must call it."""
    global _group
    if count() == 1:
        return list(values)
    distributed = _distributed()
    group = _group() if _group else None
    if group is None:
        # Use Gloo: with NCCL, reading the result would make every step wait for the GPU.
        group = distributed.new_group(backend="gloo")
        _group = weakref.ref(group)
    tensor = sys.modules["torch"].tensor(values, device="cpu")
    distributed.all_reduce(tensor, getattr(distributed.ReduceOp, operation), group)
    return list(tensor.tolist())


def barrier() -> None:
    """Waits for all ranks."""
    all_reduce("MAX", 0)


def announce(topic: str) -> None:
    """Declares that this rank takes part in `topic`, without waiting for the others."""
    if count() > 1:
        _store().set(f"platform/{topic}/{rank()}", "1")


def all_announced(topic: str) -> bool:
    """Returns whether every rank announced `topic`. All ranks agree if a collective ran after `announce`."""
    return count() == 1 or bool(_store().check([f"platform/{topic}/{other}" for other in range(count())]))


def _store() -> Any:
    return _distributed().distributed_c10d._get_default_store()
