---
# Replaces Matriarch on one node after the other, the Raft leader last. PostgreSQL keeps running, with the same process and the same lease.
# It ends at the first node that does not get well; put right what is wrong and run it again: nodes that are done are passed over.
- name: Find which host leads
  hosts: matriarch
  become: true
  any_errors_fatal: true
  tasks:
    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

    - name: Check the cluster
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: healthy

    - name: Sort the leader out
      ansible.builtin.group_by:
        key: "matriarch_upgrade_{{ 'leader' if (matriarch_formation.stdout | from_json).raft.leader == inventory_hostname else 'follower' }}"
      changed_when: false

- name: Upgrade the followers, one by one
  hosts: matriarch_upgrade_follower
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks: &upgrade
    - name: Upgrade the node
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: upgrade

- name: Upgrade the leader
  hosts: matriarch_upgrade_leader
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks: *upgrade
