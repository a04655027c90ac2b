---
# Adds hosts that are new in the inventory: ansible-playbook add-node.yml -e matriarch_new=work1-3 (several: with commas).
# The members are only read; one of them makes the join token.
- name: Find which host is a member
  hosts: matriarch
  become: true
  tasks:
    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

    - name: Check the request
      ansible.builtin.assert:
        that:
          - matriarch_new is defined
          - matriarch_new.split(',') | difference(groups['matriarch']) | length == 0
        fail_msg: "Name hosts of the inventory with -e matriarch_new=NAME: {{ matriarch_new | default('an empty name') }} is not one."
        quiet: true

    - name: Gather the new hosts and the first member
      ansible.builtin.group_by:
        key: "matriarch_add_{{ 'new' if inventory_hostname in matriarch_new.split(',') else 'member' if matriarch_member else 'other' }}"
      changed_when: false

- name: Check that there is a cluster
  hosts: matriarch_add_new
  become: true
  gather_facts: false
  tasks:
    - name: Check that a member was reached
      ansible.builtin.assert:
        that: groups['matriarch_add_member'] | default([]) | length > 0
        fail_msg: No member was reached. To create a cluster use site.yml.
        quiet: true

- name: Add the new hosts
  hosts: matriarch_add_new:matriarch_add_member[0]
  become: true
  gather_facts: false
  roles:
    - role: matriarch
