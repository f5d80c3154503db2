# Refuses an inventory that would cut off running nodes or their clients, or open a monitor without the operator's word.
# `kvserver config check` refuses the open ports of a node.
- name: Check that the inventory names the TLS modes
  ansible.builtin.assert:
    that: synod_tls.cert | default('') == '' or '' not in [synod_tls.peers | default(''), synod_tls.http | default('')]
    fail_msg: >-
      With a certificate, synod_config.tls must name the modes `peers` and `http`, because their defaults depend on the
      release. Set each missing one to "require" for a new cluster. For a running one, write the mode that it has used:
      "require" if its nodes require TLS, and "off" if it never had the setting. With `peers` "off", whoever reaches a peer
      port can join the cluster, and read and write all data; to end that, follow "Switching a running cluster" in
      docs/how-to/secure.md.
    quiet: true
  when: "'synod_nodes' in group_names"

- name: Read the configuration in use
  ansible.builtin.command: cat /etc/synod/node.toml
  register: synod_installed
  check_mode: false
  changed_when: false
  failed_when: false

# A node whose file omits a mode runs without TLS on that port.
- name: Check that TLS begins with the mode accept
  ansible.builtin.assert:
    that: synod_installed.stdout is search(item.written) or item.mode in ['', 'off', 'accept']
    fail_msg: >-
      The running node uses no TLS for {{ item.port }}, who would be cut off. First set synod_config.tls.{{ item.port }}
      to "accept", then follow "Switching a running cluster" in docs/how-to/secure.md.
    quiet: true
  loop:
    - port: peers
      written: '"tls"\."peers" = "\w'
      mode: "{{ synod_tls.peers | default('') }}"
    - port: clients
      written: '"tls"\."(clients|cert)" = "[^"]'
      mode: "{{ synod_tls.clients | default('require' if synod_tls.cert | default('') else '', true) }}"
  loop_control: { label: "{{ item.port }}" }
  when: "'synod_nodes' in group_names and synod_was_running"

- name: Check that the monitor may serve its metrics
  ansible.builtin.assert:
    that: >-
      synod_public_monitors | bool or synod_tls.http | default('') == 'off'
      or synod_addresses[inventory_hostname].monitor is match('(127\.[0-9.]+|localhost|\[::1\]):')
    fail_msg: >-
      The monitor would serve its metrics to everybody who reaches {{ synod_addresses[inventory_hostname].monitor }}.
      They contain no keys or values. To allow that, set synod_public_monitors to true.
    quiet: true
  when: "'synod_monitors' in group_names"
