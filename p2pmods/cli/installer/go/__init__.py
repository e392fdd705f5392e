"""Go's settings. `editor.py` makes every change to GOPROXY and the private lists, and the others explain them."""
