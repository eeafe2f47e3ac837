"""Rank 3 hangs until the file `fail` exists, and then fails. Other ranks block in a collective operation."""

import os
import time

import torch.distributed as dist

dist.init_process_group("gloo")
READY = f"{dist.get_rank()} of {dist.get_world_size()} ready"


def load_batch():
    print(READY)
    while not os.path.exists("fail"):
        time.sleep(0.05)
    raise ValueError("corrupt batch")


def wait_for_peers():
    print(READY)
    dist.barrier()


if dist.get_rank() == 3:
    load_batch()
wait_for_peers()
