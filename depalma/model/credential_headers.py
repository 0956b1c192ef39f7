"""The headers by which a client says who runs it, and a master that its token ends soon. [pure]"""

#: The names that the client fills in where no user is given: the masters can then tell one that was asked for.
LOGIN_HEADER = "Depalma-Login"
#: Seconds since the epoch; sent from WARN_S before.
EXPIRES_HEADER = "Depalma-Token-Expires"
WARN_S = 14 * 86_400.0
