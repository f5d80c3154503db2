# Brings one monitor up to date.
- name: Install the monitor
  ansible.builtin.import_tasks: install.yml
  vars: { synod_unit: kvmon.service }

- name: Write kvmon.env
  ansible.builtin.template: { src: kvmon.env.j2, dest: /etc/synod/kvmon.env, mode: "0600" }
  register: synod_monitor_file

- name: Start or restart the monitor
  ansible.builtin.systemd_service:
    name: kvmon
    enabled: true
    daemon_reload: true
    state: "{{ 'restarted' if synod_monitor_file is changed or synod_unit_file is changed else 'started' }}"
  when: not ansible_check_mode

- name: Wait until the monitor answers
  ansible.builtin.uri: { url: "http://{{ synod_addresses[inventory_hostname].monitor }}/livez", use_proxy: false }
  register: synod_live
  until: synod_live is success
  retries: 12
  when: not ansible_check_mode
