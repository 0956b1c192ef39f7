"""The limit on the jobs of one graph. Clients and masters check it before they read the jobs. [pure]"""

MAX_GRAPH = 10_000
TOO_MANY_JOBS = f"jobs: more than {MAX_GRAPH} given; allowed: 1 to {MAX_GRAPH} in one graph"
