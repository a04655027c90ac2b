---
# An error in the inventory or in the SSH settings can send all tasks to the same host, where they appear to succeed.
- name: Check that the host name matches the inventory
  ansible.builtin.assert:
    that: ansible_facts.hostname == inventory_hostname.split('.')[0]
    fail_msg: "Connected to host {{ ansible_facts.hostname }} instead of {{ inventory_hostname }}. Nothing was changed.
      Correct the inventory or SSH's ControlPath."
    quiet: true

- name: Check whether this host is a member
  ansible.builtin.slurp:
    src: "{{ matriarch_state_dir }}/identity.json"
  register: matriarch_identity_file
  failed_when: false
  check_mode: false

- name: Record whether this host is a member
  ansible.builtin.set_fact:
    matriarch_server: "{{ not matriarch_arbiter | bool }}"
    matriarch_member: "{{ matriarch_identity_file.content is defined }}"
    matriarch_cluster: "{{ (matriarch_identity_file.content | b64decode | from_json).cluster_id
      if matriarch_identity_file.content is defined else '' }}"
    matriarch_is_coordinator: "{{ matriarch_group | int == 0 }}"
    # A node that was taken over has Patroni's member name, which may differ from the host's name.
    matriarch_name: "{{ (matriarch_identity_file.content | b64decode | from_json).name
      if matriarch_identity_file.content is defined else inventory_hostname }}"
