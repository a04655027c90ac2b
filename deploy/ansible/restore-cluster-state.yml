---
# Restores the cluster state from a file after all nodes have lost it. If any node still has the cluster state, use
# `matriarch recover` instead.
#   ansible-playbook restore-cluster-state.yml -e matriarch_backup=FILE [-e matriarch_restore_on=NAME]
# PostgreSQL's data is not changed. A group gets a primary when all its members have joined again.
- name: Ask for confirmation and stop all nodes
  hosts: matriarch
  become: true
  any_errors_fatal: true
  vars_prompt:
    - name: matriarch_confirm
      prompt: "This replaces the cluster state on ALL nodes and stops PostgreSQL until the restore is complete.
        Type 'restore' to continue"
      private: false
  tasks:
    - name: Check the confirmation
      ansible.builtin.assert:
        that:
          - matriarch_confirm == 'restore'
          - matriarch_backup is defined
        fail_msg: "Nothing was changed: type 'restore', and specify the file with -e matriarch_backup=FILE."
        quiet: true

    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

    - name: Stop Matriarch
      ansible.builtin.systemd:
        name: matriarch.service
        state: stopped

- name: Restore the cluster state on one node
  hosts: "{{ matriarch_restore_on | default('matriarch[0]') }}"
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Restore the snapshot
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: restore

- name: Join all other nodes again
  hosts: matriarch
  become: true
  gather_facts: false
  vars:
    matriarch_restored: "{{ matriarch_restore_on | default(groups['matriarch'][0]) }}"
  tasks:
    - name: Join the restored cluster
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: rejoin
