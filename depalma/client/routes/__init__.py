"""The routes of the masters' HTTP interface, one function each. `Client`, `AsyncClient` and `depalmactl` all use these.

A function here is an `ApiCall` that knows a path, its parameters and its pages. It returns the answer as decoded JSON,
typed by `json_types.pyi`. `client/methods/` turns that into the structs of `model/` for Python programs, while
`depalmactl` works on the JSON itself, for two reasons. `-o json` has to print all that the master has sent, also fields
of the next release. And importing msgspec and the structs would make `depalmactl jobs` start about a third slower, so
the modules here import neither (docs/adr/0068).
"""
