"""The `everyday` benchmark: ordinary `go` commands on a laptop with p2pmods, beside a laptop with only `go`.

`cases.py` lists the commands and their targets, and `mirrors.py` downloads their modules once. `site.py` creates the
network and the laptops, `runner.py` measures the commands there, and `results.py` judges and formats the samples.
"""
