"""Opens a store without a node."""

from p2pmods.config.policy.rules import Rules
from p2pmods.store.limits import StoreLimits
from p2pmods.store.store import Store
from p2pmods.store.trust.manifest import ANY_SIGNER

NO_RULES = Rules()


def open_store(data, *, limits=None, signers=lambda: ANY_SIGNER, **options) -> Store:
    """Open a store that allows every version and, by default, trusts every signer."""
    return Store.open(data, limits=limits or StoreLimits(), rules=lambda: NO_RULES, signers=signers, **options)
