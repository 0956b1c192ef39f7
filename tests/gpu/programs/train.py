"""A training whose result is the same to the bit in every run: `train.py STEPS BALLAST_MIB [SLOW_WHILE_FILE]`.

It prints its last loss, and a hash of all that it has on the card. With a checkpoint directory, it saves when it is
told to end, and resumes.
"""

import hashlib
import os
import signal
import sys
import time
from pathlib import Path

os.environ["CUBLAS_WORKSPACE_CONFIG"] = ":4096:8"

import torch
from torch import nn

steps, ballast_mib, slow_while = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]
torch.use_deterministic_algorithms(True)
torch.manual_seed(0)
model = nn.Sequential(nn.Linear(256, 1024), nn.ReLU(), nn.Dropout(0.1), nn.Linear(1024, 1)).cuda()
optimizer = torch.optim.Adam(model.parameters(), fused=True)
ballast = torch.randint(1 << 30, (ballast_mib, 1 << 18), dtype=torch.int32, device="cuda")

first, warnings = 0, []
saved = Path(os.environ["DEPALMA_CHECKPOINT"], "state.pt") if os.environ.get("DEPALMA_CHECKPOINT") else None
if saved:
    signal.signal(signal.SIGTERM, lambda *_: warnings.append(True))
if saved and saved.exists():
    first, weights, moments, generator = torch.load(saved)
    model.load_state_dict(weights)
    optimizer.load_state_dict(moments)
    torch.cuda.set_rng_state(generator)
    print("resumed", flush=True)

for step in range(first, steps):
    if warnings:
        torch.save((step, model.state_dict(), optimizer.state_dict(), torch.cuda.get_rng_state()), saved)
        sys.exit()
    inputs = torch.randn(512, 256, device="cuda")
    loss = (model(inputs) - inputs.sin().sum(1, keepdim=True)).square().mean()
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    if step % 10 == 9:
        print("step", step, flush=True)
    if any(map(os.path.exists, slow_while)):
        time.sleep(0.02)

digest = hashlib.sha256()
for tensor in (*model.parameters(), *ballast):
    digest.update(tensor.detach().cpu().numpy().tobytes())
print("result", loss.item().hex(), digest.hexdigest())
