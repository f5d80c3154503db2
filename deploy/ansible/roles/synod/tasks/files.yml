# Writes a host's files to synod_directory. node.toml comes last, because a running node reloads it by itself.
- name: Copy certificates and other files
  ansible.builtin.copy:
    src: "{{ item.value }}"
    dest: "{{ synod_directory }}/{{ item.key }}"
    group: synod
    mode: "0640"
  loop: "{{ synod_files | dict2items }}"
  diff: false
  register: synod_copied

- name: Write node.toml
  ansible.builtin.template: { src: node.toml.j2, dest: "{{ synod_directory }}/node.toml", group: synod, mode: "0640" }
  register: synod_rendered
  when: "'synod_nodes' in group_names"
