# Checks synod_founders, and finds out whether the cluster exists. Both decide which hosts a node.toml lists.
- name: Check synod_founders
  ansible.builtin.assert:
    that:
      - synod_founders | string is match('[0-7]$')
      - synod_founders | int <= synod_founder_hosts | length
    fail_msg: >-
      synod_founders is {{ synod_founders }}; set it to a number from 0 to 7, and at most to the number of hosts in
      synod_nodes without synod_joins
    quiet: true

# A node creates its identity before the cluster exists, and the fingerprint outlasts deleted data. So both must exist.
- name: Look for the node's data and for a completed start
  ansible.builtin.stat: { path: "{{ item }}", get_checksum: false }
  loop: ["{{ synod_data_dir }}/identity", /opt/synod/fingerprint]
  register: synod_traces

- name: Record whether the node has run in a cluster
  ansible.builtin.set_fact:
    synod_has_run: "{{ synod_traces.results | map(attribute='stat.exists') is all }}"
