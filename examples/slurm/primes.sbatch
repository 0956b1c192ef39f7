#!/bin/bash
#SBATCH --job-name=primes
#SBATCH --array=0-9%4
#SBATCH --cpus-per-task=1
#SBATCH --mem=200M
#SBATCH --time=00:05:00

# Each task of the array counts the primes in its own block of numbers.
#
#   depalmactl submit --wait primes.sbatch
#   depalmactl logs last
set -euo pipefail

block=10000
first=$((SLURM_ARRAY_TASK_ID * block + 1))
last=$((first + block - 1))

# For a prime, `factor` prints two words: "7: 7".
count=$(seq "$first" "$last" | factor | awk 'NF == 2' | wc -l)
echo "$count primes from $first to $last"
