# The settings of the role. It also needs synod_version, and synod_node_id for each host in the group synod_nodes.

# The archive of `cargo x package`, on the machine that runs Ansible.
synod_archive_dir: "{{ playbook_dir }}/../../target/package"
synod_archive: "{{ synod_archive_dir }}/synod-{{ synod_version }}-linux-{{ ansible_facts.architecture }}.tar.gz"

# The inventory may give each host these variables:
#   synod_address  the name or IP address for clients and other nodes; default: ansible_host, or the host's name
#   synod_zone     the rack or data center; required in the group synod_monitors
#   synod_joins    true for a node that joins the cluster instead of founding it

# Number of hosts that found the cluster, and so the number of replicas of each group: at most 7. The hosts with the
# lowest ids are the founders, all others join, and spread_after defaults to 10s. Set it for all hosts before the first
# start, and keep it. With 0, all hosts without synod_joins are founders.
synod_founders: 0

synod_ports: { client: 7101, peer: 7201, http: 7301, monitor: 7401 }
synod_data_dir: /var/lib/synod
# Further keys of node.toml, such as {cluster_name: prod, limits: {state: 4GiB}}. Paths are relative to /etc/synod.
# Beyond loopback, `tls` must name the modes `peers`, `clients` and `http`: `require`, with certificates and
# `auth.file`, or "off" if everybody who reaches the hosts may read and change all data.
synod_config: {}
# Files for /etc/synod, each with its source, such as {ca.pem: certs/ca.pem}. They may be encrypted with Ansible Vault.
synod_files: {}
# The KVCTL_* variables of an administrator, for the role's own commands, and those of the monitors.
synod_admin_env: {}
synod_monitor_env: {}
# Whether monitors may serve their metrics beyond loopback, without a password. The mode `http: "off"` allows that too.
synod_public_monitors: false

# Whether a new release keeps the formats of the previous one, until you run `kvctl upgrade finish`.
synod_hold_upgrade: false
# Whether to drain a node before a restart, and to run `kvmon check` after a change. Both need three nodes.
synod_drain: "{{ groups.synod_nodes | length >= 3 }}"
synod_check: "{{ synod_drain }}"
# Maximum time to wait for a drain, and for a node to become ready.
synod_wait_seconds: 300
