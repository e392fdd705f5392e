# Build from the root of the checkout:
#   docker build -f docs/deploy/Dockerfile -t p2pmods .

FROM golang:1.27 AS go

FROM python:3.11-trixie AS build
WORKDIR /src
COPY . .
# The lock file supplies the versions that the project's CI has tested. Its markers select one for each platform.
RUN python -m venv /opt/p2pmods \
    && grep -o '^[a-z][^\\]*' requirements.lock > constraints.txt \
    && /opt/p2pmods/bin/pip install --no-cache-dir --constraint constraints.txt '.[bucket]'

FROM python:3.11-slim-trixie
# Go and Git download the modules that no proxy has (`direct`). Tini reaps the processes that they leave behind.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates git openssh-client tini \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --user-group --no-log-init --create-home --home-dir /var/lib/p2pmods p2pmods
COPY --from=go /usr/local/go /usr/local/go
COPY --from=build /opt/p2pmods /opt/p2pmods

# The node must own its data directory. The root of a volume may belong to root, so it uses a subdirectory.
# XDG_CONFIG_HOME makes it read /etc/p2pmods/config.toml.
ENV PATH=/opt/p2pmods/bin:/usr/local/go/bin:$PATH \
    HOME=/var/lib/p2pmods \
    XDG_CONFIG_HOME=/etc \
    P2PMODS_DATA=/var/lib/p2pmods/data \
    P2PMODS_MODULE_CACHE=off \
    P2PMODS_MDNS=false
USER 10001:10001
WORKDIR /var/lib/p2pmods
VOLUME /var/lib/p2pmods
EXPOSE 3443 3071 3071/udp
HEALTHCHECK CMD ["python", "-c", "import http.client as h; c = h.HTTPConnection('127.0.0.1', 3070); c.request('GET', '/-/readyz'); exit(c.getresponse().status != 200)"]
ENTRYPOINT ["tini", "--", "p2pmods"]
CMD ["up", "--seed"]
