"""Trains for two batches on two nodes."""

import os
import socket

import lightning
import midway
import torch


class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.1)

    def training_step(self, batch, index):
        if index == 1:
            midway.pause(self.global_rank)
        return self.layer(batch).square().sum()


quiet = dict.fromkeys(("logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"), False)
trainer = lightning.Trainer(accelerator="cpu", devices=1, num_nodes=2, strategy="ddp", max_epochs=1, **quiet)
trainer.fit(Model(), torch.utils.data.DataLoader(torch.rand(4, 1)))
hosts = [None] * trainer.world_size
torch.distributed.all_gather_object(hosts, socket.gethostname())
if trainer.is_global_zero:
    os.write(1, f"world: {sorted(hosts)}\n".encode())
torch.distributed.destroy_process_group()
