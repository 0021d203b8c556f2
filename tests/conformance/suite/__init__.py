"""The runner of the conformance suite. README.md beside this package describes the whole."""
