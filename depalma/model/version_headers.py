"""The HTTP headers in which a client and a master name their versions. [pure]"""

from __future__ import annotations

from depalma import __version__

#: What a client's `User-Agent` has before its version.
PRODUCT = "depalma/"
USER_AGENT = f"{PRODUCT}{__version__}"
#: `cluster up` asks masters of earlier releases, which would refuse it as a client that is too new.
UPGRADER = f"depalma-cluster/{__version__}"
#: The version of the master, in each of its responses.
VERSION_HEADER = "Depalma-Version"
