# One server and an S3 server for its bucket. See docs/server.md for the files that this needs.
name: p2pmods

x-keys: &keys
  AWS_ACCESS_KEY_ID: p2pmods
  AWS_SECRET_ACCESS_KEY: ${S3_SECRET:?set S3_SECRET in .env}

services:
  p2pmods:
    build:
      context: ../..
      dockerfile: docs/deploy/Dockerfile
    environment:
      <<: *keys
      AWS_ENDPOINT_URL: http://s3:8333
      P2PMODS_BUCKET: s3://modules
      P2PMODS_MESH: "false" # Without a team, the node would join the public swarm.
      P2PMODS_PRIVATE: ${GOPRIVATE:-}
      P2PMODS_TLS_CERT: /run/tls/tls.crt
      P2PMODS_TLS_KEY: /run/tls/tls.key
      P2PMODS_ACCESS_LOG: "-"
    ports:
      - "3443:3443"
    volumes:
      - cache:/var/lib/p2pmods
      # Mount directories, because a mounted file does not change when an editor or a renewal replaces it.
      - ./config:/etc/p2pmods:ro
      - ./tls:/run/tls:ro
    read_only: true
    tmpfs:
      - /tmp
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    stop_grace_period: 30s
    restart: unless-stopped
    depends_on:
      s3: {condition: service_healthy}

  # Only its S3 port asks for the keys, so the others stay on loopback.
  s3:
    image: chrislusf/seaweedfs:4.18
    entrypoint: [weed]
    command: [server, -dir=/data, -s3, -ip=127.0.0.1, -ip.bind=127.0.0.1, -s3.ip.bind=0.0.0.0]
    environment: *keys
    healthcheck: # The first check creates the bucket.
      test: >-
        echo s3.bucket.list | weed shell | grep -qw modules
        || { echo s3.bucket.create -name modules | weed shell; exit 1; }
      interval: 10s
      retries: 12
    volumes:
      - bucket:/data
    restart: unless-stopped

volumes:
  cache:
  bucket:
