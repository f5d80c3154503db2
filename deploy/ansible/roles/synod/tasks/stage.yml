# Puts the new programs and files beside those in use, and checks them. A running node sees none of this.
- name: Check the inventory
  ansible.builtin.assert:
    that:
      - synod_version is defined
      - synod_version is version('0.6.0', '>=')
      - synod_node_id is defined or 'synod_nodes' not in group_names
      - synod_zone is defined or 'synod_monitors' not in group_names
    quiet: true

- name: Inspect the founders and the cluster
  ansible.builtin.import_tasks: founders.yml
  when: "'synod_nodes' in group_names"

- name: Find out whether a node runs # noqa: command-instead-of-module
  ansible.builtin.command: systemctl is-active kvserver
  register: synod_service
  check_mode: false
  changed_when: false
  failed_when: synod_service.rc not in [0, 3, 4]

- name: Check the TLS modes and the monitors
  ansible.builtin.import_tasks: security.yml

- name: Find the archive {{ synod_archive }}
  ansible.builtin.stat: { path: "{{ synod_archive }}", checksum_algorithm: sha256, follow: true }
  delegate_to: localhost
  become: false
  register: synod_archive_file
  failed_when: not synod_archive_file.stat.exists

- name: Create the group
  ansible.builtin.group: { name: synod, system: true }

- name: Create the user
  ansible.builtin.user:
    name: synod
    group: synod
    system: true
    home: /var/lib/synod
    create_home: false
    shell: /usr/sbin/nologin

- name: Create the directories
  ansible.builtin.file: { path: "{{ item }}", state: directory, mode: "0755" }
  loop: ["{{ synod_release }}", "{{ synod_staged }}", /etc/synod, /etc/needrestart/conf.d]

- name: Keep needrestart from restarting the node
  ansible.builtin.copy: { src: systemd/needrestart.conf, dest: /etc/needrestart/conf.d/synod.conf, mode: "0644" }

- name: Unpack the archive
  ansible.builtin.unarchive:
    src: "{{ synod_archive }}"
    dest: "{{ synod_release }}"
    extra_opts: [--strip-components=1]
  when: not ansible_check_mode

- name: Stage the files
  ansible.builtin.import_tasks: files.yml
  vars: { synod_directory: "{{ synod_staged }}" }

- name: Check the configuration with the new program
  ansible.builtin.command:
    argv: [runuser, -u, synod, --, "{{ synod_release }}/bin/kvserver", config, check, node.toml]
    chdir: "{{ synod_staged }}"
  register: synod_config_check
  changed_when: false
  failed_when: false
  when: "'synod_nodes' in group_names and not ansible_check_mode"

- name: Report a refused configuration
  ansible.builtin.fail:
    msg: >-
      {{ synod_config_check.stderr }}
      Change synod_config in the inventory. There, a line such as tls.peers = "off" is written as tls: {peers: "off"}.
  when: synod_config_check.rc | default(0) != 0
