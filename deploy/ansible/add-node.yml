---
# Adds hosts that are new in the inventory. Separate several names with commas:
#   ansible-playbook add-node.yml -e matriarch_new=work1-3
# Existing members are only read. One of them creates the join token.
- name: Find the existing members
  hosts: matriarch
  become: true
  tasks:
    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

    - name: Check that matriarch_new lists hosts of the inventory
      ansible.builtin.assert:
        that:
          - matriarch_new is defined
          - matriarch_new.split(',') | difference(groups['matriarch']) | length == 0
        fail_msg: "Specify hosts of the inventory with -e matriarch_new=NAME: {{ matriarch_new
          | default('an empty name') }} is not in the inventory."
        quiet: true

    - name: Group the hosts into new hosts and members
      ansible.builtin.group_by:
        key: "matriarch_add_{{ 'new' if inventory_hostname in matriarch_new.split(',') else 'member' if matriarch_member
          else 'other' }}"
      changed_when: false

- name: Check that the cluster exists
  hosts: matriarch_add_new
  become: true
  gather_facts: false
  tasks:
    - name: Check that a member is reachable
      ansible.builtin.assert:
        that: groups['matriarch_add_member'] | default([]) | length > 0
        fail_msg: No member of the cluster is reachable. To create a cluster, use site.yml.
        quiet: true

- name: Add the new hosts
  hosts: matriarch_add_new:matriarch_add_member[0]
  become: true
  gather_facts: false
  roles:
    - role: matriarch
