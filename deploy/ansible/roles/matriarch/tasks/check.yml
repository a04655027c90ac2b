---
# A mistake in the inventory or in ssh's settings can send every task to one host, and all of them look green.
- name: Check that this host is the one that the inventory means
  ansible.builtin.assert:
    that: ansible_facts.hostname == inventory_hostname.split('.')[0]
    fail_msg: "This is {{ ansible_facts.hostname }}, not {{ inventory_hostname }}: correct the inventory (or ssh's ControlPath) first; nothing was changed."
    quiet: true

- name: Check whether this host is a member
  ansible.builtin.slurp:
    src: "{{ matriarch_state_dir }}/identity.json"
  register: matriarch_identity_file
  failed_when: false
  check_mode: false

- name: Remember whether this host is a member
  ansible.builtin.set_fact:
    matriarch_server: "{{ not matriarch_arbiter | bool }}"
    matriarch_member: "{{ matriarch_identity_file.content is defined }}"
    matriarch_cluster: "{{ (matriarch_identity_file.content | b64decode | from_json).cluster_id if matriarch_identity_file.content is defined else '' }}"
