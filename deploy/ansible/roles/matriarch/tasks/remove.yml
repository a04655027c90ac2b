---
- name: Check that the node has the name of its host
  ansible.builtin.assert:
    that: matriarch_name == inventory_hostname or matriarch_node not in [matriarch_name, inventory_hostname]
    fail_msg: "This node kept its name from Patroni. Use 'matriarch remove {{ matriarch_name }}' instead."
    quiet: true
  any_errors_fatal: true

- name: Choose the member that runs the commands
  ansible.builtin.set_fact:
    matriarch_command_host: "{{ ansible_play_hosts | reject('eq', matriarch_node) | map('extract', hostvars)
      | selectattr('matriarch_member')
      | selectattr('matriarch_server') | map(attribute='inventory_hostname') | first }}"

- name: Read the cluster status
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, status]
  register: matriarch_cluster_status
  changed_when: false
  check_mode: false
  when: inventory_hostname == matriarch_command_host

- name: Switch over if the node is a primary
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", switchover, --group, "{{ item.group }}", --yes]
  loop: "{{ (matriarch_cluster_status.stdout | from_json).groups | selectattr('primary', 'eq', matriarch_node)
    | list }}"
  loop_control:
    label: "group {{ item.group }}"
  changed_when: true
  when: inventory_hostname == matriarch_command_host

- name: Remove the node
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", remove, "{{ matriarch_node }}", --yes]
  register: matriarch_removal
  changed_when: true
  when:
    - inventory_hostname == matriarch_command_host
    - matriarch_node in ((matriarch_cluster_status.stdout | from_json).members | map(attribute='member') | list)

- name: Show the result, which may ask for new passwords
  ansible.builtin.debug:
    var: matriarch_removal.stdout_lines
  when: matriarch_removal.stdout_lines is defined

- name: Stop and disable Matriarch on the removed node
  ansible.builtin.systemd:
    name: matriarch.service
    enabled: false
    state: stopped
  when:
    - inventory_hostname == matriarch_node
    - matriarch_member
