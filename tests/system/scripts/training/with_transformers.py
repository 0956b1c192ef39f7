"""A tiny GPT-2 with dropout, shuffled data and a data worker. `manual` is the code of docs/checkpoints.md."""

import os

import manual
import pacing
import torch
import transformers


class Pace(transformers.TrainerCallback):
    def on_step_begin(self, args, state, control, **_):
        pacing.begin_step(state.global_step)


if __name__ == "__main__":
    transformers.set_seed(0)
    config = transformers.GPT2Config(vocab_size=32, n_positions=8, n_embd=8, n_layer=1, n_head=1)
    model = transformers.GPT2LMHeadModel(config)
    data = [{"input_ids": text, "labels": text} for text in torch.randint(32, (32, 8))]
    arguments = transformers.TrainingArguments(
        os.environ.get("DEPALMA_CHECKPOINT", "ckpt"),
        num_train_epochs=3,
        per_device_train_batch_size=8,
        dataloader_num_workers=1,
        use_cpu=True,
        disable_tqdm=True,
        report_to="none",
    )
    manual.train(transformers.Trainer(model, arguments, train_dataset=data, callbacks=[Pace()]))
    pacing.print_weights(model)
