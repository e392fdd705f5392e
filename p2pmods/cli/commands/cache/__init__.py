"""The commands that inspect and remove cached files, through the running node or directly on disk."""
