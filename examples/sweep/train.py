"""Fits a curve to noisy points by gradient descent, and writes it to fit.csv."""

import argparse
import time

import numpy as np

import depalma

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--rate", type=float, default=0.1)
parser.add_argument("--steps", type=int, default=2000)
parser.add_argument("--pause", type=float, default=0, help="seconds after each step, to imitate a large model")
options = parser.parse_args()

x = np.linspace(-1, 1, 200)
y = np.sin(3 * x) + np.random.default_rng(0).normal(scale=0.05, size=x.size)
powers = np.vander(x, 6)
weights = np.zeros(6)

for step in range(1, options.steps + 1):
    error = powers @ weights - y
    weights -= options.rate * 2 * powers.T @ error / x.size
    loss = np.mean(error**2)
    depalma.report(progress=step / options.steps, loss=loss)
    time.sleep(options.pause)

table = np.column_stack([x, y, powers @ weights])
np.savetxt("fit.csv", table, fmt="%.4f", delimiter=",", header="x,y,fit", comments="")
print(f"rate {options.rate}: loss {loss:.4f}")
