"""Prints the nearest passage for each question: search.py INDEX QUESTIONS."""

import json
import sys
from pathlib import Path

import torch
from embed import embed

passages = json.loads(Path(sys.argv[1]).read_text())
questions = Path(sys.argv[2]).read_text().splitlines()
scores = embed(questions) @ torch.tensor([passage["vector"] for passage in passages]).T
for question, best in zip(questions, scores.argmax(1), strict=True):
    print(f"{question}\n  {passages[best]['file']}: {passages[best]['text']}")
