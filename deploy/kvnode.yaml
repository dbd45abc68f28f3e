# Example configuration for the first of three nodes. Any flag in 'kvnode help' can be set here.
# Validate changes with 'kvnode config check --config FILE'.
id: n1
data-dir: /var/lib/kvonce

# Raft addresses of the initial members. Use the same list on every node.
# Remove it once the cluster runs; see docs/operations/install.md.
initial-cluster:
  n1: 10.0.0.1:4201
  n2: 10.0.0.2:4201
  n3: 10.0.0.3:4201

listen-raft: 10.0.0.1:4201
listen-client: 10.0.0.1:4101
listen-http: 10.0.0.1:4301

# Create these files with 'kvnode certs'.
tls-cert: /etc/kvonce/n1.crt
tls-key: /etc/kvonce/n1.key
tls-ca: /etc/kvonce/ca.crt
require-tls: true

# A new cluster starts with authentication enabled; 'kvnode admin token' issues the first token.
# An existing cluster ignores this option.
initial-auth: true

# For a continuous backup, set these on every node, and put the credentials into kvnode.env.
# A directory also needs a change to the service; see docs/operations/backup.md.
# backup-to: s3://BUCKET/PREFIX
# backup-recipient: AGE_PUBLIC_KEY # optional, encrypts the backup

# Quotas for 2 GiB of memory and 10 GiB of disk per node, without backups.
# They apply to a new cluster. To grow, see docs/operations/capacity.md.
setting:
  key_space_bytes: 402653184 # 384 MiB
  total_answer_bytes: 67108864 # 64 MiB
  max_clients: 50000 # a process that writes through an SDK holds one for 5 more minutes
  max_tombstones: 100000
  inbox_memory_bytes: 234881024 # 224 MiB
  inbox_entities: 250000
  inbox_records: 12000000
  inbox_bytes: 4294967296 # 4 GiB
  inbox_consumer_bytes: 1099511627776 # 1 TiB; any value gives each consumer a share of the memory
  http_key_records: 4000000
  http_key_bytes: 1610612736 # 1.5 GiB
