"""Tell whether a rejected certificate was meant for the requested host. The answer only selects the advice."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    import ssl

_NAME_MISMATCHES: Final = (62, 64)  # X509_V_ERR_HOSTNAME_MISMATCH and X509_V_ERR_IP_ADDRESS_MISMATCH


def is_for_other_host(connection: ssl.SSLObject, error: ssl.SSLCertVerificationError) -> bool:
    """Return whether the certificate that caused `error` is known to lack the server's name.

    OpenSSL reports an unknown issuer before it compares the names.
    """
    if getattr(error, "verify_code", None) in _NAME_MISMATCHES:
        return True
    host = (connection.server_hostname or "").lower()
    names = _certificate_names(connection)
    is_ipv6 = ":" in host  # It has several spellings, but no name server can have redirected it.
    return names is not None and not is_ipv6 and names.isdisjoint({host, f"*.{host.partition('.')[2]}"})


def _certificate_names(connection: Any) -> set[str] | None:
    """Return the names in the server's unverified certificate, or None if they cannot be read."""
    try:
        fields = connection._sslobj.get_unverified_chain()[0].get_info()  # Python has no public way to it.
    except (AttributeError, LookupError, TypeError, ValueError, OSError):
        return None
    subject = [value for part in fields.get("subject", ()) for key, value in part if key == "commonName"]
    return {str(name).lower() for name in (*subject, *(value for _, value in fields.get("subjectAltName", ())))}
