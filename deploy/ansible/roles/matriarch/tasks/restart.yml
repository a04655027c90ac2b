---
# Restarts the agent of one node. If the PostgreSQL process or its lease changes, the play fails before the next node.
- name: Check that the cluster is healthy
  ansible.builtin.include_tasks: healthy.yml

- name: Read the node's status before the restart
  ansible.builtin.command: &self
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, status, "{{ matriarch_name }}"]
  register: matriarch_before
  changed_when: false
  check_mode: false

- name: Restart the agent
  ansible.builtin.systemd:
    name: matriarch.service
    state: restarted
    daemon_reload: true

- name: Wait until the node responds
  ansible.builtin.command: *self
  register: matriarch_after
  until:
    - matriarch_after.rc == 0
    - (matriarch_after.stdout | from_json).member.state in ['running', 'streaming', 'in archive recovery', 'replaying']
  retries: "{{ (matriarch_wait / 2) | int }}"
  delay: 2
  changed_when: false
  check_mode: false

- name: Wait until the cluster is healthy again
  ansible.builtin.include_tasks: healthy.yml

- name: Check that the restart did not affect PostgreSQL
  ansible.builtin.assert:
    that:
      - now.postmaster == was.postmaster
      - now.epoch == was.epoch
      - now.writable == was.writable
    fail_msg: "The restart of the agent affected PostgreSQL or its lease.
      Postmaster PID: {{ was.postmaster }} before, {{ now.postmaster }} now.
      Epoch: {{ was.epoch }} before, {{ now.epoch }} now.
      The cluster is healthy. Check 'matriarch history' and the log of {{ matriarch_name }} before you continue."
    quiet: true
  vars:
    was: "{{ (matriarch_before.stdout | from_json).self }}"
    now: "{{ (matriarch_after.stdout | from_json).self }}"
  when: not ansible_check_mode
