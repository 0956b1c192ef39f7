from dataclasses import dataclass
from pathlib import Path


@dataclass
class Square:
    side: int


def area(square):
    return f"{square.side**2} {Path(__file__).with_name('unit.txt').read_text().strip()}"
