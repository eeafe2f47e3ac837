"""Runs examples/ddp, with a pause at step 15 of the first attempt and at step 25 of the second."""

import itertools
import runpy
import threading

import pauses
from torch.optim.optimizer import register_optimizer_step_post_hook

steps_of_attempt = itertools.count(1)


def pause(*_):
    steps = next(steps_of_attempt)
    if steps == 15:
        pauses.until_stopped()
    if steps == 10 and pauses.ATTEMPT == 2:
        print("waiting for the node's loss")
        threading.Event().wait()


register_optimizer_step_post_hook(pause)
runpy.run_path("train.py", run_name="__main__")
