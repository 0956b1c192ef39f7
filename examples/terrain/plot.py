"""`plot.py REGION/FILE…` draws a bar for each region into figure.png."""

import sys
from pathlib import Path

from matplotlib.figure import Figure

files = [Path(name) for name in sys.argv[1:]]
figure = Figure(figsize=(4, 3), layout="tight")
axes = figure.subplots()
axes.bar([file.parent.name for file in files], [100 * float(file.read_text()) for file in files])
axes.set_ylabel("Steep terrain (%)")
figure.savefig("figure.png")
