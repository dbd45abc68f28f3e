# A node of three. Every flag of 'kvnode help' can stand here; 'kvnode config check --config FILE' says what is wrong.
id: n1
data-dir: /var/lib/kvonce

# The same on all nodes.
initial-cluster:
  n1: 10.0.0.1:4201
  n2: 10.0.0.2:4201
  n3: 10.0.0.3:4201

listen-raft: 10.0.0.1:4201
listen-client: 10.0.0.1:4101
listen-http: 10.0.0.1:4301

# From 'kvnode certs'.
tls-cert: /etc/kvonce/n1.crt
tls-key: /etc/kvonce/n1.key
tls-ca: /etc/kvonce/ca.crt
require-tls: true
