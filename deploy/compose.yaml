# A cluster of three nodes that share a key. Each node has its own volume.
#
#   cd deploy
#   docker compose up -d
#   docker compose exec anna gossipchat chat
#   docker compose kill bert        # simulate a crash
#   docker compose start bert

name: gossipchat

x-node: &node
  build: &image
    context: ..
    dockerfile: deploy/Dockerfile
  depends_on:
    key:
      condition: service_completed_successfully
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

services:
  # Creates the key on the first start, and copies it to each node that lacks it.
  key:
    build: *image
    user: root
    volumes: ["anna:/nodes/anna", "bert:/nodes/bert", "clara:/nodes/clara"]
    entrypoint: [sh, -ec]
    command:
      - |
        ls /nodes/*/keyring.json 2>/dev/null || gossipchat keygen --write --data /nodes/anna
        set -- /nodes/*/keyring.json
        for node in /nodes/*; do
          [ -e $$node/keyring.json ] || cp $$1 $$node
          chown gossipchat: $$node $$node/keyring.json
        done

  anna:
    <<: *node
    command: node --listen 0.0.0.0:7946 --name anna --nick anna --seed bert:7946
    volumes: ["anna:/data"]
  bert:
    <<: *node
    command: node --listen 0.0.0.0:7946 --name bert --nick bert --seed clara:7946
    volumes: ["bert:/data"]
  clara:
    <<: *node
    command: node --listen 0.0.0.0:7946 --name clara --nick clara --seed anna:7946
    volumes: ["clara:/data"]

volumes:
  anna:
  bert:
  clara:
