# Installs the files, the programs and the unit synod_unit.
- name: Install the files
  ansible.builtin.import_tasks: files.yml
  vars: { synod_directory: /etc/synod }

- name: Link the programs
  ansible.builtin.file:
    src: "{{ synod_release }}/bin/{{ item }}"
    dest: "/usr/local/bin/{{ item }}"
    state: link
    force: true
    follow: false
  loop: [kvserver, kvctl, kvmon, kvmirror]

- name: Install the unit
  ansible.builtin.copy: { src: "systemd/{{ synod_unit }}", dest: /etc/systemd/system/, mode: "0644" }
  register: synod_unit_file
