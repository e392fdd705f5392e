"""Tests p2pmods in a virtual Debian machine with real systemd, Docker, ufw and Kubernetes. `.ci/vm` runs it.

`debian` and `image` build the disk, `guest` boots it, and `office` adds the rest of the network. The checks are in
`parts`. Emulated code is about twenty times slower than native code, so the image contains everything that can be
prepared without a running system, and the checks start `p2pmods` as seldom as they can.
"""
