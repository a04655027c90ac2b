---
# Restarts the agent of one node. PostgreSQL and its lease have to be what they were; with anything else the play ends here, before the next.
- name: Begin from a healthy cluster
  ansible.builtin.include_tasks: healthy.yml

- name: See what runs
  ansible.builtin.command: &self
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, status, "{{ inventory_hostname }}"]
  register: matriarch_before
  changed_when: false
  check_mode: false

- name: Restart the agent
  ansible.builtin.systemd:
    name: matriarch.service
    state: restarted
    daemon_reload: true

- name: Wait until the node answers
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

- name: Check that PostgreSQL did not notice
  ansible.builtin.assert:
    that:
      - now.postmaster == was.postmaster
      - now.epoch == was.epoch
      - now.writable == was.writable
    fail_msg: "PostgreSQL or its lease are not what they were: process {{ was.postmaster }} is {{ now.postmaster }}, epoch {{ was.epoch }} is {{ now.epoch }}.
      The cluster is healthy; see 'matriarch history' and the log of {{ inventory_hostname }} before you go on."
    quiet: true
  vars:
    was: "{{ (matriarch_before.stdout | from_json).self }}"
    now: "{{ (matriarch_after.stdout | from_json).self }}"
  when: not ansible_check_mode
