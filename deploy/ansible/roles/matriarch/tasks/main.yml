---
# Sets up the hosts of a play as nodes of one cluster. Existing members keep their identity. If a host fails, the other
# hosts continue, and the play can be run again.
- name: Check the inventory
  ansible.builtin.import_tasks: check.yml

- name: Prepare the host
  ansible.builtin.import_tasks: host.yml

- name: Join the cluster
  ansible.builtin.import_tasks: member.yml

- name: Configure the node
  ansible.builtin.import_tasks: configure.yml

- name: Start the node
  ansible.builtin.import_tasks: start.yml
