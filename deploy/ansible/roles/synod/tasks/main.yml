# Runs one step of site.yml. Each step is a play, because only a play can take the hosts one at a time.
- name: Run the step {{ synod_step }}
  ansible.builtin.include_tasks: "{{ synod_step }}.yml"
