"""An agent's logins for proxies and indexes stay out of installations, and out of their errors."""

from depalma.agent.environments.network_variables import network_variables, without_logins


def test_a_login_is_neither_passed_on_nor_quoted(monkeypatch):
    index = "http://ann:secret/x@lab.example/simple"
    monkeypatch.setenv("UV_DEFAULT_INDEX", index)
    assert "UV_DEFAULT_INDEX" not in network_variables()
    assert without_logins(f"invalid value '{index}'") == "invalid value '$UV_DEFAULT_INDEX'"
