"""Trains 3 epochs of 4 steps in Lightning's default folders. Saves its best model before being stopped at step 6."""

import os

import lightning
import pauses
import torch

import engineersofai_platform as platform

platform.autolog()


class Line(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)

    def on_train_start(self):
        print(f"rank {self.global_rank} starts at step {self.global_step}")

    def training_step(self, batch):
        if self.global_step == 5:
            pauses.until_stopped()
        self.log("error", float(self.global_step))
        return self.layer(batch).pow(2).mean()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)


nodes = int(os.environ["WORLD_SIZE"])
best = lightning.pytorch.callbacks.ModelCheckpoint(monitor="error")
trainer = lightning.Trainer(max_epochs=3, num_nodes=nodes, strategy="ddp", callbacks=[best], enable_progress_bar=False)
trainer.fit(Line(), torch.utils.data.DataLoader(torch.ones(4 * nodes, 1)), ckpt_path="last")
assert torch.load(best.best_model_path)["global_step"] == 4
print(f"rank {trainer.global_rank} ends at step {trainer.global_step}")
