"""Check that the tests notice when the code behind a promise of `docs/SECURITY.md` is broken."""
