---
- name: Choose a member that does it
  ansible.builtin.set_fact:
    matriarch_actor: "{{ ansible_play_hosts | reject('eq', matriarch_node) | map('extract', hostvars) | selectattr('matriarch_member')
      | selectattr('matriarch_server') | map(attribute='inventory_hostname') | first }}"

- name: Read the cluster
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, status]
  register: matriarch_formation
  changed_when: false
  check_mode: false
  when: inventory_hostname == matriarch_actor

- name: Hand over, if it is a primary
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", switchover, --group, "{{ item.group }}", --yes]
  loop: "{{ (matriarch_formation.stdout | from_json).groups | selectattr('primary', 'eq', matriarch_node) | list }}"
  loop_control:
    label: "group {{ item.group }}"
  changed_when: true
  when: inventory_hostname == matriarch_actor

- name: Remove the node
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", remove, "{{ matriarch_node }}", --yes]
  changed_when: true
  when:
    - inventory_hostname == matriarch_actor
    - matriarch_node in ((matriarch_formation.stdout | from_json).members | map(attribute='member') | list)

- name: Keep it from starting again
  ansible.builtin.systemd:
    name: matriarch.service
    enabled: false
    state: stopped
  when:
    - inventory_hostname == matriarch_node
    - matriarch_member
