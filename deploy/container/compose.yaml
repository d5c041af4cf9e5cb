# Three nodes on one host, for trying out a cluster. In production, use one host per node.
# docs/operate/deploy.md has the commands for the first start.
name: paxos

x-node: &node
  build: # without `image`, because services that build one tag in parallel can collide
    context: ../..
    dockerfile: deploy/container/Containerfile
  restart: unless-stopped # `on-failure` would leave a node down after a reboot
  stop_grace_period: 30s
  environment: [PAXOS_SECRET] # from the file .env
  read_only: true
  mem_limit: 1g # the objects get 417 MiB of it, and then need up to 2 GB of each volume
  healthcheck:
    test: # unlike urllib, http.client ignores `http_proxy`
      - CMD
      - python
      - -c
      - |
        import http.client, sys
        node = http.client.HTTPConnection("127.0.0.1", 8000)
        node.request("GET", "/readyz")
        response = node.getresponse()
        print(response.read().decode(), end="")
        sys.exit(response.status != 200)
    interval: 5s
    start_period: 60s # a node is not ready until its peers are up

services:
  a:
    <<: *node
    command: [A]
    volumes: ["data-a:/data", "./cluster.toml:/etc/paxos/cluster.toml:ro"]
  b:
    <<: *node
    command: [B]
    volumes: ["data-b:/data", "./cluster.toml:/etc/paxos/cluster.toml:ro"]
  c:
    <<: *node
    command: [C]
    volumes: ["data-c:/data", "./cluster.toml:/etc/paxos/cluster.toml:ro"]

volumes: # Compose would mistake a one-letter name for a Windows drive
  data-a:
  data-b:
  data-c:
