"""The commands that move modules to and from other machines, and control who may download them."""
