# Values that the role derives. Those of other hosts come only from the inventory, so that --limit works.
synod_release: /opt/synod/{{ synod_version }}-{{ synod_archive_file.stat.checksum[:12] }}
synod_staged: /opt/synod/staged
synod_was_running: "{{ synod_service.rc == 0 }}"

synod_hosts: "{{ (groups.synod_nodes + groups.synod_monitors | default([])) | unique }}"
synod_addresses: "{{ lookup('template', 'addresses.yml.j2') | from_yaml }}"
synod_endpoints: >-
  {{ groups.synod_nodes | sort | map('extract', synod_addresses, 'client') | join(',') }}
synod_env: "{{ {'KVCTL_ENDPOINTS': synod_endpoints} | combine(synod_admin_env) }}"

synod_founder_hosts: "{{ lookup('template', 'founders.yml.j2') | from_yaml }}"
# YAML reads an unquoted off as false.
synod_tls: >-
  {{ synod_config.tls | default({}) | combine(dict(
       synod_config.tls | default({}) | dictsort | selectattr(1, 'false') | map('first') | product(['off']))) }}
synod_node_config: >-
  {{ ({'spread_after': '10s'} if synod_founders | int else {}) | combine(synod_config, {'tls': synod_tls}) }}

# Everything that a node reads only at its start. A running node learns the addresses of the others by itself.
synod_start_inputs:
  - "{{ [synod_release, synod_node_id | int, synod_zone | default(''), synod_data_dir, synod_hold_upgrade | bool] }}"
  - "{{ synod_addresses[inventory_hostname] }}"
  - "{{ lookup('file', 'systemd/kvserver.service') }}"
  - "{{ synod_node_config | dictsort | rejectattr(0, 'in', ['tls', 'auth']) }}"
synod_fingerprint: "{{ synod_start_inputs | to_json(sort_keys=true) | hash('sha256') }}"
synod_needs_restart: "{{ not synod_was_running or synod_started_with.stdout != synod_fingerprint }}"
