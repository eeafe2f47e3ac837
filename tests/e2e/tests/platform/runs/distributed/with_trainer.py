"""Trains for 12 steps with the Transformers Trainer. Its data loaders must survive the stop signal at step 6."""

import os

import pauses
import torch
from transformers import BertConfig, BertForSequenceClassification, Trainer, TrainerCallback, TrainingArguments

import engineersofai_platform as platform

platform.autolog()


class Steps(TrainerCallback):
    def on_train_begin(self, args, state, control, **_):
        print(f"rank {args.process_index} starts at step {state.global_step}")
        for rank in range(args.world_size if state.global_step else 0):
            assert os.path.exists(f"out/checkpoint-{state.global_step}/rng_state_{rank}.pth")

    def on_step_begin(self, args, state, control, **_):
        if state.global_step == 5:
            pauses.until_stopped()


config = BertConfig(hidden_size=8, num_hidden_layers=1, num_attention_heads=2, intermediate_size=8, vocab_size=16)
rows = [{"input_ids": torch.tensor([1, 2]), "labels": torch.tensor(1)}] * 400
args = TrainingArguments("out", max_steps=12, save_steps=4, dataloader_num_workers=1, report_to=[], disable_tqdm=True)
trainer = Trainer(BertForSequenceClassification(config), args, train_dataset=rows, callbacks=[Steps()])
trainer.train(resume_from_checkpoint=True)
print(f"rank {args.process_index} ends at step {trainer.state.global_step}")
torch.distributed.destroy_process_group()
