"""Who is in the swarm and how to reach them. Open `roles.py` first, then `swim_driver.py`.

`dial_back.py` makes a node that cannot be dialled dial us; `address_check.py` guards against forged addresses.
"""
