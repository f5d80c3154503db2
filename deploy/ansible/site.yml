# Installs, reconfigures or upgrades a cluster. Any failure ends the run on all hosts.
- name: Check the new files on all hosts
  hosts: synod_nodes:synod_monitors
  become: true
  any_errors_fatal: true
  gather_subset: ["!all", "!min", platform]
  roles: [{ role: synod, synod_step: stage }]

- name: Start all stopped nodes together, because none is ready alone
  hosts: synod_nodes
  become: true
  any_errors_fatal: true
  gather_facts: false
  roles: [{ role: synod, synod_step: node, when: not synod_was_running }]

- name: Update the running nodes one at a time
  hosts: synod_nodes
  become: true
  any_errors_fatal: true
  gather_facts: false
  serial: 1
  roles: [{ role: synod, synod_step: node, when: synod_was_running }]

- name: Update the monitors
  hosts: synod_monitors
  become: true
  any_errors_fatal: true
  gather_facts: false
  roles: [{ role: synod, synod_step: monitor }]
