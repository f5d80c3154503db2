# Brings one node up to date, by a restart or a reload. /opt/synod/fingerprint is missing while a restart is under way,
# so the next run repeats a restart that failed or was interrupted.
- name: Find out whether the node needs a restart
  ansible.builtin.command: cat /opt/synod/fingerprint
  register: synod_started_with
  check_mode: false
  changed_when: synod_needs_restart
  failed_when: false

- name: Update the node
  when: not ansible_check_mode
  environment: "{{ synod_env }}"
  module_defaults:
    ansible.builtin.command: { chdir: "{{ synod_staged }}" }
  vars:
    synod_kvctl: "{{ (synod_release ~ '/bin/kvctl') | quote }} --timeout 30s"
    synod_has_changed: "{{ synod_needs_restart or synod_copied is changed or synod_rendered is changed }}"
  block:
    - name: Mark the restart as under way
      ansible.builtin.file: { path: /opt/synod/fingerprint, state: absent }
      when: synod_needs_restart

    - name: Drain the node, and wait until every group has a majority without it
      ansible.builtin.command: >-
        {{ synod_kvctl }} node drain {{ synod_node_id | int }} --wait --wait-timeout {{ synod_wait_seconds | int }}s
      changed_when: true
      when: synod_needs_restart and synod_was_running and synod_drain | bool

    - name: Create the data directory
      ansible.builtin.file: { path: "{{ synod_data_dir }}", state: directory, owner: synod, group: synod, mode: "0700" }

    - name: Install the node
      ansible.builtin.import_tasks: install.yml
      vars: { synod_unit: kvserver.service }

    - name: Hold the upgrade, if asked to
      ansible.builtin.lineinfile:
        path: /etc/synod/kvserver.env
        regexp: ^KVSERVER_HOLD_UPGRADE=
        line: KVSERVER_HOLD_UPGRADE={{ synod_hold_upgrade | bool | lower }}
        create: true
        mode: "0600"

    - name: Restart or reload the node
      ansible.builtin.systemd_service:
        name: kvserver
        enabled: true
        daemon_reload: "{{ synod_needs_restart }}"
        state: "{{ 'restarted' if synod_needs_restart else 'reloaded' if synod_has_changed else 'started' }}"

    - name: Log the change
      ansible.builtin.shell: >-
        echo "$(date -u +%FT%TZ)" version={{ synod_version | quote }} "commit=$(cat {{ synod_release | quote }}/COMMIT)"
        operator={{ lookup('pipe', 'id -un') | quote }} >> /var/log/synod-deployments.log
      changed_when: true
      when: synod_has_changed

    - name: Wait until the node is ready
      ansible.builtin.uri:
        url: "http://{{ synod_addresses[inventory_hostname].http }}/readyz"
        use_proxy: false
        return_content: true
      register: synod_ready
      until: synod_ready.status == 200
      retries: "{{ synod_wait_seconds | int // 2 }}"
      delay: 2

    - name: Resume the node
      ansible.builtin.command: "{{ synod_kvctl }} node resume {{ synod_node_id | int }}"
      register: synod_resumed
      until: synod_resumed is success
      changed_when: true
      when: synod_needs_restart

    - name: Check the cluster
      ansible.builtin.command: "{{ synod_release | quote }}/bin/kvmon check"
      register: synod_checked
      until: synod_checked is success
      retries: 10
      changed_when: false
      when: synod_has_changed and synod_was_running and synod_check | bool

    - name: Check that the node has accepted its certificates and users
      ansible.builtin.command: "{{ synod_kvctl }} -o json status"
      register: synod_status
      vars:
        synod_own: "{{ (synod_status.stdout | from_json).nodes | selectattr('id', 'eq', synod_node_id | int) | first }}"
      until: synod_status is success and synod_own.up and not synod_own.security.reload_error
      changed_when: false
      when: not synod_needs_restart

    - name: Mark the restart as complete
      ansible.builtin.copy: { content: "{{ synod_fingerprint }}", dest: /opt/synod/fingerprint, mode: "0644" }
      when: synod_needs_restart
