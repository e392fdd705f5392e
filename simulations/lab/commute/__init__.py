"""The `commute` scenario: nodes must follow their laptops between networks, without a restart or any other help.

Start with `runner.py`. `itinerary.py` generates the moves, `network.py` makes them on the machines of `day`, and
`oracle.py` says what the nodes owe in each topology. `commuter.py` runs commands beside a twin, `modules.py` has
their modules, and a web proxy is the office's only way to the internet.
"""
