# A three-node cluster on one host for evaluation, without TLS or authentication:
#   docker compose -f deploy/compose.yaml up --build --wait
name: kvonce

x-node: &node
  # No image name: services that build the same tag in parallel conflict. Layers are shared.
  build: {context: .., dockerfile: deploy/Dockerfile}
  restart: unless-stopped
  mem_limit: 2g
  stop_grace_period: 30s
  # For a continuous backup, create deploy/backup.env with KVNODE_BACKUP_TO=s3://BUCKET/PREFIX,
  # AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, one per line.
  env_file: [{path: backup.env, required: false}]

x-cluster: &cluster
  KVNODE_INITIAL_CLUSTER: n1=n1:4201,n2=n2:4201,n3=n3:4201
  # Quotas for 2 GiB of memory and 10 GiB of disk per node, without backups.
  # They apply to a new cluster. To grow, see docs/operations/capacity.md.
  KVNODE_SETTING: key_space_bytes=402653184,total_answer_bytes=67108864,max_clients=50000,max_tombstones=100000,inbox_memory_bytes=234881024,inbox_entities=250000,inbox_records=12000000,inbox_bytes=4294967296,inbox_consumer_bytes=1099511627776,http_key_records=4000000,http_key_bytes=1610612736
  KVCLIENT_ENDPOINTS: n1:4101,n2:4101,n3:4101

services:
  n1:
    <<: *node
    environment: {<<: *cluster, KVNODE_ID: n1, KVNODE_ADVERTISE_CLIENT: "n1:4101", KVNODE_ADVERTISE_RAFT: "n1:4201", KVNODE_ADVERTISE_HTTP: "n1:4301"}
    ports: ["127.0.0.1:4101:4101", "127.0.0.1:4301:4301"]
    volumes: ["n1:/var/lib/kvonce"]
  n2:
    <<: *node
    environment: {<<: *cluster, KVNODE_ID: n2, KVNODE_ADVERTISE_CLIENT: "n2:4101", KVNODE_ADVERTISE_RAFT: "n2:4201", KVNODE_ADVERTISE_HTTP: "n2:4301"}
    ports: ["127.0.0.1:4102:4101", "127.0.0.1:4302:4301"]
    volumes: ["n2:/var/lib/kvonce"]
  n3:
    <<: *node
    environment: {<<: *cluster, KVNODE_ID: n3, KVNODE_ADVERTISE_CLIENT: "n3:4101", KVNODE_ADVERTISE_RAFT: "n3:4201", KVNODE_ADVERTISE_HTTP: "n3:4301"}
    ports: ["127.0.0.1:4103:4101", "127.0.0.1:4303:4301"]
    volumes: ["n3:/var/lib/kvonce"]

volumes: {n1: , n2: , n3: }
