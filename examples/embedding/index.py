"""Joins the passages of all texts, which are in directories named after these: index.py OUTPUT."""

import json
import sys
from pathlib import Path

passages = [one for part in sorted(Path().rglob("passages.json")) for one in json.loads(part.read_text())]
Path(sys.argv[1]).write_text(json.dumps(passages))
