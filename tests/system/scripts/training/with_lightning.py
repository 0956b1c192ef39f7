"""A tiny training with Lightning. `manual` is the code of docs/checkpoints.md."""

import lightning
import manual
import pacing
import torch


class Batches:
    """A data loader that knows its place."""

    def __init__(self):
        self.batches, self.taken = torch.randn(4, 8, 3), 0

    def __len__(self):
        return len(self.batches)

    def __iter__(self):
        for batch in self.batches[self.taken % len(self) :]:
            self.taken += 1
            yield batch

    def state_dict(self):
        return {"taken": self.taken}

    def load_state_dict(self, state):
        self.taken = state["taken"]


class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(3, 3)

    def training_step(self, batch):
        pacing.begin_step(self.global_step)
        return (self.layer(batch) - batch).square().mean()

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), lr=0.1)


torch.manual_seed(0)
model = Model()
manual.fit(model, Batches(), max_epochs=3, accelerator="cpu", barebones=True)
pacing.print_weights(model)
