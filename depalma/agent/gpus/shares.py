"""The defaults that keep JAX, TensorFlow and PyTorch within a task's part of a shared card. [pure]"""

from __future__ import annotations

import re
from collections.abc import Container

from depalma.model.machines.gpu_fractions import WHOLE

#: The driver also counts CUDA's context and kernels for a process, which no allocator knows of. A fifth is what the
#: `--gpu-memory` that `usage` advises has to spare.
_CONTEXT_BYTES, _CONTEXT_SHARE = 1 << 30, 0.2
#: JAX refuses to start with both names. Every version reads the first, and most programs that set one set that.
_JAX_LIMITS = ("XLA_PYTHON_CLIENT_MEM_FRACTION", "XLA_CLIENT_MEM_FRACTION")
#: PyTorch prefers the others to the first, so a program that sets one of them by itself still gets its way.
_TORCH_SETTINGS = ("PYTORCH_ALLOC_CONF", "PYTORCH_CUDA_ALLOC_CONF", "PYTORCH_HIP_ALLOC_CONF")
#: Earlier versions may refuse the key as unknown.
_FIRST_TORCH = (2, 10)


def share_defaults(parts: int, card_bytes: int, torch_version: str, chosen: Container[str]) -> dict[str, str]:
    """Returns the variables for a task that has `parts` hundredths of a card.

    `card_bytes` is 0, and `torch_version` is empty, if it is not known. `chosen` has the names of the variables that
    the job, its image or its host sets.
    """
    variables = {"XLA_PYTHON_CLIENT_PREALLOCATE": "false", "TF_FORCE_GPU_ALLOW_GROWTH": "true"}
    share = parts / WHOLE
    for_context = min(_CONTEXT_SHARE * share, _CONTEXT_BYTES / card_bytes if card_bytes else 0.0)
    fraction = f"{share - for_context:.4f}"
    # Without a limit, JAX doubles its pool whenever that is full, and PyTorch's cache grows until the card is full.
    if not any(name in chosen for name in _JAX_LIMITS):
        variables[_JAX_LIMITS[0]] = fraction
    if _knows_fraction(torch_version) and not any(name in chosen for name in _TORCH_SETTINGS):
        variables[_TORCH_SETTINGS[0]] = f"per_process_memory_fraction:{fraction}"
    return variables


def _knows_fraction(torch_version: str) -> bool:
    """Returns whether a version of PyTorch has the key. A build from before the release of 2.10 may lack it."""
    match = re.match(r"(\d+)\.(\d+)\.\d+(a|b|rc|\.dev)?", torch_version)
    if match is None:
        return False
    release = int(match[1]), int(match[2])
    return release > _FIRST_TORCH if match[3] else release >= _FIRST_TORCH
