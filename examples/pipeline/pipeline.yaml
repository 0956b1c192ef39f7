# Measure once, analyse in two ways at the same time, and write one report.
#
#   depalmactl submit --wait -f pipeline.yaml
#   depalmactl result last --output results
#
# An input `job:NAME` waits for that job and brings its output files. If a step fails, `depalmactl retry JOB` runs it
# again, and then the steps that waited for it.
jobs:
  measure:
    command: python3 steps.py measure
    inputs: [steps.py]
    outputs: [points.csv]
    retries: 2

  trend:
    command: python3 steps.py trend
    inputs: [steps.py, "job:measure"]
    outputs: [trend.txt]
    memory: 500M

  correlation:
    command: python3 steps.py correlation
    inputs: [steps.py, "job:measure"]
    outputs: [correlation.txt]
    timeout_s: 600

  report:
    command: cat trend.txt correlation.txt > report.txt
    inputs: ["job:trend", "job:correlation"]
    outputs: [report.txt]
