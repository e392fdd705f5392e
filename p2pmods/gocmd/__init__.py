"""What a go command works on: its command line, and the go.mod, go.work and go.sum that it reads."""
