"""The variables of a job that is to run where it was submitted, on hosts that share that directory. [pure]

They are no fields of its spec, so that masters and agents of every release take the job. See
agent/monitor/submit_directory.py.
"""

SUBMIT_DIR, SUBMIT_DIR_ID = "DEPALMA_SUBMIT_DIR", "DEPALMA_SUBMIT_DIR_ID"
