# Describes the chart. Both versions equal that in Cargo.toml.
apiVersion: v2
name: synod
description: A sharded Multi-Paxos key-value store
version: 0.7.0
appVersion: 0.7.0
# Pods have an index label from this version on.
kubeVersion: ">=1.28.0-0"
