"""Takes memory as programs do, prints `ready`, and waits: `grow.py torch|jax MIB`.

It never needs more than that at a time, but PyTorch would keep more in its cache, and JAX in its pool.
"""

import signal
import sys

library, mib = sys.argv[1], int(sys.argv[2])
if library == "torch":
    import torch

    for part in range(1, 11):
        torch.ones(part * mib // 10 << 20, dtype=torch.uint8, device="cuda")
    torch.cuda.synchronize()
else:
    import jax

    assert jax.default_backend() == "gpu"
    arrays = [jax.numpy.ones(16 << 20, "uint8").block_until_ready() for _ in range(mib // 16)]
print("ready", flush=True)
signal.pause()
