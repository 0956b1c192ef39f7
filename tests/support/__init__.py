"""What tests, `bin/simulate`, `chaos/` and `benchmarks/` share. None of it is installed.

The same seed (with the same PYTHONHASHSEED) repeats a simulated run exactly. `bin/simulate` runs the real replicas with
many seeds: `simulation.py` is one run, `fault_injector.py` injects faults, the files `*_load.py` are clients that check
every answer, `sim_hosts.py` simulates agents and their faults, and `bugs.py` and `agent_bugs.py` hold known bugs that
the simulation must find.
"""
