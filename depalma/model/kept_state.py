"""The variable by which a job asks for workers that keep their state. [pure]"""

#: Jobs with the same value share their workers.
KEEP_STATE = "DEPALMA_KEEP_STATE"
#: How the value begins if only one executor or one map knows it, so that its workers may end with it.
PRIVATE = "private-"
