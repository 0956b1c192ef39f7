"""Makes the generated pages of docs/reference/; see bin/make_reference.py."""
