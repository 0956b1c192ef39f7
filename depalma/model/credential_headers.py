"""The HTTP headers by which a client names its login, and a master warns that a token expires soon. [pure]"""

#: The names of the account that runs the client, which it fills in where no user is given. Masters can thus tell such a
#: default from a user that was asked for explicitly.
LOGIN_HEADER = "Depalma-Login"
#: When the token expires, in seconds since the epoch. It is sent during the token's last `WARN_S`.
EXPIRES_HEADER = "Depalma-Token-Expires"
WARN_S = 14 * 86_400.0
