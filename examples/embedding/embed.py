"""Embeds each paragraph of a text: embed.py TEXT OUTPUT."""

import json
import sys
from pathlib import Path

import torch
from transformers import AutoModel, AutoTokenizer

MODEL = "sentence-transformers/all-MiniLM-L6-v2"


def embed(texts: list[str]) -> torch.Tensor:
    """Returns a vector of length 1 for each text."""
    tokens = AutoTokenizer.from_pretrained(MODEL)(texts, padding=True, truncation=True, return_tensors="pt")
    with torch.no_grad():
        states = AutoModel.from_pretrained(MODEL)(**tokens).last_hidden_state
    return torch.nn.functional.normalize((states * tokens["attention_mask"].unsqueeze(-1)).sum(1))


if __name__ == "__main__":
    source, output = map(Path, sys.argv[1:])
    paragraphs = [part.strip() for part in source.read_text().split("\n\n") if part.strip()]
    passages = zip(paragraphs, embed(paragraphs).tolist(), strict=True)
    output.write_text(json.dumps([{"file": str(source), "text": text, "vector": vector} for text, vector in passages]))
