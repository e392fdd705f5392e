"""An object storage bucket as durable storage: S3, Google Cloud Storage, Azure Blob Storage or a shared directory.

The bucket is untrusted, so callers verify whatever they read. Start with `layout.py`, which names the objects.
`node/builders/bucket.py` connects these parts to a node.

- `client.py` reads and writes objects, and is the only module that imports the optional `obstore` package.
  `reader.py` adds the circuit breaker for reads that a build waits for. `tls_relay.py` serves unusual certificates
  and SOCKS proxies, `proxy_variables.py` translates the web proxy settings, and `web_login.py` guards their password.
- `public_modules.py` and `private_modules.py` are sources of files, and `checksum_log.py` of checksum records.
  `recovery.py` gets back what the node has evicted or lost.
- `writer.py` uploads the cached files, with `file_uploader.py` and `checksum_uploader.py`.
- `commands.py` lists a bucket for `p2pmods import`.
"""
