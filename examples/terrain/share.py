"""`share.py DEGREES FILE…` prints which share of the points in these files is steeper than that."""

import sys
from pathlib import Path

degrees, *files = sys.argv[1:]
slopes = [float(line.split()[2]) for file in files for line in Path(file).read_text().splitlines()]
print(sum(slope > float(degrees) for slope in slopes) / len(slopes))
