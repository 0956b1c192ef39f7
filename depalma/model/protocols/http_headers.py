"""The HTTP headers that name versions and a login, ask for heartbeats, or warn that a token expires soon. [pure]"""

from __future__ import annotations

from depalma import __version__

#: What a client's `User-Agent` has before its version.
PRODUCT = "depalma/"
USER_AGENT = f"{PRODUCT}{__version__}"
#: `cluster up` asks masters of earlier releases, which would refuse it as a client that is too new.
UPGRADER = f"depalma-cluster/{__version__}"
#: The version of the master, in each of its responses.
VERSION_HEADER = "Depalma-Version"

#: The names of the account that runs the client, which it fills in where no user is given. Masters can thus tell such a
#: default from a user that was asked for explicitly.
LOGIN_HEADER = "Depalma-Login"
#: When the token expires, in seconds since the epoch. It is sent during the token's last `WARN_S`.
EXPIRES_HEADER = "Depalma-Token-Expires"
WARN_S = 14 * 86_400.0

#: Asks for heartbeats if the response takes long. The value is the seconds for which the request may wait on purpose.
HEARTBEAT_HEADER = "Depalma-Heartbeat"
#: The type of the outer response (202) that a leader then begins. Its body is a line feed for each heartbeat, and then
#: the real response as HTTP, from its status line on.
LATE_TYPE = "application/vnd.depalma.late"
