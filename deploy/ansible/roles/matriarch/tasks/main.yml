---
# Sets up the hosts of a play as nodes of one cluster. Existing members keep their identity. If a host fails, the other
# hosts continue, and the play can be run again.
- name: Check the inventory
  ansible.builtin.import_tasks: check.yml

- name: Read the state of a takeover
  ansible.builtin.import_tasks: takeover-state.yml

- name: Check that Matriarch manages the hosts that came from Patroni
  ansible.builtin.assert:
    that: ansible_play_hosts | map('extract', hostvars, 'matriarch_phase') | difference(['', 'managed']) | length == 0
    fail_msg: Matriarch does not manage all servers, because the takeover from Patroni is incomplete or was undone.
      Nothing was changed. See 'matriarch status'.
    quiet: true

- name: Prepare the host
  ansible.builtin.import_tasks: host.yml

- name: Join the cluster
  ansible.builtin.import_tasks: member.yml

- name: Configure the node
  ansible.builtin.import_tasks: configure.yml

- name: Start the node
  ansible.builtin.import_tasks: start.yml
