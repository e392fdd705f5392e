"""The commands that work on a Go project: they build it, prefetch for it, or check that it builds offline."""
